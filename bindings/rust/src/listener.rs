use crate::StopHandle;
use crate::message::{COLUMNS, Message};
use rusqlite::{Connection, Error, ErrorCode, Result};
use std::collections::VecDeque;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// An iterator over the events that are published while it exists. It waits for the next event,
/// outlasts a locked file or an outage, and ends when it is stopped.
#[derive(Debug)]
pub struct Listener {
    db: Connection,
    stop: StopHandle,
    received: VecDeque<Message>,
}

impl Listener {
    /// Subscribes to topics or patterns, on a connection that the listener then has to itself.
    pub fn new(db: Connection, topics: &[&str]) -> Result<Self> {
        crate::add_to(&db)?;
        for topic in topics {
            db.query_row("SELECT msg_listen(?)", [topic], |_| Ok(()))?;
        }
        Ok(Self {
            stop: StopHandle::of(&db)?,
            db,
            received: VecDeque::new(),
        })
    }

    pub fn stop_handle(&self) -> StopHandle {
        self.stop.clone()
    }

    fn receive(&mut self) -> Result<()> {
        // Without a LIMIT, an await would commit for each row.
        let sql = format!("SELECT {COLUMNS} FROM msg_await(NULL, '1h', 100) LIMIT 100");
        let mut statement = self.db.prepare(&sql)?;
        let mut rows = statement.query([])?;
        while let Some(row) = rows.next()? {
            let event = Message::read(|i| row.get_ref_unwrap(i));
            self.received.push_back(event);
        }
        Ok(())
    }
}

impl Iterator for Listener {
    type Item = Result<Message>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut has_warned = false;
        while self.received.is_empty() && !self.stop.is_stopped() {
            match self.receive() {
                Ok(()) => {}
                Err(error) if is_temporary(&error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        log::warn!("A listener keeps trying: {error}");
                    }
                    std::thread::sleep(RETRY_PAUSE);
                }
                Err(error) => return Some(Err(error)),
            }
        }
        self.received.pop_front().map(Ok)
    }
}

fn is_temporary(error: &Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
        || error.sqlite_error_code() == Some(ErrorCode::DatabaseLocked)
        || error.to_string().starts_with("msg: UNAVAILABLE:")
}
