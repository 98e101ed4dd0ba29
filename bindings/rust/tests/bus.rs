//! These tests use the store that MSG_TARGET names.

use rusqlite::hooks::Action;
use rusqlite::types::{FromSql, Null, Value};
use rusqlite::{Connection, OpenFlags, Params};
use sqlite_msg::{Claim, Listener, Reject, Snooze, Worker};
use std::cell::RefCell;
use std::error::Error;
use std::sync::{Once, mpsc};
use std::time::{Duration, Instant};
use std::{io, mem, thread};
use tempfile::TempDir;

const RECORD: &str = "INSERT INTO done VALUES (:result)";
const HOUR: Duration = Duration::from_secs(3600);

fn column<T: FromSql>(db: &Connection, sql: &str, arguments: impl Params) -> Vec<T> {
    let mut statement = db.prepare(sql).unwrap();
    let rows = statement.query_map(arguments, |row| row.get(0)).unwrap();
    rows.map(Result::unwrap).collect()
}

fn texts(db: &Connection, sql: &str) -> Vec<String> {
    column(db, sql, [])
}

fn connect(folder: &TempDir) -> Connection {
    connect_with(folder, OpenFlags::default())
}

fn connect_with(folder: &TempDir, flags: OpenFlags) -> Connection {
    sqlite_msg::register().unwrap();
    let db = Connection::open_with_flags(folder.path().join("app.db"), flags).unwrap();
    db.busy_timeout(Duration::from_secs(60)).unwrap();
    let queue = folder.path().file_name().unwrap().to_str().unwrap();
    let open = "SELECT msg_open(NULL, json_object('queue', lower(?)))";
    column::<String>(&db, open, [queue]);
    db
}

fn start() -> (TempDir, Connection, Worker) {
    let folder = TempDir::with_prefix("q").unwrap();
    let db = connect(&folder);
    db.execute_batch(
        "PRAGMA journal_mode = wal;
         CREATE TABLE done(value);
         INSERT INTO msg_policies(topic, backoff_ms) VALUES ('*', '1h')",
    )
    .unwrap();
    let worker = Worker::new(connect(&folder)).unwrap();
    (folder, db, worker)
}

fn enqueue(db: &Connection, values: &[impl rusqlite::ToSql]) {
    for value in values {
        column::<String>(db, "SELECT msg_enqueue('t', ?)", [value]);
    }
}

#[test]
fn values_arrive_and_return_unchanged() {
    let (_folder, db, worker) = start();
    let values = [
        Value::Null,
        Value::Integer(1 << 62),
        Value::Real(0.1),
        Value::Text("Grüße'); --\0".into()),
        Value::Blob(vec![]),
        Value::Blob(vec![0, 255]),
    ];
    enqueue(&db, &values);
    let worker = worker.commit(RECORD).max(6);
    worker.work("t", |job| Ok(job.value.clone())).unwrap();
    assert_eq!(column::<Value>(&db, "SELECT * FROM done", []), values);
}

#[test]
fn every_failure_costs_only_its_job() {
    let (_folder, db, worker) = start();
    enqueue(&db, &["error", "format", "panic", "reject", "good"]);
    let worker = worker.commit(RECORD).max(5);
    let ended = worker.work("t", |job| match job.get::<String>()?.as_str() {
        "error" => Err("not\0now".into()),
        "format" => panic!("attempt {}", job.attempts),
        "panic" => panic!("oh no"),
        "reject" => Err(Reject("never".into()).into()),
        _ => Ok("good"),
    });
    assert_eq!(ended, Ok(()));
    let jobs = "SELECT state || ': ' || reason FROM msg_jobs ORDER BY value";
    let expected = [
        "delayed: not\\0now",
        "delayed: panic: attempt 1",
        "delayed: panic: oh no",
        "dead: never",
    ];
    assert_eq!(texts(&db, jobs), expected);
    assert_eq!(texts(&db, "SELECT * FROM done"), ["good"]);
}

