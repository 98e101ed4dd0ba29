use crate::StopHandle;
use crate::claim::Scope;
use crate::ending::Ending;
use crate::message::{Message, PARAMETERS};
use rusqlite::functions::FunctionFlags;
use rusqlite::types::{Null, Value};
use rusqlite::{Connection, Result, ToSql, params};
use std::cell::RefCell;
use std::error::Error;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// What a handler returns. An error or a panic fails the attempt.
pub type HandlerResult<T> = std::result::Result<T, Box<dyn Error>>;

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

    /// Defines the SQL functions that `msg_work` calls.
    fn define_functions<T: ToSql>(
        &self,
        handler: impl FnMut(&Message) -> HandlerResult<T> + Send + 'static,
    ) -> Result<()> {
        let flags = || FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;
        let (db, handler) = (&self.db, RefCell::new(handler));
        // The mutex guards the ending of the last attempt, unless its handler has succeeded.
        let ending = Arc::new(Mutex::new(None));
        // The mutex guards the id of the last message, if its handler's failure is in the log.
        let logged_id = Arc::new(Mutex::new(None));
        let (last, logged) = (Arc::clone(&ending), Arc::clone(&logged_id));
        db.create_scalar_function("msg_rust_handler", -1, flags(), move |context| {
            let message = Message::read(|i| context.get_raw(i + 1));
            let result = handle(&message, context.get(0).ok(), &mut *handler.borrow_mut());
            let is_logged = matches!(result, Err(Ending::Retry(_) | Ending::Reject(_)));
            *logged.lock().unwrap() = is_logged.then_some(message.id);
            *last.lock().unwrap() = result.as_ref().err().cloned();
            match result {
                Err(ending @ Ending::Retry(_)) => Err(ending.to_error()),
                other => Ok(other.ok()),
            }
        })?;
        let last = Arc::clone(&ending);
        db.create_scalar_function("msg_rust_settlement", 0, flags(), move |_| {
            Ok(match &*last.lock().unwrap() {
                Some(Ending::Reject(reason)) => Value::Text(reason.clone()),
                Some(Ending::Snooze(delay)) => millis(Some(*delay)).unwrap_or(i64::MAX).into(),
                _ => Value::Null,
            })
        })?;
        // This error keeps the SQL of `commit` from running. msg_work ignores it if the job is settled.
        db.create_scalar_function("msg_rust_fail", 1, flags(), move |_| {
            let ending = ending.lock().unwrap();
            ending.as_ref().map_or(Ok(Null), |it| Err(it.to_error()))
        })?;
        // This may also be called for an earlier job of the same claim, which has been lost.
        db.create_scalar_function("msg_rust_on_error", 4, flags(), move |context| {
            let [reason, id, topic] =
                [0, 1, 2].map(|i| context.get::<String>(i).unwrap_or_default());
            if logged_id.lock().unwrap().as_ref() != Some(&id) {
                log_failure(&topic, &id, &reason, context.get(3)?, "");
            }
            Ok(Null)
        })
    }

    fn run<T: ToSql>(
        self,
        function: &str,
        topic: &str,
        handler: impl FnMut(&Message) -> HandlerResult<T> + Send + 'static,
    ) -> Result<()> {
        self.define_functions(handler)?;
        // This statement settles the job itself, because no other can be compiled while the schema
        // of a shared cache is locked.
        let run = format!(
            "SELECT ifnull(msg_rust_handler(:token, {PARAMETERS}), CASE typeof(msg_rust_settlement())
               WHEN 'text' THEN msg_rust_fail(msg_reject(:id, msg_rust_settlement(), :token))
               WHEN 'integer' THEN msg_rust_fail(msg_snooze(:id, msg_rust_settlement(), :token)) END)"
        );
        let sql = format!(
            "SELECT {function}(?, ?, json_object('max', ?, 'idle_ms', ?, 'lease_ms', ?, 'timeout_ms', ?,
               'run', ?, 'on_error', 'SELECT msg_rust_on_error(:error, :id, :topic, :attempts)'))"
        );
        let [idle, lease, timeout] = [self.idle, self.lease, self.timeout].map(millis);
        let arguments = params![topic, self.commit, self.max, idle, lease, timeout, run];
        self.db.query_row(&sql, arguments, |_| Ok(()))
    }
}

/// `Duration::MAX` gives `None`, which means the default.
fn millis(duration: Option<Duration>) -> Option<i64> {
    duration?.as_millis().try_into().ok()
}

fn log_failure(topic: &str, id: &str, reason: &str, attempt: u32, claim: &str) {
    log::error!(
        "The handler of '{topic}' failed for message {id}: {reason:.4000} (attempt {attempt}{claim})"
    );
}

fn handle<T>(
    message: &Message,
    token: Option<String>,
    handler: &mut impl FnMut(&Message) -> HandlerResult<T>,
) -> Result<T, Ending> {
    let (id, topic) = (&message.id, &message.topic);
    let scope = Scope::enter(id, token);
    let error = match catch_unwind(AssertUnwindSafe(|| handler(message))) {
        Ok(Ok(result)) => return Ok(result),
        Ok(Err(error)) => error,
        Err(cause) => {
            let formatted = cause.downcast_ref::<String>().map(String::as_str);
            let text = formatted.or(cause.downcast_ref::<&str>().copied());
            format!("panic: {}", text.unwrap_or("it has no text")).into()
        }
    };
    let ending = Ending::of(&*error);
    // The handler's own failure is logged here, because on_error waits for the commit and gets a shorter text.
    if let Ending::Retry(reason) | Ending::Reject(reason) = &ending {
        // The end of its claim may be why the handler has failed.
        let claim = match scope.state() {
            Ok(state) if state != "held" => format!(", claim {state}"),
            _ => String::new(),
        };
        log_failure(topic, id, reason, message.attempts, &claim);
    }
    Err(ending)
}
