"""The MongoDB databases of test cases. Emptying one costs far less than creating its indexes again."""

import atexit
import contextlib
import os
import secrets
import threading

from mongod_cluster import Admin, CommandError

# These collections stay, with the indexes that any first call creates. All others are dropped.
KEPT = {"msg", "msg_lck", "msg_keys", "msg_participants", "sq.records.msg"}
ON_DEMAND_INDEXES = {"sq_group", "sq_direct", "sq_answer", "sq_member", "sq_waiting"}

emptied = {}  # The database that the next case may use, by the URI of its server.


def new_name():
    return "hosts_" + secrets.token_hex(4)


def take(uri):
    """Returns the name of a database without documents, apart from the identity of its queue."""
    return emptied.pop(uri, None) or new_name()


def recycle(admin, uri, name):
    """Empties a database for the next case, unless something could still write to it."""
    collections = admin.collections(name)
    # A node that has not withdrawn was killed or is still open.
    if "system.profile" in collections or admin.find(name, "msg_participants", limit=1):
        return drop(admin, uri, name)
    # The queue's identity stays, because the connection pools of this process remember it.
    usual = os.environ.get("MSG_TEST_LAYOUT") or "standard"
    if admin.find(name, "msg_keys", {"_id": "queue", "$or": [{"layout": {"$ne": usual}}, {"next": {"$ne": None}}]}):
        return drop(admin, uri, name)
    for collection in collections:
        if collection in KEPT:
            admin.delete(name, collection, {"_id": {"$ne": "queue"}})
        else:
            admin.run(name, {"drop": collection})
    if "msg" in collections:
        indexes = admin.run(name, {"listIndexes": "msg"})["cursor"]["firstBatch"]
        for index in ON_DEMAND_INDEXES.intersection(index["name"] for index in indexes):
            admin.run(name, {"dropIndexes": "msg", "index": index})
    emptied[uri] = name


def drop(admin, uri, name):
    timer = threading.Timer(2, end_orphaned_transactions, [uri])
    timer.start()
    try:
        admin.run(name, {"dropDatabase": 1})
    finally:
        timer.cancel()
        timer.join()


def drop_last_at_exit(uri):
    """Call this for a server that outlives the process."""

    def drop_last():
        if uri in emptied:
            with Admin(uri) as admin:
                drop(admin, uri, emptied.pop(uri))

    atexit.register(drop_last)


def end_orphaned_transactions(uri):
    """A worker that was killed in a transaction would hold up a drop for a minute."""
    pipeline = [
        {"$currentOp": {"idleConnections": True, "localOps": True}},
        {"$match": {"appName": {"$regex": "sqlite-msg$"}}},
    ]
    with Admin(uri) as admin, contextlib.suppress(CommandError):
        reply = admin.run("admin", {"aggregate": 1, "cursor": {"batchSize": 10000}, "pipeline": pipeline})
        ops = reply["cursor"]["firstBatch"]
        connected = {op.get("connectionId") for op in ops if op["type"] != "idleSession"}
        for op in ops:
            if op["type"] == "idleSession" and op.get("connectionId") not in connected:
                admin.run("admin", {"killSessions": [{"id": op["lsid"]["id"]}]})
