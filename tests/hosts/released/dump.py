"""Saves and restores the store of a test as text, without the help of any msg.so."""

import json
from contextlib import closing
from itertools import groupby
from pathlib import Path
from urllib.parse import urlsplit

import support

STORE = (support.LAYOUT or "standard") if support.MONGODB else "local"
DUMP = f"{STORE}.jsonl" if support.MONGODB else "local.sql"
ROWS = f"{STORE}.rows.jsonl"
TABLES = f"{STORE}.tables.jsonl"
STATUSES = f"{STORE}.statuses.jsonl"
OUTBOXES = f"{STORE}.outboxes.jsonl"
EXPORT = f"{STORE}.export.jsonl"
PLACEHOLDER = "example:27017/shop"  # Stands for the hosts and the database in a recorded outbox.


def folder(release):
    return Path(__file__).parent / release


def to_lines(items):
    return "".join(json.dumps(item, ensure_ascii=False) + "\n" for item in items)


def read(release, name):
    return (folder(release) / name).read_text(encoding="utf-8")


def read_lines(release, name):
    return [json.loads(line) for line in read(release, name).splitlines()]


def save(case):
    """SQL for a local file. For MongoDB, the commands that recreate each index and document."""
    if not support.MONGODB:
        return "".join(statement + "\n" for statement in case.plain().iterdump())
    commands = []
    database = support.database_of(case.path)
    with support.mongod.Admin(support.mongod.shared_uri()) as admin:
        for name in admin.collections(database):
            indexes = admin.run(database, {"listIndexes": name})["cursor"]["firstBatch"]
            commands.append({"createIndexes": name, "indexes": indexes})
            for document in admin.find(database, name, exact=True):
                commands.append({"insert": name, "documents": [document]})
    return to_lines(commands)


def restore(case, release):
    if not support.MONGODB:
        case.plain().executescript(read(release, DUMP))
        return
    with support.mongod.Admin(support.mongod.shared_uri()) as admin:
        for name, commands in groupby(read_lines(release, DUMP), lambda command: command.get("insert")):
            if name:  # One command inserts all documents of a collection.
                commands = [{"insert": name, "documents": [each for part in commands for each in part["documents"]]}]
            for command in commands:
                reply = admin.run(support.database_of(case.path), command)
                case.assertNotIn("writeErrors", reply)


def address(case):
    """The hosts and the database of a test, as the outbox names them."""
    hosts = urlsplit(support.mongod.shared_uri()).netloc.rpartition("@")[2].split(",")
    return f"{','.join(sorted(hosts))}/{support.database_of(case.path)}"


def save_outbox(case, path):
    """SQL for a host file that has an outbox."""
    with closing(support.connect(path, load=False)) as file:
        return "\n".join(file.iterdump()).replace(address(case), PLACEHOLDER)


def restore_outbox(case, path, sql):
    with closing(support.connect(path, load=False)) as file:
        file.executescript(sql.replace(PLACEHOLDER, address(case)))


def literals(db, columns, source):
    """The rows of a FROM clause as SQL literals by column."""
    quoted = ", ".join(f'quote("{name}")' for name in columns)
    return [dict(zip(columns, row, strict=True)) for row in db.rows(f"SELECT {quoted} FROM {source}")]


def messages(db, columns):
    """The messages, without those that a sweep may change at any time."""
    return literals(db, columns, "msg_messages WHERE topic <> 'swept' ORDER BY id")


def table(db, name, columns):
    """The rows of a table. msg_flow also lists the topics without a policy, which a sweep may change."""
    where = "WHERE policy NOTNULL" if name == "msg_flow" else ""
    order = ", ".join(str(i + 1) for i in range(len(columns)))
    return literals(db, columns, f"{name} {where} ORDER BY {order}")


def statuses(db):
    """The status of each job that has a run."""
    return [json.loads(row[0]) for row in db.rows("SELECT msg_status(id) FROM msg_runs GROUP BY id ORDER BY id")]
