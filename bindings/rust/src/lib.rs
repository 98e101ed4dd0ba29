//! Compiles sqlite-msg into a program that uses rusqlite.
//!
//! The crate runs workers, responders and listeners. Sends and calls are SQL on the program's own
//! connections.

mod claim;
mod ending;
mod listener;
mod message;
mod stop;
mod worker;

pub use claim::Claim;
pub use ending::{Reject, Snooze};
pub use listener::Listener;
pub use message::Message;
pub use stop::StopHandle;
pub use worker::{HandlerResult, Worker};

use rusqlite::{auto_extension, ffi};
use std::ffi::{c_char, c_int};

unsafe extern "C" {
    fn sqlite3_msg_init(
        db: *mut ffi::sqlite3,
        error: *mut *mut c_char,
        api: *const ffi::sqlite3_api_routines,
    ) -> c_int;
}

/// Adds the extension to every connection that the process opens from now on.
pub fn register() -> rusqlite::Result<()> {
    // SAFETY: The entry point opens no connection, closes none, and registers no other extension.
    unsafe { auto_extension::register_auto_extension(sqlite3_msg_init) }
}

/// Adds the extension to a connection that may have been opened before [`register`].
fn add_to(db: &rusqlite::Connection) -> rusqlite::Result<()> {
    register()?;
    // SAFETY: The connection is open, and the entry point allows both null pointers.
    match unsafe { sqlite3_msg_init(db.handle(), std::ptr::null_mut(), std::ptr::null()) } {
        ffi::SQLITE_OK => Ok(()),
        code => Err(rusqlite::Error::SqliteFailure(ffi::Error::new(code), None)),
    }
}