#[derive(Debug, thiserror::Error)]
enum Wrapper<E: Error> {
    #[error(transparent)]
    Transparent(E),
    #[error("order 7")]
    Terse(#[source] E),
    #[error("order 7: {0}")]
    Quoting(#[source] E),
}

fn wrap(way: u8, error: impl Error + Send + Sync + 'static) -> Box<dyn Error> {
    match way {
        0 => error.into(),
        1 => anyhow::Error::new(error).into(),
        2 => io::Error::other(error).into(),
        3 => Wrapper::Transparent(error).into(),
        4 => Wrapper::Terse(error).into(),
        5 => Wrapper::Quoting(error).into(),
        _ => anyhow::Error::new(error).context("order 7").into(),
    }
}

#[test]
fn wrapped_errors_are_recognized_but_not_their_texts() {
    let (_folder, db, worker) = start();
    enqueue(&db, &Vec::from_iter(0..21));
    let ended = worker.commit(RECORD).max(21).work::<Null>("t", |job| {
        let number = job.get::<u8>()?;
        Err(match number % 3 {
            0 => wrap(number / 3, Reject("never".into())),
            1 => wrap(number / 3, Snooze(HOUR)),
            _ => wrap(number / 3, io::Error::other("the job is rejected")),
        })
    });
    assert_eq!(ended, Ok(()));
    let expected = (0..7).flat_map(|way| {
        let context = if way < 4 { "" } else { "order 7: " };
        [
            format!("dead 1 {context}never"),
            "delayed 0 ".into(),
            format!("delayed 1 {context}the job is rejected"),
        ]
    });
    let jobs = "SELECT format('%s %d %s', state, attempts, reason) FROM msg_jobs ORDER BY value";
    assert_eq!(texts(&db, jobs), Vec::from_iter(expected));
    assert_eq!(column::<Value>(&db, "SELECT * FROM done", []), []);
}

#[test]
fn the_connection_keeps_its_hooks_after_a_rejection_and_a_snooze() {
    let (folder, db, _) = start();
    enqueue(&db, &[0, 1, 2]);
    let (mut hooked, (sender, tables)) = (connect(&folder), mpsc::channel());
    let hook = move |_: Action, _: &str, table: &str, _| sender.send(table.to_owned()).unwrap();
    hooked.update_hook(Some(hook)).unwrap();
    let worker = Worker::new(hooked).unwrap().commit(RECORD).max(3);
    let ended = worker.work("t", |job| match job.get::<u8>()? {
        0 => Err(Reject("never".into()).into()),
        1 => Err(Snooze(HOUR).into()),
        _ => Ok(Null),
    });
    assert_eq!(ended, Ok(()));
    assert!(tables.try_iter().any(|table| table == "done"));
}

#[test]
fn a_locked_schema_changes_no_ending() {
    let (folder, db, _) = start();
    let shared = OpenFlags::default() | OpenFlags::SQLITE_OPEN_SHARED_CACHE;
    for number in 0..2 {
        enqueue(&db, &[number]);
        let mut other = Some(connect_with(&folder, shared));
        let worker = Worker::new(connect_with(&folder, shared)).unwrap();
        let ended = worker.max(1).work::<Null>("t", move |_| {
            let other = other.take().unwrap();
            other.execute_batch("BEGIN; CREATE TABLE new(value)")?;
            thread::spawn(move || {
                thread::sleep(Duration::from_millis(300));
                drop(other);
            });
            match number {
                0 => Err(Reject("never".into()).into()),
                _ => Err(Snooze(HOUR).into()),
            }
        });
        assert_eq!(ended, Ok(()));
    }
    let jobs = "SELECT format('%s %d', state, attempts) FROM msg_jobs ORDER BY value";
    assert_eq!(texts(&db, jobs), ["dead 1", "delayed 0"]);
}

thread_local! {
    static LOGGED: RefCell<Vec<String>> = RefCell::default();
}

struct Logger;

impl log::Log for Logger {
    fn enabled(&self, _: &log::Metadata) -> bool {
        true
    }

    fn log(&self, record: &log::Record) {
        LOGGED.with_borrow_mut(|lines| lines.push(record.args().to_string()));
    }

    fn flush(&self) {}
}

fn capture_log() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| log::set_logger(&Logger).unwrap());
    log::set_max_level(log::LevelFilter::Warn);
    LOGGED.take();
}

#[test]
fn a_lost_job_is_logged_beside_a_later_failure_of_its_claim() {
    capture_log();
    let (_folder, db, worker) = start();
    db.execute_batch(
        "WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 1000)
         INSERT INTO msg_jobs(topic, value) SELECT 't', i FROM n",
    )
    .unwrap();
    let (stop, (report, reported)) = (worker.stop_handle(), mpsc::channel());
    let mut previous = String::new();
    let ended = worker.max(1000).work("t", move |job| {
        let earlier = mem::replace(&mut previous, job.id.clone());
        // Only a job of the same claim still has its lock. A cancellation from this process would
        // acknowledge that job first, but the removal of its lock does not.
        let unlock = "DELETE FROM msg_locks WHERE id = ?";
        if job.get::<u32>()? % 20 != 0 || db.execute(unlock, [&earlier])? == 0 {
            return Ok(Null);
        }
        report.send([earlier, job.id.clone()])?;
        stop.stop()?;
        Err("not now".into())
    });
    assert_eq!(ended, Ok(()));
    let lines = LOGGED.take();
    let count = |id: String| lines.iter().filter(|line| line.contains(&id)).count();
    assert_eq!(reported.recv().unwrap().map(count), [1, 1], "{lines:?}");
}

