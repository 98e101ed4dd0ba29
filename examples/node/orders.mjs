// Place orders and ship them with better-sqlite3. Run: node orders.mjs
import Database from "better-sqlite3";
import { enqueue, load, Worker } from "sqlite-msg";

const db = new Database("shop.db");
load(db);
db.exec(`
  PRAGMA journal_mode = wal;
  CREATE TABLE IF NOT EXISTS orders(item TEXT);
  CREATE TABLE IF NOT EXISTS shipments(item TEXT);
`);

const placeOrder = db.transaction((item) => {
  db.prepare("INSERT INTO orders VALUES (?)").run(item);
  enqueue(db, "orders.new", item);
});

/** @param {import("sqlite-msg").Job} job */
function ship(job) {
  db.prepare("INSERT INTO shipments VALUES (?)").run(job.value);
  console.log("shipped", job.value);
}

placeOrder("tea");
placeOrder("milk");

db.exec("BEGIN");
placeOrder("coffee");
db.exec("ROLLBACK"); // This undoes the order and its job.

// Without idleMs the worker runs until SIGINT or SIGTERM.
await new Worker(db, "orders.new", ship, { idleMs: 0 }).run();
db.close();
