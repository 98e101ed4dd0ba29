"""The tills and the head office of examples/tills, run with the commands of its README."""

import os
import re
import shlex
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing

import sqlite_msg
from installed import MONGODB, PATIENCE_S, SOURCE, Case, column, until
from proxy import Proxy

EXAMPLE = SOURCE / "examples/tills"


def command(part):
    """Returns the README's only command that contains `part`."""
    (line,) = re.findall(rf"^    (.*{re.escape(part)}.*)", (EXAMPLE / "README.md").read_text("utf-8"), re.MULTILINE)
    return [sys.executable if word == "venv/bin/python" else word for word in shlex.split(line)]


class Program:
    def __init__(self, case, part, target):
        self.process = case.enterContext(
            subprocess.Popen(
                command(part),
                cwd=case.folder,
                env={**os.environ, "MSG_TARGET": target},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        )
        case.addCleanup(self.process.kill)
        case.assertRegex(self.process.stdout.readline(), "is open")

    def enter(self, line):
        print(line, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def end(self):
        self.process.stdin.close()
        return self.process.wait(PATIENCE_S)


class Tills(Case):
    target = MONGODB

    def setUp(self):
        super().setUp()
        shutil.copytree(EXAMPLE, self.folder, ignore=shutil.ignore_patterns("*.db*", "venv"), dirs_exist_ok=True)
        self.queue = self.connect(isolation_level=None)
        self.prices, self.tills, self.sold = {}, {}, {"north": [], "south": []}

    def rows(self, name, sql):
        """Runs SQL on a file without the extension, which would deliver its outbox."""
        with closing(sqlite3.connect(self.folder / f"{name}.db", timeout=PATIENCE_S)) as db:
            return db.execute(sql).fetchall()

    def start(self, name, target=MONGODB):
        self.tills[name] = Program(self, f"till.py {name}", target)

    def set_price(self, item, cents):
        self.assertEqual(self.office.enter(f"{item} {cents}"), f"The price of {item} is now {cents} cents.")
        self.prices[item] = cents

    def sell(self, name, number, item, cents):
        self.assertEqual(self.tills[name].enter(item), f"Sale {number}: {item} for {cents} cents.")
        self.sold[name].append((number, item, cents))

    def prices_of(self, name):
        return dict(self.rows(name, "SELECT item, cents FROM prices"))

    def wait_for_prices(self):
        until(lambda: all(self.prices_of(name) == self.prices for name in self.tills))

    def wait_for_ledger(self):
        until(lambda: len(self.rows("office", "SELECT 1 FROM ledger")) >= sum(map(len, self.sold.values())))

    def jobs(self, topic):
        return column(self.queue, "SELECT id FROM msg_jobs WHERE topic = ?", topic)

    def test_sales_and_prices_survive_an_outage_a_kill_and_a_restore(self):
        link = Proxy(self)
        self.office = Program(self, "python office.py", MONGODB)
        self.set_price("tea", 120)  # The tills do not exist yet, and get this price from the list.
        self.assertRegex(self.office.enter("tea dear"), "^No price was changed")
        self.start("north", link.target)
        self.start("south")
        self.wait_for_prices()
        self.assertEqual(self.tills["north"].enter("milk"), "There is no price for 'milk'.")
        self.sell("north", 1, "tea", 120)
        self.sell("south", 1, "tea", 120)
        self.wait_for_ledger()

        # This request stands for a new till whose worker has not subscribed yet.
        sqlite_msg.send(self.queue, "till.started", {"till": "east"})
        until(lambda: self.jobs("prices-for-east"))

        # The till behind the cut link sells at its old price, and its backup holds undelivered sales.
        link.down.set()
        self.set_price("tea", 130)
        for number in range(2, 12):
            self.sell("north", number, "tea", 120)
        self.run_program(*command("VACUUM INTO"))
        self.sell("north", 12, "tea", 120)
        self.tills["north"].kill()
        self.start("north", link.target)
        self.sell("north", 13, "tea", 120)
        until(lambda: self.prices_of("south") == self.prices)
        self.sell("south", 2, "tea", 130)
        self.assertEqual(self.rows("office", "SELECT number FROM ledger WHERE till = 'north'"), [(1,)])

        # One booking fails, and the later sales must wait for its retry.
        refuse = "BEFORE INSERT ON ledger WHEN new.number = 3 BEGIN SELECT RAISE(ABORT, 'not now'); END"
        self.rows("office", f"CREATE TRIGGER refuse {refuse}")
        link.down.clear()
        until(lambda: column(self.queue, "SELECT id FROM msg_runs WHERE topic = 'bookkeeping' AND outcome = 'failed'"))
        self.rows("office", "DROP TRIGGER refuse")
        self.set_price("milk", 90)
        self.wait_for_prices()
        self.sell("north", 14, "milk", 90)
        self.wait_for_ledger()
        until(lambda: not self.jobs("price-lists"))
        until(lambda: not self.jobs("prices-for-north"))

        # No job is left that could bring the restored till up to date. It also uses the numbers 12 and 13 again.
        self.assertEqual(self.tills["north"].end(), 0)
        self.run_program(*command(".backup"))
        self.assertEqual(self.prices_of("north"), {"tea": 120})
        self.start("north", link.target)
        self.wait_for_prices()
        self.sell("north", 12, "tea", 130)
        self.sell("north", 13, "milk", 90)
        self.wait_for_ledger()

        late = [{"item": "tea", "cents": 120, "version": 1}]
        sqlite_msg.result(self.queue, sqlite_msg.enqueue(self.queue, "prices-for-north", late), f"{PATIENCE_S}s")
        self.assertEqual(self.prices_of("north"), self.prices)
        self.assertEqual(len(self.jobs("prices-for-east")), 3)  # These are the list and both later changes.

        until(lambda: not self.jobs("bookkeeping"))
        for program in (*self.tills.values(), self.office):
            self.assertEqual(program.end(), 0)
        ledger = self.run_program(*command("FROM ledger")).splitlines()
        for name, sales in self.sold.items():
            expected = [f"{name}|{number}|{item}|{cents}" for number, item, cents in sales]
            self.assertEqual([line for line in ledger if line.startswith(name)], expected)
        # The ledger's unique index would hide a sale that was delivered twice, and the history does not.
        done = "SELECT count(*) FROM msg_runs WHERE topic = 'bookkeeping' AND outcome = 'done'"
        self.assertEqual(column(self.queue, done), [len(ledger)])
