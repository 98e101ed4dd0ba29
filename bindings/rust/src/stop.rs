use rusqlite::{Connection, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Stops a worker or a listener from any thread.
#[derive(Clone, Debug)]
pub struct StopHandle {
    serial: i64,
    is_stopped: Arc<AtomicBool>,
}

impl StopHandle {
    pub(crate) fn of(db: &Connection) -> Result<Self> {
        let sql = "SELECT msg_connection_state() ->> 'serial'";
        Ok(Self {
            serial: db.query_row(sql, [], |row| row.get(0))?,
            is_stopped: Arc::default(),
        })
    }

    /// Lets the worker end after its current job, or ends the listener. This does not wait.
    pub fn stop(&self) -> Result<()> {
        self.is_stopped.store(true, Ordering::SeqCst);
        // An interrupt could drop a row that was already received, and msg_wake cannot.
        Connection::open_in_memory()?.query_row("SELECT msg_wake(?)", [self.serial], |_| Ok(()))
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }
}
