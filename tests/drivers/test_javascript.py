"""Runs the npm package with each driver, in bundles, and with objects that it must refuse."""

import os
from unittest import mock

import test_node
import test_scenarios
from installed import MONGODB, Case

PROGRAM = """
import { DatabaseSync } from "node:sqlite";
import { enqueue, load, Worker } from "sqlite-msg";
const db = new DatabaseSync("shop.db", { allowExtension: true });
load(db);
enqueue(db, "mail", 1);
new Worker(db, "mail", () => {}, { idleMs: 0 }).run().then((done) => console.log(`handled ${done}`));
"""


class BetterSqlite3(test_node.Local):
    slow_tests = "1"


class NodeSqlite(test_node.Local):
    slow_tests = "1"
    driver = "node:sqlite"


class BunSqlite(test_node.Local):
    slow_tests = "1"
    runner = ("bun", "test", "--timeout=300000")
    driver = "bun:sqlite"


class BetterSqlite3OnMongoDB(BetterSqlite3):
    target = MONGODB


class NodeSqliteOnMongoDB(NodeSqlite):
    target = MONGODB


class BunSqliteOnMongoDB(BunSqlite):
    target = MONGODB


class ScenariosLocal(test_scenarios.Scenarios):
    def test_node_sqlite(self):
        with mock.patch.dict(os.environ, MSG_DRIVER="node:sqlite"):
            self.check_javascript("node")

    def test_bun_sqlite(self):
        with mock.patch.dict(os.environ, MSG_DRIVER="bun:sqlite"):
            self.check_javascript("bun")


class ScenariosMongoDB(ScenariosLocal):
    target = MONGODB


class Refusals(Case):
    def test_node_sqlite_without_extensions(self):
        program = 'require("sqlite-msg").load(new (require("node:sqlite").DatabaseSync)(":memory:"))'
        self.assertIn("{ allowExtension: true }", self.run_program("node", "-e", program, fails=True))

    def test_libsql_and_an_orm(self):
        drizzle = 'require("drizzle-orm/sqlite-proxy").drizzle(async () => ({ rows: [] }))'
        for db in ('new (require("libsql"))(":memory:")', drizzle):
            with self.subTest(db):
                output = self.run_program("node", "-e", f'require("sqlite-msg").enqueue({db}, "mail", 1)', fails=True)
                self.assertRegex(output, r"TypeError: .*node:sqlite or bun:sqlite.*enqueueStatement\(\)")


class TagStore(Case):
    def test_an_iterator_that_a_handler_forgets_does_not_stop_the_worker(self):
        program = PROGRAM.replace("() => {}", "() => void sql.iterate`VALUES (1), (2)`.next()").replace(
            "enqueue(db,", 'const sql = db.createTagStore();\nenqueue(db, "mail", 2);\nenqueue(db,'
        )
        self.assertIn("handled 2", self.run_program("node", "--input-type=module", "-e", program))


class Bundles(Case):
    def bundle(self, name, *flags):
        (self.folder / "main.mjs").write_text(PROGRAM)
        self.run_program("esbuild", "main.mjs", "--bundle", "--platform=node", f"--outfile={name}", *flags)
        return name

    def test_the_error_names_the_setting_that_helps(self):
        for name, form in (("out.cjs", "--format=cjs"), ("out.mjs", "--format=esm")):
            with self.subTest(form):
                output = self.run_program("node", self.bundle(name, form), fails=True)
                self.assertRegex(output, r"Error: sqlite-msg cannot run from a bundle.*`external.*serverExternalPack")
                output = self.run_program("node", self.bundle(name, form, "--external:sqlite-msg"))
                self.assertIn("handled 1", output)
