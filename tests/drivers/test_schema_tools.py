"""The Alembic plugin and the settings of docs/operations/backup.md keep schema tools away from the queue."""

import json
import re
import shutil
import sys
import tomllib

import sqlite_msg
from installed import MONGODB, SOURCE, Case, column

PAGE = (SOURCE / "docs/operations/backup.md").read_text("utf-8")

ALEMBIC = """
import sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext

with sqlalchemy.create_engine("sqlite:///shop.db").connect() as connection:
    for options in ({}, {"include_name": include_name}):
        options["autogenerate_plugins"] = ["alembic.autogenerate.*", "~alembic.autogenerate.sqlite_msg"]
        print(bool(compare_metadata(MigrationContext.configure(connection, opts=options), sqlalchemy.MetaData())))
"""
ALEMBIC_ENV = """
import sqlalchemy as sa
from alembic import context

models = sa.MetaData()
sa.Table("msg_store_orders", models, sa.Column("id", sa.Integer, primary_key=True, index=True))
with sa.create_engine("sqlite:///shop.db").connect() as connection:
    connection.exec_driver_sql("ATTACH 'other.db' AS other")
    connection.commit()
    context.configure(connection, target_metadata=models, include_schemas=True, render_as_batch=True)
    with context.begin_transaction():
        context.run_migrations()
"""
ALEMBIC_IMPORT = """
import sys
import alembic
from sqlite_msg_alembic import plugin

print("sqlite_msg" in sys.modules, list(plugin) == [plugin])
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
    return re.search(rf"^For {tool}\b.*?^```\w+\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)[1]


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

    def test_alembic_without_the_plugin_finds_nothing_to_change(self):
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
        names = self.fill()
        db = self.connect()
        sqlite_msg.load(db, MONGODB, offline=True)
        names += json.loads(column(db, "SELECT msg_create_tables()")[0])
        self.assertCountEqual(json.loads(output.splitlines()[-1]), set(names))

    def test_rails_leaves_the_tables_out(self):
        self.load_rails_schema(setting("Rails"))
        self.assertNotIn("msg_store", (self.folder / "schema.rb").read_text())

    def test_a_store_from_a_rails_schema_is_rebuilt(self):
        self.load_rails_schema("")
        self.fill()
        self.check_job()


class AlembicPlugin(Case):
    def setUp(self):
        """Installs the plugin as pip would, because the tests run on a copy of the package without its metadata."""
        super().setUp()
        site = self.folder / "site"
        shutil.copytree(SOURCE / "bindings/python/sqlite_msg_alembic", site / "sqlite_msg_alembic")
        project = tomllib.loads((SOURCE / "pyproject.toml").read_text("utf-8"))["project"]
        [(name, value)] = project["entry-points"]["alembic.plugins"].items()
        metadata = site / f"sqlite_msg-{project['version']}.dist-info"
        metadata.mkdir()
        (metadata / "entry_points.txt").write_text(f"[alembic.plugins]\n{name} = {value}\n")

    def python(self, *arguments):
        return self.run_program(sys.executable, "-W", "error::DeprecationWarning", *arguments, PYTHONPATH="site")

    def alembic(self, *arguments):
        return self.python("-m", "alembic", *arguments)

    def test_a_migration_changes_only_the_tables_of_the_application(self):
        with self.connect() as db:
            db.execute("SELECT msg_create_tables()")
            sqlite_msg.enqueue(db, "mail", "welcome")
            db.execute("CREATE TABLE msg_storefront(id INTEGER PRIMARY KEY)")
        db.execute("VACUUM INTO ?", [str(self.folder / "other.db")])
        self.alembic("init", "migrations")
        (self.folder / "migrations/env.py").write_text(ALEMBIC_ENV)

        self.alembic("revision", "--autogenerate")
        [script] = (self.folder / "migrations/versions").glob("*.py")
        for direction in script.read_text().split("def downgrade"):
            self.assertEqual(set(re.findall(r"\bmsg_store\w*", direction)), {"msg_store_orders", "msg_storefront"})

        self.alembic("upgrade", "head")
        self.assertIn("No new upgrade operations detected", self.alembic("check"))
        self.alembic("downgrade", "base")
        self.assertEqual(column(db, "SELECT value FROM msg_claim('mail')"), ["welcome"])

    def test_the_entry_point_is_iterable_for_older_versions_and_does_not_import_the_package(self):
        self.assertEqual(self.python("-c", ALEMBIC_IMPORT), "False True\n")


class AlembicPluginOnMongoDB(AlembicPlugin):
    target = MONGODB
