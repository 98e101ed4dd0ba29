"""The manual's recipes report a COMMIT that the extension fails, and their next transaction is atomic again."""

import os
import re
import sqlite3
import uuid
from contextlib import closing
from pathlib import Path

import test_languages
import test_orms
from example_workers import EXTENSION, PHP
from go_programs import build_go
from installed import MONGODB, SOURCE, Case, column

TAKEN = "0123456789abcdef01234567"
# An order of "taken" also adds a job whose id the server has already, which only COMMIT finds out.
# An order of "coffee" fails after its job was added, so only a rollback removes that job.
TABLES = f"""
PRAGMA journal_mode = wal;
CREATE TABLE orders(id INTEGER PRIMARY KEY, item TEXT, cents INTEGER);
CREATE TRIGGER taken AFTER INSERT ON orders WHEN new.item = 'taken'
BEGIN INSERT INTO msg_jobs(topic, id) VALUES ('other', '{TAKEN}'); END;
CREATE TRIGGER sold_out AFTER INSERT ON orders WHEN new.item = 'coffee'
BEGIN INSERT INTO msg_jobs(topic) VALUES ('coffee'); SELECT RAISE(FAIL, 'sold out'); END"""
ITEMS = "taken", "coffee", "tea", "taken", "tea"
JAVASCRIPT = """
for (const item of process.argv.slice(2)) {
  try {
    await placeOrder(item);
    console.log("ok");
  } catch (error) {
    console.log(`${error.message} ${error.cause?.message ?? ""}`.replaceAll("\\n", " "));
  }
}
"""
GO = """package main

import (
	"database/sql"
	"fmt"
	"os"

	"github.com/mattn/go-sqlite3"
)

func main() {
	sql.Register("msg", &sqlite3.SQLiteDriver{Extensions: []string{os.Args[1]}})
	db, _ := sql.Open("msg", "shop.db?_txlock=immediate")
	defer db.Close()
	db.SetMaxOpenConns(1)
	for _, item := range os.Args[2:] {
		if err := order(db, item); err != nil {
			fmt.Println(err)
		} else {
			fmt.Println("ok")
		}
	}
}
"""
RUST = """use rusqlite::{Connection, Result, TransactionBehavior::Immediate};

fn main() -> Result<()> {
    let mut db = Connection::open("shop.db")?;
    let mut arguments = std::env::args().skip(1);
    unsafe {
        db.load_extension_enable()?;
        db.load_extension(arguments.next().unwrap(), None::<&str>)?;
    }
    for item in arguments {
        println!("{}", order(&mut db, &item).map_or_else(|error| error.to_string(), |()| "ok".into()));
    }
    Ok(())
}
"""
C = """
int main(int count, char **arguments) {
  sqlite3 *db;
  sqlite3_open("shop.db", &db);
  sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_LOAD_EXTENSION, 1, NULL);
  check(db, count == 3 && sqlite3_load_extension(db, arguments[1], NULL, NULL) == SQLITE_OK);
  order(db, arguments[2]);
  puts("ok");
  return sqlite3_close(db);
}
"""


def recipe(containing: str) -> str:
    """Returns the guide's block of code with that text. A constant replaces its call, which needs a responder."""
    text = (SOURCE / "docs/languages/compiled.md").read_text("utf-8")
    [code] = [code for code in re.findall(r"^```\w+\n(.*?)^```", text, re.DOTALL | re.MULTILINE) if containing in code]
    return re.sub(r"msg_call\('price', (\S+), '20s'\)", r"length(\1)", code)


class Recipe(Case):
    target = MONGODB

    def setUp(self) -> None:
        super().setUp()
        self.target = re.sub(r"/p[0-9a-f]{32}", f"/p{uuid.uuid4().hex}", self.target)
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            db.executescript(TABLES)
        self.db = self.connect(isolation_level=None)
        self.db.execute("INSERT INTO msg_jobs(topic, id) VALUES ('other', ?)", [TAKEN])

    def check(self, *command: str | Path, **environment: str) -> None:
        """The command orders each of its arguments on one connection, and prints "ok" or the error."""
        self.check_output(self.run_program(*command, *ITEMS, **environment))

    def check_output(self, output: str) -> None:
        self.assertRegex(output, r"\A.*msg: EXISTS: .*\n.*(sold out|constraint).*\nok\n.*msg: EXISTS: .*\nok\n\Z")
        self.assertNotIn("cannot rollback", output)
        self.assertEqual(column(self.db, "SELECT msg_flush()"), [0])
        self.assertEqual(column(self.db, "SELECT item FROM orders"), ["tea", "tea"])
        sent = column(self.db, "SELECT topic FROM msg_messages WHERE id <> ?", TAKEN)
        self.assertEqual(len(sent), 2, sent)


