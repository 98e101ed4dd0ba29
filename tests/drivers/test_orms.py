"""The examples of docs/languages/node.md commit their jobs with their rows, and a second copy of SQLite is refused."""

import json
import re
import sqlite3
import uuid
from contextlib import closing

from installed import MONGODB, SOURCE, Case, column

PAGE = (SOURCE / "docs/languages/node.md").read_text("utf-8")
TABLES = """PRAGMA journal_mode = wal;
CREATE TABLE orders(id INTEGER PRIMARY KEY, item TEXT CHECK (item NOT LIKE 'bad%'));
CREATE TABLE shipments(id INTEGER PRIMARY KEY, item TEXT)"""
DRIZZLE_SCHEMA = """
import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
export const orders = sqliteTable("orders", { id: integer().primaryKey(), item: text() });
export const shipments = sqliteTable("shipments", { id: integer().primaryKey(), item: text() });
"""
PRISMA_SCHEMA = """
generator client {
  provider = "prisma-client"
  output = "generated"
  moduleFormat = "esm"
  importFileExtension = "ts"
}
datasource db {
  provider = "sqlite"
}
model orders {
  id Int @id @default(autoincrement())
  item String
}
model shipments {
  id Int @id @default(autoincrement())
  item String
}
"""
# Requests overlap each other and the worker, and every second one is rolled back after its enqueue.
ORDER_AND_SHIP = """
const count = (table) => db.prepare(`SELECT count(*) FROM ${table}`).pluck().get();
const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const running = worker.run();
const request = (_, n) => pause(n * 2).then(() => placeOrder(`${n % 2 ? "bad" : "good"} ${n}`));
const requests = Array.from({ length: 60 }, request);
const outcomes = await Promise.allSettled(requests);
while (count("shipments") < count("orders")) await pause(20);
worker.stop();
await running;
console.log(JSON.stringify(outcomes.map(({ value, reason }) => value ?? String(reason.cause ?? reason))));
"""
DIE_IN_THE_COMMIT = """
await placeOrder("tea");
db.function("die", () => process.kill(process.pid, "SIGKILL"));
db.exec("CREATE TEMP TRIGGER dying AFTER INSERT ON shipments BEGIN SELECT die(); END");
await new Worker(db, [ship], { leaseMs: 500 }).run();
"""
# The first attempt loses its job before its transaction.
LOSE_THE_JOB = """
await placeOrder("tea");
const late = defineTask("ship", async (data, job) => {
  if (job.attempts === 1) db.prepare("SELECT msg_release(?, ?)").get(job.id, job.token);
  else losing.stop();
  await ship.handler(data, job);
});
const losing = new Worker(db, [late], { onError: (error, job) => console.log(job.attempts) });
await losing.run();
"""
COMPLETE_OUTSIDE = """
await placeOrder("tea");
const outside = defineTask("ship", async (_, job) => void (await (RUN)(job.completeStatement())));
await new Worker(db, [outside], { idleMs: 0, onError() {} }).run();
"""
SHIP_ONE = """
const running = worker.run();
while (!db.prepare("SELECT 1 FROM shipments").get()) await new Promise((resolve) => setTimeout(resolve, 20));
worker.stop();
await running;
"""
VALUES = """
import { enqueueStatement } from "sqlite-msg";
const scalars = [null, 7, 2n ** 62n + 1n, 0.5, "it's ? $1", "2026-01-01T00:00:00.000Z", Buffer.from([0, 255])];
for (const value of [...scalars, { a: [1] }, true]) {
  const statement = enqueueStatement("ship", value, { priority: 3 });
  await (RUN)(statement);
}
"""