#[test]
fn each_failed_attempt_is_logged_once() {
    capture_log();
    let (_folder, db, worker) = start();
    enqueue(&db, &[0, 1, 2, 3, 4]);
    let worker = worker.commit(RECORD).max(5);
    let ended = worker.work("t", move |job| match job.get::<u8>()? {
        0 => Err("not now".into()),
        1 => Err(Reject("never".into()).into()),
        2 => Err(Snooze(HOUR).into()),
        3 => Ok(Null),
        _ => Ok(db
            .execute_batch("ALTER TABLE done ADD note")
            .map(|()| Null)?),
    });
    assert_eq!(ended, Ok(()));
    let lines = LOGGED.take();
    let reasons = Vec::from_iter(lines.iter().map(|line| line.split_once(": ").unwrap().1));
    let migrated = "table done has 2 columns but 1 values were supplied";
    assert_eq!(
        reasons,
        ["not now", "never", migrated].map(|text| format!("{text} (attempt 1)"))
    );

    let (_folder, db, worker) = start();
    enqueue(&db, &["slow"]);
    let timeout = Duration::from_millis(20);
    let ended = worker.max(1).timeout(timeout).work::<Null>("t", move |_| {
        thread::sleep(timeout);
        Err("late".into())
    });
    assert_eq!(ended, Ok(()));
    assert!(
        LOGGED
            .take()
            .concat()
            .ends_with("late (attempt 1, claim timed_out)")
    );
}

#[test]
fn any_thread_of_a_handler_learns_that_its_claim_has_ended() {
    for loss in ["SELECT msg_cancel(?)", "DELETE FROM msg_locks WHERE id = ?"] {
        let (_folder, db, worker) = start();
        enqueue(&db, &[1]);
        let (sender, answers) = mpsc::channel();
        let ended = worker.max(1).lease(HOUR).work("t", move |job| {
            let (claim, began) = (Claim::current(), Instant::now());
            sender.send(claim.has_ended()?)?;
            column::<Value>(&db, loss, [&job.id]);
            while !claim.has_ended()? && began.elapsed().as_secs() < 60 {
                thread::sleep(Duration::from_millis(10));
            }
            sender.send(thread::spawn(move || claim.has_ended()).join().unwrap()?)?;
            Ok(Null)
        });
        assert_eq!(ended, Ok(()));
        assert_eq!(Vec::from_iter(answers.try_iter()), [false, true]);
    }
    assert!(std::panic::catch_unwind(Claim::current).is_err());
}

#[test]
fn a_late_handler_fails_its_attempt() {
    let (_folder, db, worker) = start();
    enqueue(&db, &["slow"]);
    let timeout = Duration::from_millis(20);
    let ended = worker.max(1).timeout(timeout).work("t", move |_| {
        thread::sleep(timeout);
        Ok(Null)
    });
    assert_eq!(ended, Ok(()));
    let expected = ["The handler exceeded its timeout of 20 ms."];
    assert_eq!(texts(&db, "SELECT reason FROM msg_jobs"), expected);
}

#[test]
fn stopping_finishes_the_job_and_takes_no_other() {
    let (folder, db, worker) = start();
    enqueue(&db, &["first", "second"]);
    let (stop, other) = (worker.stop_handle(), connect(&folder));
    let ended = worker.commit(RECORD).work("t", move |job| {
        stop.stop()?;
        other.execute("INSERT INTO done VALUES ('by the handler')", [])?;
        Ok(job.value.clone())
    });
    assert_eq!(ended, Ok(()));
    let late = Worker::new(connect(&folder)).unwrap();
    late.stop_handle().stop().unwrap();
    late.work("t", |_| Ok(Null)).unwrap();
    assert_eq!(
        texts(&db, "SELECT * FROM done"),
        ["by the handler", "first"]
    );
    assert_eq!(
        texts(&db, "SELECT value || attempts FROM msg_jobs"),
        ["second0"]
    );
}

