"""Saves and restores the store of a test as text, without the help of any msg.so."""

import json
from pathlib import Path

import support

DATA = Path(__file__).parent / "0.1.0"
STORE = (support.LAYOUT or "standard") if support.MONGODB else "local"
DUMP = DATA / (f"{STORE}.jsonl" if support.MONGODB else "local.sql")
ROWS = DATA / f"{STORE}.rows.jsonl"
SURFACE = DATA / "surface.jsonl"


def to_lines(items):
    return "".join(json.dumps(item, ensure_ascii=False) + "\n" for item in items)


def read_lines(path):
    return [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines()]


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


def restore(case):
    if not support.MONGODB:
        case.plain().executescript(DUMP.read_text(encoding="utf-8"))
        return
    with support.mongod.Admin(support.mongod.shared_uri()) as admin:
        for command in read_lines(DUMP):
            reply = admin.run(support.database_of(case.path), command)
            case.assertNotIn("writeErrors", reply)


def messages(db, columns):
    """The messages as SQL literals by column, without those that a sweep may change at any time."""
    literals = ", ".join(f'quote("{name}")' for name in columns)
    rows = db.rows(f"SELECT {literals} FROM msg_messages WHERE topic <> 'swept' ORDER BY id")
    return [dict(zip(columns, row, strict=True)) for row in rows]


def surface(db):
    """Facts about the SQL interface. A later version may add facts, but must keep each of these."""
    facts = [
        ["function", *row]
        for row in db.rows("SELECT name, narg, flags FROM pragma_function_list WHERE name GLOB 'msg*' ORDER BY 1, 2")
    ]
    modules = db.rows("SELECT name FROM pragma_module_list WHERE name GLOB 'msg*' ORDER BY name")
    db.rows("CREATE VIRTUAL TABLE temp.typed USING msg_queue(topic='t', item TEXT, n INTEGER)")
    for (module,) in modules:
        if module in ("msg_outbox", "msg_owner"):  # These are internal and have no rows.
            continue
        table = "typed" if module == "msg_queue" else module
        columns = db.rows("SELECT trim(name || ' ' || type), hidden FROM pragma_table_xinfo(?)", table)
        facts.append(["visible columns", module, [name for name, hidden in columns if not hidden]])
        # Hidden columns are also the positional arguments of a table-valued function.
        arguments = [name for name, hidden in columns if hidden]
        facts += [["hidden column", module, i, name] for i, name in enumerate(arguments)]
    settings = db.rows('SELECT name, "default", unit, runtime FROM msg_settings ORDER BY name')
    return facts + [["setting", *row] for row in settings]
