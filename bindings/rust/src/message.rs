use rusqlite::types::{FromSql, FromSqlResult, Value, ValueRef};

/// These two lists have the order that [`Message::read`] expects.
pub(crate) const PARAMETERS: &str =
    ":id, :topic, :sender, :value, :msg, :map, :attempts, :event_id, :event_topic, :extra";
pub(crate) const COLUMNS: &str = "id, topic, sender, value, msg, map, 1, NULL, NULL, extra";

/// A job, a request or an event.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Message {
    pub id: String,
    pub topic: String,
    pub sender: Option<String>,
    /// A text that is not UTF-8 arrives as a blob.
    pub value: Value,
    /// The send's option `msg`.
    pub msg: Option<String>,
    /// The send's option `map`, as a JSON object.
    pub map: Option<String>,
    /// A JSON object with the `class_name` and the fields of a Java subclass, and BSON types.
    pub extra: Option<String>,
    /// This is 1 in a job's first delivery.
    pub attempts: u32,
    /// The id of the event from which a durable subscription has made the job.
    pub event_id: Option<String>,
    /// The topic of that event.
    pub event_topic: Option<String>,
}

impl Message {
    /// Converts the value as `rusqlite::Row::get` does.
    pub fn get<T: FromSql>(&self) -> FromSqlResult<T> {
        T::column_result((&self.value).into())
    }

    /// This cannot fail, because a listener would lose the other events of its batch.
    pub(crate) fn read<'a>(field: impl Fn(usize) -> ValueRef<'a>) -> Self {
        let bytes = |i| field(i).as_bytes().ok();
        let text = |i| bytes(i).map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        let as_blob = |_| Value::Blob(bytes(3).unwrap_or_default().to_vec());
        Self {
            id: text(0).unwrap_or_default(),
            topic: text(1).unwrap_or_default(),
            sender: text(2),
            value: match field(3) {
                ValueRef::Null => Value::Null,
                ValueRef::Integer(number) => Value::Integer(number),
                ValueRef::Real(number) => Value::Real(number),
                other => String::column_result(other).map_or_else(as_blob, Value::Text),
            },
            msg: text(4),
            map: text(5),
            extra: text(9),
            attempts: u32::column_result(field(6)).unwrap_or(1),
            event_id: text(7),
            event_topic: text(8),
        }
    }
}