#[test]
fn a_responder_answers_and_stops_while_idle() {
    let (_folder, db, worker) = start();
    let stop = worker.stop_handle();
    let responder = thread::spawn(|| {
        worker.serve("price", |call| match call.get::<String>()?.as_str() {
            "tea" => Ok(120),
            _ => Err(Reject("sold out".into()).into()),
        })
    });
    let call = |item| {
        db.query_row("SELECT msg_call('price', ?, '1m')", [item], |row| {
            row.get(0)
        })
    };
    assert_eq!(call("tea"), Ok(120));
    let error = call("milk").unwrap_err().to_string();
    assert_eq!(
        error,
        "msg: REMOTE: the handler of 'price' failed: sold out"
    );
    stop.stop().unwrap();
    assert_eq!(responder.join().unwrap(), Ok(()));
}

#[test]
fn a_subscriber_gets_the_fields_of_its_event() {
    let (_folder, db, worker) = start();
    let subscribe = "INSERT INTO msg_subscriptions(name, topic) VALUES ('t', 'order.*')";
    db.execute(subscribe, []).unwrap();
    let event = texts(
        &db,
        r#"SELECT msg_send('order.placed', 7, '{"msg": "m", "map": {"a":1}}')"#,
    );
    let (sender, jobs) = mpsc::channel();
    let worker = worker
        .idle(Duration::from_secs(1))
        .lease(Duration::from_secs(60));
    worker
        .work("t", move |job| Ok(sender.send(job.clone()).is_ok()))
        .unwrap();
    let job = jobs.try_recv().unwrap();
    assert_eq!(
        (
            job.id.len(),
            job.topic.as_str(),
            job.get::<i64>().unwrap(),
            job.attempts
        ),
        (24, "t", 7, 1)
    );
    assert_eq!(
        (job.event_id.as_ref(), job.event_topic.as_deref()),
        (event.first(), Some("order.placed"))
    );
    assert_eq!(job.msg.as_deref(), Some("m"));
    assert!(job.sender.is_some() && job.map.unwrap().contains(r#""a":1"#));
}

#[test]
fn a_listener_gets_each_event_once_until_it_is_stopped() {
    let (folder, db, _) = start();
    let mut listener = Listener::new(connect(&folder), &["a.*", "b"]).unwrap();
    let stop = listener.stop_handle();
    let publisher = thread::spawn(move || {
        for i in 0..250 {
            let send = r#"SELECT msg_send(iif(?1 % 2, 'a.x', 'b'), ?1, '{"ttl_ms": "1h"}')"#;
            column::<String>(&db, send, [i]);
        }
    });
    let mut seen: Vec<i64> = listener
        .by_ref()
        .take(250)
        .map(|event| event.unwrap().get().unwrap())
        .collect();
    seen.sort();
    assert_eq!(seen, Vec::from_iter(0..250));
    publisher.join().unwrap();
    thread::spawn(move || {
        thread::sleep(Duration::from_millis(100));
        stop.stop().unwrap();
    });
    assert_eq!(listener.next(), None);
}

#[test]
fn a_text_that_is_not_utf8_arrives_as_a_blob() {
    let (folder, db, _) = start();
    let listener = Listener::new(connect(&folder), &["a"]).unwrap();
    texts(
        &db,
        "SELECT msg_send('a', column1) FROM (VALUES (1), (CAST(x'ff' AS TEXT)), (2))",
    );
    let values: Vec<_> = listener.take(3).map(|event| event.unwrap().value).collect();
    assert_eq!(values, [1.into(), Value::Blob(vec![255]), 2.into()]);
}

#[test]
fn any_text_rejects_a_job() {
    let (_folder, db, worker) = start();
    enqueue(&db, &[0, 1, 2]);
    let reasons = [String::new(), "a\0b".into(), "ü".repeat(9_000_000)];
    let worker = worker.max(3).idle(Duration::MAX);
    let ended = worker.work::<Null>("t", move |job| {
        Err(Reject(reasons[job.get::<u8>()? as usize].clone()).into())
    });
    assert_eq!(ended, Ok(()));
    let dead = "SELECT substr(reason, 1, 3) FROM msg_jobs WHERE state = 'dead' ORDER BY value";
    assert_eq!(texts(&db, dead), ["unk", "a\\0", "üüü"]);
}

#[test]
fn a_mistake_in_the_sql_is_reported() {
    let (_folder, _db, worker) = start();
    let ended = worker.commit("DELETE FROM missing").work("t", |_| Ok(Null));
    assert!(ended.unwrap_err().to_string().contains("no such table"));
}