class JavaScript(Recipe):
    def check_script(self, runtime: str, script: str) -> None:
        (self.folder / "package.json").write_text('{"type": "module"}')
        (self.folder / "main.mjs").write_text(script + JAVASCRIPT)
        self.check(runtime, "main.mjs")

    def check_driver(self, runtime: str, opening: str, transaction: str) -> None:
        work = """() => {
          enqueue(db, "ship", item);
          db.prepare("INSERT INTO orders(item) VALUES (?)").run(item);
        }"""
        place = f"const placeOrder = (item) => {transaction.replace('WORK', work)};"
        self.check_script(runtime, f'import {{ enqueue, load }} from "sqlite-msg";\n{opening}\nload(db);\n{place}')

    def test_better_sqlite3(self) -> None:
        opening = 'import Database from "better-sqlite3"; const db = new Database("shop.db");'
        self.check_driver("node", opening, "db.transaction(WORK).immediate()")

    def test_bun_sqlite(self) -> None:
        opening = 'import { Database } from "bun:sqlite"; const db = new Database("shop.db");'
        self.check_driver("bun", opening, "db.transaction(WORK).immediate()")

    def test_node_sqlite(self) -> None:
        opening = """import { DatabaseSync } from "node:sqlite";
        const db = new DatabaseSync("shop.db", { allowExtension: true });
        function transaction(work) {
          db.exec("BEGIN IMMEDIATE");
          try {
            work();
            db.exec("COMMIT");
          } finally {
            if (db.isTransaction) db.exec("ROLLBACK");
          }
        }"""
        self.check_driver("node", opening, "transaction(WORK)")

    def test_drizzle(self) -> None:
        (self.folder / "schema.mjs").write_text(test_orms.DRIZZLE_SCHEMA)
        self.check_script("node", test_orms.block("Drizzle"))

    def test_kysely(self) -> None:
        self.check_script("node", test_orms.block("Kysely"))

    def test_prisma(self) -> None:
        (self.folder / "schema.prisma").write_text(test_orms.PRISMA_SCHEMA)
        self.run_program("prisma", "generate")
        self.check_script("node", test_orms.block("Prisma"))


class Scripts(Recipe):
    def test_ruby(self) -> None:
        calls = "ARGV.each { |item| puts((place_order(db, item) && 'ok' rescue $!)) }"
        self.check("ruby", "-e", test_languages.guide("Ruby") + calls)

    def test_active_record(self) -> None:
        connect = "ActiveRecord::Base.establish_connection(adapter: 'sqlite3', database: 'shop.db', timeout: 5000)"
        calls = "ARGV.each { |item| puts((Order.place(item) && 'ok' rescue $!)) }"
        self.check("ruby", "-e", f"{test_languages.guide('ActiveRecord')}\n{connect}\n{calls}")

    def test_php(self) -> None:
        calls = """foreach (array_slice($argv, 1) as $item) {
            try { placeOrder($db, $item); echo "ok\\n"; } catch (Exception $error) { echo $error->getMessage(), "\\n"; }
        }"""
        self.check(*PHP, "-r", test_languages.guide("PHP") + calls)


class Compiled(Recipe):
    """These programs load the extension, which is much quicker than compiling it in."""

    def copy_project(self, language: str, *names: str) -> None:
        for name in names:
            (self.folder / name).write_text((SOURCE / "tests/packages/programs" / language / name).read_text())

    def test_go(self) -> None:
        self.copy_project("go", "go.mod", "go.sum")
        (self.folder / "main.go").write_text(GO + recipe("func order").replace("sqlitemsg.DB", "sql.DB"))
        self.check(build_go(self.folder, "."), EXTENSION)

    def test_rust(self) -> None:
        self.copy_project("rust", "Cargo.toml")
        (self.folder / "src").mkdir()
        (self.folder / "src/main.rs").write_text(RUST + recipe("fn order"))
        built = Path(os.environ["MSG_CACHE"]) / "drivers/cargo"
        self.run_program("cargo", "install", "--quiet", "--debug", "--path=.", "--root=.", f"--target-dir={built}")
        self.check(self.folder / "bin/orders", EXTENSION)

    def test_c(self) -> None:
        """The shop's `query` ends the process at any error, so each order has its own."""
        shop = (SOURCE / "examples/c/shop.c").read_text()
        helpers = shop[shop.index("static void check") : shop.index("static sqlite3 *open_shop")]
        includes = "".join(f"#include <{name}.h>\n" for name in ("sqlite3", "stdbool", "stdio", "stdlib"))
        order = f"static void order(sqlite3 *db, const char *item) {{\n{recipe('COMMIT')}}}"
        (self.folder / "main.c").write_text(includes + helpers + order + C)
        self.run_program("cc", "main.c", "-lsqlite3")
        self.check_output("".join(self.run_program("./a.out", EXTENSION, item, fails=item != "tea") for item in ITEMS))
