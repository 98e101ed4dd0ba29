"""A worker's start takes few commands on MongoDB, however many subscribers it has."""

import sqlite3
import sys
import uuid
from contextlib import closing
from urllib.parse import urlsplit

import sqlite_msg
from installed import MONGODB, SOURCE, Case, clock, column, needs

sys.path.append(str(SOURCE / "tests/mongo"))
from between import Between

SUBSCRIBERS, WEEK_MS = 100, 7 * 86_400_000
PYTHON = f"""
import sys, sqlite_msg

tasks = sqlite_msg.Tasks("worker.db", queue=sys.argv[1])
for n in range({SUBSCRIBERS}):
    pattern, *former = (f"{{each}}.{{n}}" for each in sys.argv[2:])
    tasks.subscriber(pattern, name=f"service{{n}}", former_patterns=former)(lambda event: None)
tasks.drain()
"""
NODE = f"""
const {{ defineSubscriber, load, Worker }} = require("sqlite-msg");
const db = require("better-sqlite3")("worker.db");
load(db, process.env.MSG_TARGET, {{ queue: process.argv[1] }});
const define = (_, n) => {{
  const [pattern, ...formerPatterns] = process.argv.slice(2).map((each) => `${{each}}.${{n}}`);
  return defineSubscriber(pattern, {{ name: `service${{n}}`, formerPatterns }}, async () => {{}});
}};
new Worker(db, Array.from({{ length: {SUBSCRIBERS} }}, define), {{ idleMs: 0 }}).run();
"""


@needs("clock")
class MongoDB(Case):
    target = MONGODB

    def check(self, *worker):
        link, queue = Between(urlsplit(MONGODB).netloc), "q" + uuid.uuid4().hex
        target = urlsplit(MONGODB)._replace(netloc=self.enterContext(link), query="directConnection=true")
        # The third start changes each pattern. The second and the fourth have nothing to store.
        for most, *patterns in (60, "old"), (20, "old"), (60, "event", "old"), (20, "event", "old"):
            link.commands.clear()
            with clock.paused():
                output = self.run_program(*worker, queue, *patterns, MSG_TARGET=target.geturl())
            collections = f"sq.records.{queue}", f"mmsg_{queue}_keys"
            # Announcements, which read the participants, begin with the queue's identity in the same collection.
            counted = [each for each in link.commands if b"_participants\0" not in each.body]
            self.assertIn(sum(each.collection in collections for each in counted), range(1, most + 1))
            self.assertEqual(output, "")
        db = self.enterContext(closing(sqlite3.connect(":memory:")))
        sqlite_msg.load(db, MONGODB, queue=queue)
        stored = column(db, "SELECT name || ' ' || topic || ' ' || msg_policy(name, 'keep_ms') FROM msg_subscriptions")
        self.assertCountEqual(stored, [f"service{n} event.{n} {WEEK_MS}" for n in range(SUBSCRIBERS)])

    def test_python(self):
        self.check(sys.executable, "-c", PYTHON)

    @needs("node")
    def test_node(self):
        self.check("node", "-e", NODE)


class Local(Case):
    def test_python_names_the_subscriber_whose_row_is_refused(self):
        tasks = sqlite_msg.Tasks(self.folder / "shop.db")
        tasks.subscriber("event", name="fits")(lambda event: None)
        tasks.subscriber("event", name="too_many")(lambda event: None)
        with self.connect() as db:
            db.executemany("INSERT INTO msg_subscriptions(name, topic) VALUES ('old', 't' || ?)", zip(range(999)))
        with self.assertRaisesRegex(sqlite3.Error, "at most 1000 .* the task 'too_many'"):
            tasks.drain()