def block(heading):
    return re.search(rf"^### {heading}\n.*?^```js\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)[1]


class Orm:
    def setUp(self):
        super().setUp()
        if self.target != "local":
            self.target = re.sub(r"/p[0-9a-f]{32}", f"/p{uuid.uuid4().hex}", self.target)
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            db.executescript(TABLES)
        (self.folder / "package.json").write_text('{"type": "module"}')

    def run_script(self, script, **how):
        (self.folder / "main.mjs").write_text(block(self.heading) + block("The worker's connection") + script)
        return self.run_program("node", "main.mjs", **how)

    def test_jobs_commit_and_roll_back_with_their_own_request(self):
        outcomes = json.loads(self.run_script(ORDER_AND_SHIP))
        for job_id, failure in zip(outcomes[::2], outcomes[1::2], strict=True):
            self.assertRegex(job_id, r"^[0-9a-f]{24}$")
            self.assertIn("CHECK constraint", failure)
        db, good = self.connect(), [f"good {n}" for n in range(0, 60, 2)]
        self.assertCountEqual(column(db, "SELECT item FROM orders"), good)
        self.assertCountEqual(column(db, "SELECT item FROM shipments"), good)
        self.assertEqual(column(db, "SELECT value FROM msg_claim('ship')"), [])

    def test_a_killed_worker_writes_once(self):
        self.assertEqual(self.run_script(DIE_IN_THE_COMMIT, fails=True), "")
        self.run_script(SHIP_ONE)
        self.assertEqual(column(self.connect(), "SELECT item FROM shipments"), ["tea"])

    def test_a_job_that_is_lost_before_its_completion_writes_once(self):
        self.assertEqual(self.run_script(LOSE_THE_JOB), "1\n")
        self.assertEqual(column(self.connect(), "SELECT item FROM shipments"), ["tea"])

    def test_a_completion_outside_a_transaction_makes_a_dead_letter(self):
        self.run_script(COMPLETE_OUTSIDE.replace("RUN", self.run_statement))
        self.assertEqual(column(self.connect(), "SELECT state || attempts FROM msg_jobs"), ["dead1"])

    def test_values_keep_their_type(self):
        self.run_script(VALUES.replace("RUN", self.run_statement))
        expected = [None, 7, 2**62 + 1, 0.5, "it's ? $1", "2026-01-01T00:00:00.000Z", b"\0\xff", '{"a":[1]}', "true"]
        found = column(self.connect(), "SELECT value FROM msg_jobs WHERE topic = 'ship' AND priority = 3")
        self.assertCountEqual(map(repr, found), map(repr, expected))


class Drizzle(Orm, Case):
    heading = "Drizzle"
    run_statement = "({ strings, parameters }) => orm.run(sql(strings, ...parameters))"

    def setUp(self):
        super().setUp()
        (self.folder / "schema.mjs").write_text(DRIZZLE_SCHEMA)


class Kysely(Orm, Case):
    heading = "Kysely"
    run_statement = "({ strings, parameters }) => sql(strings, ...parameters).execute(orm)"


class Prisma(Orm, Case):
    heading = "Prisma"
    run_statement = "({ sql, parameters }) => orm.$queryRawUnsafe(sql, ...parameters)"

    def setUp(self):
        super().setUp()
        (self.folder / "schema.prisma").write_text(PRISMA_SCHEMA)
        self.run_program("prisma", "generate")


class DrizzleMongoDB(Drizzle):
    target = MONGODB


class KyselyMongoDB(Kysely):
    target = MONGODB


class PrismaMongoDB(Prisma):
    target = MONGODB


class SecondCopy(Case):
    def test_a_worker_beside_another_driver_is_refused(self):
        program = """
            const own = new (require("node:sqlite").DatabaseSync)("shop.db");
            own.exec("PRAGMA journal_mode = wal; CREATE TABLE orders(item)");
            const db = new (require("better-sqlite3"))("shop.db"), { load, Worker } = require("sqlite-msg");
            load(db);
            new Worker(db, "ship", () => {}, { idleMs: 0 }).run().finally(() => own.isOpen);"""
        self.assertRegex(self.run_program("node", "-e", program, fails=True), r"A second copy of SQLite .*shop\.db")
