"""The settings of docs/operations/checklist.md keep real schema tools away from the queue's tables."""

import json
import re
import sys

import sqlite_msg
from installed import SOURCE, Case, column

PAGE = (SOURCE / "docs/operations/checklist.md").read_text("utf-8")

ALEMBIC = """
import sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

with sqlalchemy.create_engine("sqlite:///shop.db").connect() as connection:
    for options in ({}, {"include_name": include_name}):
        print(bool(compare_metadata(MigrationContext.configure(connection, opts=options), sqlalchemy.MetaData())))
"""
DRIZZLE_SCHEMA = """
import { integer, sqliteTable } from "drizzle-orm/sqlite-core";
export const orders = sqliteTable("orders", { id: integer("id").primaryKey() });
"""
PRISMA = """
const { loadConfigFromFile } = await import("@prisma/config");
const { config, error } = await loadConfigFromFile({});
console.log(JSON.stringify(error ?? config.tables.external));
"""
RAILS = """
ActiveRecord::Migration.verbose = false
ActiveRecord::Base.establish_connection(adapter: "sqlite3", database: "development.db")
File.open("schema.rb", "w") { |file| ActiveRecord::SchemaDumper.dump(ActiveRecord::Base.connection, file) }
ActiveRecord::Base.establish_connection(adapter: "sqlite3", database: "shop.db")
load "./schema.rb"
"""


def setting(tool):
    return re.search(rf"^For {tool}, .*?^```\w+\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)[1]


class SchemaTools(Case):
    def fill(self):
        with self.connect() as db:
            names = json.loads(column(db, "SELECT msg_create_tables()")[0])
            sqlite_msg.enqueue(db, "mail", "welcome")
        db.close()
        return names

    def check_job(self):
        db = self.connect()
        self.assertEqual(column(db, "SELECT value FROM msg_claim('mail')"), ["welcome"])
        self.assertEqual(column(db, "SELECT value FROM msg_doctor WHERE item = 'damaged table'"), [])
        return db

    def load_rails_schema(self, initializer):
        self.fill()
        (self.folder / "shop.db").rename(self.folder / "development.db")
        self.run_program("ruby", "-ractive_record", "-e", initializer + RAILS)

    def test_alembic_finds_nothing_to_change(self):
        self.fill()
        self.assertEqual(self.run_program(sys.executable, "-c", setting("Alembic") + ALEMBIC), "True\nFalse\n")

    def test_jobs_survive_a_forced_push_of_drizzle(self):
        self.fill()
        (self.folder / "schema.ts").write_text(DRIZZLE_SCHEMA)
        (self.folder / "drizzle.config.ts").write_text(
            'export default { dialect: "sqlite", schema: "./schema.ts", dbCredentials: { url: "file:shop.db" },'
            + setting("Drizzle")
            + "};"
        )
        self.run_program("drizzle-kit", "push", "--force")
        self.assertEqual(column(self.check_job(), "SELECT count(*) FROM orders"), [0])

    def test_prisma_loads_the_list_of_all_tables(self):
        (self.folder / "prisma.config.ts").write_text("export default {" + setting("Prisma") + "};")
        output = self.run_program("node", "--input-type=module", "-e", PRISMA)
        self.assertCountEqual(json.loads(output.splitlines()[-1]), self.fill())

    def test_rails_leaves_the_tables_out(self):
        self.load_rails_schema(setting("Rails"))
        self.assertNotIn("msg_store", (self.folder / "schema.rb").read_text())

    def test_a_store_from_a_rails_schema_is_rebuilt(self):
        self.load_rails_schema("")
        self.fill()
        self.check_job()
