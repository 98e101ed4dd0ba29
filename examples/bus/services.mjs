// Answer calls for prices, and ship each order. Run: node services.mjs
import Database from "better-sqlite3";
import { setTimeout as sleep } from "node:timers/promises";
import { defineResponder, defineSubscriber, load, Reject, send, Worker } from "sqlite-msg";

const CENTS = new Map([["tea", 120], ["coffee", 250], ["milk", 90]]);

const db = new Database("shop.db", { timeout: 30_000 });
load(db);

const price = defineResponder("price", async (request) => {
  const { item } = request.json();
  const cents = CENTS.get(item);
  if (cents === undefined) throw new Reject(`We do not sell "${item}".`); // The caller gets a RemoteError.
  return { cents };
});

// "order.*" would also match the event that this sends.
const ship = defineSubscriber("order.placed", { name: "shipping" }, async (event, job) => {
  const order = event.json();
  const label = await sleep(500, `label-${order.id}`, { signal: job.signal }); // Call the carrier here.
  return () => {
    // The shipment and the next event commit once, together with the job's acknowledgement.
    db.prepare("INSERT INTO shipments VALUES (?, ?)").run(order.id, label);
    send(db, "order.shipped", order);
  };
});

// Each has its own worker, so that a backlog of shipments never takes the slots that the calls need.
await Promise.all([price, ship].map((service) => new Worker(db, [service], { concurrency: 20 }).run()));
db.close();
