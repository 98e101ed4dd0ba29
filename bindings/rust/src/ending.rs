//! The errors with which a handler decides what becomes of its job.
//!
//! Wrappers such as `anyhow::Error` and `io::Error` hide the type of the error inside them, but pass
//! on its `source()`. Each of these errors therefore has a private marker as its source.

use std::error::Error;
use std::time::Duration;
use std::{fmt, iter};

/// A handler's error that no retry can cure. The job becomes a dead letter at once.
#[derive(Debug)]
pub struct Reject(pub String);

/// A handler's error that postpones the job. That uses no attempt, and is not logged.
#[derive(Debug)]
pub struct Snooze(pub Duration);

#[derive(Debug)]
struct Rejected;

#[derive(Debug)]
#[repr(transparent)]
struct Snoozed(Duration);

impl fmt::Display for Reject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl fmt::Display for Snooze {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "try again in {:?}", self.0)
    }
}

impl fmt::Display for Rejected {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the job is rejected")
    }
}

impl fmt::Display for Snoozed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the job is snoozed")
    }
}

impl Error for Reject {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&Rejected)
    }
}

impl Error for Snooze {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        // SAFETY: Snoozed is a transparent wrapper of Duration.
        Some(unsafe { &*(&self.0 as *const Duration).cast::<Snoozed>() })
    }
}

impl Error for Rejected {}

impl Error for Snoozed {}

/// This limit ends the search through an error that is its own source.
const MAX_CAUSES: usize = 100;

/// What a handler's error asks for. A reason has the texts of the error and of its causes.
#[derive(Clone)]
pub(crate) enum Ending {
    Retry(String),
    Reject(String),
    Snooze(Duration),
}

impl Ending {
    pub(crate) fn of(error: &dyn Error) -> Self {
        let mut reason = error.to_string();
        for cause in iter::successors(error.source(), |&cause| cause.source()).take(MAX_CAUSES) {
            if cause.is::<Rejected>() {
                return Self::Reject(reason);
            }
            if let Some(Snoozed(delay)) = cause.downcast_ref() {
                return Self::Snooze(*delay);
            }
            let text = cause.to_string();
            // Some errors already quote their cause.
            if !reason.contains(&text) {
                reason = format!("{reason}: {text}");
            }
        }
        Self::Retry(reason)
    }

    pub(crate) fn to_error(&self) -> rusqlite::Error {
        let text = match self {
            // rusqlite drops the text of an error that has a NUL.
            Self::Retry(reason) | Self::Reject(reason) => reason.replace('\0', "\\0"),
            Self::Snooze(_) => {
                "the handler cannot snooze a message on which it has no claim".into()
            }
        };
        rusqlite::Error::UserFunctionError(text.into())
    }
}
