//! Place orders and ship them with rusqlite. Run: cargo run -- PATH/TO/msg.so

use rusqlite::{Connection, LoadExtensionGuard, OptionalExtension, Result, Transaction};

fn place_order(tx: &Transaction, item: &str) -> Result<()> {
    tx.execute("INSERT INTO orders VALUES (?)", [item])?;
    tx.execute(
        "INSERT INTO msg_jobs(topic, value) VALUES ('orders.new', ?)",
        [item],
    )?;
    Ok(())
}

fn claim(db: &Connection) -> Result<Option<(String, String, String)>> {
    let sql = "SELECT id, token, value FROM msg_claim('orders.new')";
    db.query_row(sql, [], |row| row.try_into()).optional()
}

fn main() -> Result<()> {
    let extension = std::env::args()
        .nth(1)
        .expect("usage: orders PATH/TO/msg.so");
    let mut db = Connection::open("shop.db")?;
    // SAFETY: The library is trusted, and no SQL runs while loading is enabled.
    unsafe {
        let _guard = LoadExtensionGuard::new(&db)?;
        db.load_extension(extension, None::<&str>)?;
    }
    db.execute_batch(
        "PRAGMA journal_mode = wal;
         CREATE TABLE IF NOT EXISTS orders(item TEXT);
         CREATE TABLE IF NOT EXISTS shipments(item TEXT);",
    )?;

    let tx = db.transaction()?;
    place_order(&tx, "tea")?;
    place_order(&tx, "milk")?;
    tx.commit()?;

    let tx = db.transaction()?;
    place_order(&tx, "coffee")?;
    tx.rollback()?; // This undoes the order and its job.

    while let Some((id, token, item)) = claim(&db)? {
        let tx = db.transaction()?;
        tx.execute("INSERT INTO shipments VALUES (?)", [&item])?;
        tx.execute("INSERT INTO msg_acks(id, token) VALUES (?, ?)", [id, token])?;
        tx.commit()?;
        println!("shipped {item}");
    }
    Ok(())
}
