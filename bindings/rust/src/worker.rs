use crate::message::{Message, PARAMETERS};
use crate::StopHandle;
use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::{params, Connection, Result, ToSql};
use std::cell::RefCell;
use std::error::Error;
use std::fmt;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::time::Duration;

/// What a handler returns. An error or a panic fails the attempt.
pub type HandlerResult<T> = std::result::Result<T, Box<dyn Error>>;

/// A handler's error that no retry can cure. The job becomes a dead letter at once.
#[derive(Debug)]
pub struct Reject(pub String);

impl fmt::Display for Reject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl Error for Reject {}

/// Handles one message at a time, on a connection of its own and in the thread that calls it.
#[derive(Debug)]
pub struct Worker {
    db: Connection,
    stop: StopHandle,
    commit: Option<String>,
    max: Option<u32>,
    idle: Option<Duration>,
    lease: Option<Duration>,
    timeout: Option<Duration>,
}

impl Worker {
    pub fn new(db: Connection) -> Result<Self> {
        crate::add_to(&db)?;
        Ok(Self {
            stop: StopHandle::of(&db)?,
            db,
            commit: None,
            max: None,
            idle: None,
            lease: None,
            timeout: None,
        })
    }

    /// Commits this SQL together with the acknowledgement. It gets the handler's result as `:result`.
    pub fn commit(mut self, sql: impl Into<String>) -> Self {
        self.commit = Some(sql.into());
        self
    }

    /// Ends the worker after this many deliveries.
    pub fn max(mut self, deliveries: u32) -> Self {
        self.max = Some(deliveries);
        self
    }

    /// Ends the worker after this long without a message.
    pub fn idle(mut self, duration: Duration) -> Self {
        self.idle = Some(duration);
        self
    }

    /// Limits how long a dead worker keeps its job. The default is the setting `lease_ms`.
    pub fn lease(mut self, duration: Duration) -> Self {
        self.lease = Some(duration);
        self
    }

    /// Fails an attempt whose handler takes this long. The handler is not interrupted.
    pub fn timeout(mut self, duration: Duration) -> Self {
        self.timeout = Some(duration);
        self
    }

    pub fn stop_handle(&self) -> StopHandle {
        self.stop.clone()
    }

    /// Calls the handler for each job of a topic or pattern, outside a transaction.
    pub fn work<T: ToSql>(
        self,
        topic: &str,
        handler: impl FnMut(&Message) -> HandlerResult<T> + Send + 'static,
    ) -> Result<()> {
        self.run("msg_work", topic, handler)
    }

    /// Is like [`Worker::work`], but handles calls and requests, and sends the result as the answer.
    pub fn serve<T: ToSql>(
        self,
        topic: &str,
        handler: impl FnMut(&Message) -> HandlerResult<T> + Send + 'static,
    ) -> Result<()> {
        self.run("msg_serve", topic, handler)
    }

    fn run<T: ToSql>(
        self,
        function: &str,
        topic: &str,
        handler: impl FnMut(&Message) -> HandlerResult<T> + Send + 'static,
    ) -> Result<()> {
        let handler = RefCell::new(handler);
        let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
        self.db
            .create_scalar_function("msg_rust_handler", -1, flags, move |context| {
                handle(context, &mut *handler.borrow_mut())
            })?;
        // If this check fails, the call below reports the cause or outlasts it.
        let check = "SELECT msg_check_layout()";
        if let Ok(warning) = self.db.query_row(check, [], |row| row.get::<_, String>(0)) {
            log::warn!("The worker has found {warning}.");
        }
        let sql = format!(
            "SELECT {function}(?, ?, json_object('max', ?, 'idle_ms', ?, 'lease_ms', ?, 'timeout_ms', ?,
               'run', 'SELECT msg_rust_handler({PARAMETERS})'))"
        );
        let [idle, lease, timeout] = [self.idle, self.lease, self.timeout].map(millis);
        let arguments = params![topic, self.commit, self.max, idle, lease, timeout];
        self.db.query_row(&sql, arguments, |_| Ok(()))
    }
}

/// `Duration::MAX` gives `None`, which means the default.
fn millis(duration: Option<Duration>) -> Option<i64> {
    duration?.as_millis().try_into().ok()
}

fn handle<T>(
    context: &Context,
    handler: &mut impl FnMut(&Message) -> HandlerResult<T>,
) -> Result<T> {
    let message = Message::read(|i| context.get_raw(i));
    let error = match catch_unwind(AssertUnwindSafe(|| handler(&message))) {
        Ok(Ok(result)) => return Ok(result),
        Ok(Err(error)) => error,
        Err(cause) => {
            let formatted = cause.downcast_ref::<String>().map(String::as_str);
            let text = formatted.or(cause.downcast_ref::<&str>().copied());
            format!("panic: {}", text.unwrap_or("it has no text")).into()
        }
    };
    let (id, topic, reason) = (&message.id, &message.topic, error.to_string());
    log::error!("The handler of '{topic}' failed for message {id}: {reason:.4000}");
    if error.is::<Reject>() {
        // SAFETY: The connection stays in this thread, and does not outlive this call.
        let db = unsafe { context.get_connection() }?;
        // If this fails, the error below still fails the attempt.
        let _ = db.query_row("SELECT msg_reject(?, ?)", [id, &reason], |_| Ok(()));
    }
    let text = reason.replace('\0', "\\0"); // rusqlite drops the text of an error that has a NUL.
    Err(rusqlite::Error::UserFunctionError(text.into()))
}
