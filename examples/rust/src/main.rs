//! A shop in one binary. Run `shop serve` in one terminal, and `shop order tea` in another.

use rusqlite::{Connection, Result, TransactionBehavior::Immediate};
use sqlite_msg::{Listener, Worker};
use std::error::Error;
use std::{env, fs, thread};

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
    let record = "INSERT INTO invoices VALUES (:value, :result)";
    worker.commit(record).work("billing", |job| {
        let path = format!("invoice-{}.txt", job.get::<i64>()?);
        fs::write(&path, "Thank you.\n")?;
        Ok(path)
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

/// Runs until a signal arrives or one of its parts fails.
fn serve() -> Result<(), Box<dyn Error>> {
    let billing = Worker::new(Connection::open("shop.db")?)?;
    let prices = Worker::new(Connection::open("shop.db")?)?;
    let listener = Listener::new(Connection::open("shop.db")?, &["order.*"])?;
    let handles = [
        billing.stop_handle(),
        prices.stop_handle(),
        listener.stop_handle(),
    ];
    let stop = move || {
        handles
            .iter()
            .for_each(|handle| handle.stop().expect("cannot stop"))
    };
    ctrlc::set_handler(stop.clone())?;
    thread::scope(|scope| {
        let billed = scope.spawn(|| bill(billing).inspect_err(|_| stop()));
        let quoted = scope.spawn(|| quote(prices).inspect_err(|_| stop()));
        watch(listener).inspect_err(|_| stop())?;
        billed.join().unwrap()?;
        Ok(quoted.join().unwrap()?)
    })
}

fn main() -> Result<(), Box<dyn Error>> {
    sqlite_msg::register()?;
    let mut db = Connection::open("shop.db")?;
    db.execute_batch(SCHEMA)?;
    match &env::args().collect::<Vec<_>>()[1..] {
        [command] if command == "serve" => serve(),
        [command, item] if command == "order" => Ok(order(&mut db, item)?),
        _ => Err("usage: shop serve | shop order ITEM".into()),
    }
}
