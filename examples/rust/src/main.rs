//! A shop in one binary. Run `shop serve` in one terminal, and `shop order tea` in another.

use rusqlite::{Connection, Result, TransactionBehavior::Immediate};
use sqlite_msg::{Claim, Listener, Snooze, StopHandle, Worker};
use std::collections::BTreeMap;
use std::error::Error;
use std::io::ErrorKind::StorageFull;
use std::sync::Mutex;
use std::time::Duration;
use std::{env, fs, thread};

const MINUTE: Duration = Duration::from_secs(60);
const SCHEMA: &str = "
    PRAGMA journal_mode = wal;
    CREATE TABLE IF NOT EXISTS orders(id INTEGER PRIMARY KEY, item TEXT, cents INTEGER);
    CREATE TABLE IF NOT EXISTS invoices(order_id INTEGER, path TEXT);
    INSERT OR IGNORE INTO msg_subscriptions(name, topic) VALUES ('billing', 'order.placed')";

/// Asks for the price, and publishes the event in the transaction that stores the order.
fn order(db: &mut Connection, item: &str) -> Result<()> {
    let call = "SELECT msg_call('price', ?, '20s')";
    let cents: i64 = db.query_row(call, [item], |row| row.get(0))?;
    let tx = db.transaction_with_behavior(Immediate)?;
    let store = "INSERT INTO orders(item, cents) VALUES (?, ?)";
    tx.execute(store, (item, cents))?;
    let publish = "INSERT INTO msg_messages(topic, value) VALUES ('order.placed', ?)";
    tx.execute(publish, [tx.last_insert_rowid()])?;
    tx.commit()
}

fn bill(worker: Worker) -> Result<()> {
    let record = "INSERT INTO invoices(order_id, path) VALUES (:value, :result)";
    worker.commit(record).work("billing", |job| {
        let path = format!("invoice-{}.txt", job.get::<i64>()?);
        if Claim::current().has_ended()? {
            return Err("the invoice is no longer wanted".into());
        }
        match fs::write(&path, "Thank you.\n") {
            Ok(()) => Ok(path),
            Err(error) if error.kind() == StorageFull => Err(Snooze(MINUTE).into()),
            Err(error) => Err(error.into()),
        }
    })
}

fn quote(worker: Worker) -> Result<()> {
    worker.serve("price", |call| match call.get::<String>()?.as_str() {
        "tea" => Ok(120),
        _ => Err("sold out".into()),
    })
}

fn watch(listener: Listener) -> Result<(), Box<dyn Error>> {
    println!("ready");
    for event in listener {
        let event = event?;
        println!("{} {}", event.topic, event.get::<i64>()?);
    }
    Ok(())
}

/// The mutex guards the stop handle of each part. It holds `None` once the shop is stopping.
static PARTS: Mutex<Option<BTreeMap<&str, StopHandle>>> = Mutex::new(Some(BTreeMap::new()));

fn stop_with_shop(name: &'static str, handle: StopHandle) -> Result<()> {
    match PARTS.lock().unwrap().as_mut() {
        Some(parts) => drop(parts.insert(name, handle)),
        None => handle.stop()?,
    }
    Ok(())
}

fn stop_shop() {
    for handle in PARTS.lock().unwrap().take().unwrap_or_default().values() {
        handle.stop().expect("cannot stop");
    }
}

/// Runs a worker until it is stopped, and restarts it after an error such as a full disk.
fn keep_running(name: &'static str, work: fn(Worker) -> Result<()>) {
    let start = || {
        let worker = Worker::new(Connection::open("shop.db")?)?;
        stop_with_shop(name, worker.stop_handle())?;
        work(worker)
    };
    while PARTS.lock().unwrap().is_some() {
        if let Err(error) = start() {
            eprintln!("restarting a worker: {error}");
            thread::sleep(Duration::from_secs(1));
        }
    }
}

/// Runs until a signal arrives or the listener fails.
fn serve() -> Result<(), Box<dyn Error>> {
    let listener = Listener::new(Connection::open("shop.db")?, &["order.*"])?;
    stop_with_shop("listener", listener.stop_handle())?;
    ctrlc::set_handler(stop_shop)?;
    thread::scope(|scope| {
        scope.spawn(|| keep_running("billing", bill));
        scope.spawn(|| keep_running("prices", quote));
        watch(listener).inspect_err(|_| stop_shop())
    })
}

fn main() -> Result<(), Box<dyn Error>> {
    env_logger::init();
    sqlite_msg::register()?;
    let mut db = Connection::open("shop.db")?;
    db.execute_batch(SCHEMA)?;
    match &env::args().collect::<Vec<_>>()[1..] {
        [command] if command == "serve" => serve(),
        [command, item] if command == "order" => Ok(order(&mut db, item)?),
        _ => Err("usage: shop serve | shop order ITEM".into()),
    }
}
