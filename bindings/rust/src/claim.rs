use rusqlite::{Connection, Result};
use std::cell::RefCell;
use std::sync::{Arc, Mutex, PoisonError, Weak};

thread_local! {
    static CURRENT: RefCell<Option<Claim>> = const { RefCell::new(None) };
}

/// Tells a handler whether its work is still wanted. Other threads and futures can use a clone.
#[derive(Clone, Debug)]
pub struct Claim(Weak<Delivery>);

/// This exists while the handler runs.
struct Delivery {
    id: String,
    token: Option<String>,
    /// The mutex guards a connection that the first question opens, because the worker's is in use.
    db: Mutex<Option<Connection>>,
}

impl Claim {
    /// Returns the claim of the handler that this thread is running.
    ///
    /// # Panics
    ///
    /// This panics in any other thread, which could never learn of a cancellation.
    pub fn current() -> Self {
        CURRENT
            .with_borrow(Clone::clone)
            .expect("call Claim::current() in the handler's own thread, and pass the claim on")
    }

    /// Tells whether the job was cancelled, its claim is lost or has timed out, or the handler has
    /// returned. The answer comes from memory, so a loop can ask in each round.
    pub fn has_ended(&self) -> Result<bool> {
        match self.0.upgrade() {
            Some(delivery) => Ok(delivery.state()? != "held"),
            None => Ok(true),
        }
    }
}

impl Delivery {
    fn state(&self) -> Result<String> {
        let Some(token) = &self.token else {
            return Ok("held".into()); // A broadcast has no claim that it could lose.
        };
        let mut db = self.db.lock().unwrap_or_else(PoisonError::into_inner);
        let db = match &mut *db {
            Some(db) => db,
            none => none.insert(Connection::open_in_memory()?),
        };
        let sql = "SELECT msg_claim_state(?, ?)";
        db.query_row(sql, [&self.id, token], |row| row.get(0))
    }
}

/// While this exists, its claim is the current one of the thread.
pub(crate) struct Scope {
    delivery: Arc<Delivery>,
    outer: Option<Claim>,
}

impl Scope {
    pub(crate) fn enter(id: &str, token: Option<String>) -> Self {
        let (id, db) = (id.into(), Mutex::default());
        let delivery = Arc::new(Delivery { id, token, db });
        let outer = CURRENT.replace(Some(Claim(Arc::downgrade(&delivery))));
        Self { delivery, outer }
    }

    pub(crate) fn state(&self) -> Result<String> {
        self.delivery.state()
    }
}

impl Drop for Scope {
    fn drop(&mut self) {
        CURRENT.set(self.outer.take());
    }
}
