"""Worker processes and callers on MongoDB, each process with its own file.

Commands are counted on the server, so they include the repetitions inside a call and all background work.
"""

import multiprocessing
import os
import sqlite3
import tempfile
import threading
import time
from collections import namedtuple
from contextlib import ExitStack
from functools import partial
from statistics import median, quantiles

import pymongo
import sqlite_msg
from children import processes
from figures import FOLDER, VARIANTS, report
from task_queues import new_database

COUNTS = 1, 4, 16, 32
JOB_S = 0.02
WINDOW_S = 6
LEASE_MS = 10000
WARM_UP_S = 13  # A finished job stays for its lease, so by then the workers also remove jobs.
SHORT_WARM_UP_S = 4
ARRIVALS_PER_S = 20
WAIT_MS = 600000
# This leaves out getMore, which the members of the replica set also use among themselves.
COMMANDS = "find aggregate distinct count insert update delete findAndModify commitTransaction abortTransaction".split()

Result = namedtuple("Result", "rate commands median_ms p99_ms")


def connect(uri):
    path = os.path.join(tempfile.mkdtemp(dir=FOLDER), "scale.db")
    db = sqlite3.connect(path, isolation_level=None, timeout=60)
    db.executescript("PRAGMA journal_mode = wal; PRAGMA synchronous = NORMAL")
    sqlite_msg.load(db, uri)
    return db


def count_commands(client):
    totals = client.admin.command("serverStatus")["metrics"]["commands"]
    return sum(totals[name]["total"] for name in COMMANDS)


def run_alone(function, *args):
    """Runs the function in a process of its own, because this one forks and must not open a queue."""
    process = multiprocessing.Process(target=function, args=args)
    process.start()
    process.join()
    if process.exitcode:
        raise RuntimeError("The queue could not be prepared.")


def record(uri, groups, warm_up_s):
    """Runs groups of (count, role), and returns their notes and the number of commands.

    A role(uri, ready, note) calls note(number) for each piece of work.
    The database stays, because dropping it would wait a minute for the transaction of a killed process.
    """
    with tempfile.TemporaryFile("a+b", buffering=0, dir=FOLDER) as log:

        def note(number):
            log.write(b"%f\n" % number)

        with ExitStack() as stack:
            for count, role in groups:
                stack.enter_context(processes(count, partial(role, uri, note=note)))
            client = stack.enter_context(pymongo.MongoClient(uri))
            time.sleep(warm_up_s)
            begin, commands = os.fstat(log.fileno()).st_size, count_commands(client)
            time.sleep(WINDOW_S)
            end, commands = os.fstat(log.fileno()).st_size, count_commands(client) - commands
        return [float(line) for line in os.pread(log.fileno(), end - begin, begin).split()], commands


def measure(uri, groups, warm_up_s):
    """The roles note the seconds that each piece of work took."""
    notes, commands = record(uri, groups, warm_up_s)
    times = [seconds * 1000 for seconds in notes]
    return Result(len(times) / WINDOW_S, commands / len(times), median(times), quantiles(times, n=100)[-1])


# ---- a backlog ----


def fill(uri, count=6000, topic="'t'", group="NULL"):
    db = connect(uri)
    if group != "NULL":
        db.execute("INSERT INTO msg_policies(topic, fair_groups) VALUES ('t', 1)")
    for start in range(0, count, 1000):
        db.execute(
            f"""WITH RECURSIVE s(i) AS (SELECT ?1 UNION ALL SELECT i + 1 FROM s WHERE i < ?1 + 999)
                INSERT INTO msg_jobs(topic, value, "group") SELECT {topic}, i, {group} FROM s""",
            [start],
        )
    db.execute("SELECT msg_flush('5m')").fetchall()


def fill_bare(uri):
    jobs = pymongo.MongoClient(uri, w="majority").get_database().msg
    jobs.create_index(["owner", "_id"])
    jobs.insert_many({"owner": 0, "value": number} for number in range(5000))


def claim_in_sql(uri, ready, note, pattern="t", batch=1):
    db = connect(uri)
    ready()
    while True:
        start = time.monotonic()
        claim = "SELECT count(*), json_group_array(id) FROM msg_claim(?, ?, ?)"
        [(count, ids)] = db.execute(claim, [pattern, batch, LEASE_MS]).fetchall()
        seconds = time.monotonic() - start
        if not count:
            raise RuntimeError("The backlog has run out.")
        time.sleep(JOB_S)
        db.execute("SELECT msg_ack(?)", [ids]).fetchall()
        for _ in range(count):
            note(seconds)


def claim_bare(uri, ready, note):
    jobs = pymongo.MongoClient(uri, w="majority").get_database().msg
    ready()
    while True:
        start = time.monotonic()
        job = jobs.find_one_and_update({"owner": 0}, {"$set": {"owner": os.getpid()}}, sort=["_id"])
        seconds = time.monotonic() - start
        time.sleep(JOB_S)
        jobs.delete_one({"_id": job["_id"], "owner": os.getpid()})
        note(seconds)


def claim_in_worker(uri, ready, note):
    def handle(_job):
        time.sleep(JOB_S)
        note(JOB_S)

    worker = sqlite_msg.Worker(connect(uri), "t", handle, lease_ms=LEASE_MS)
    ready()
    worker.run()


def drain(count, role=claim_in_sql, prepare=fill, warm_up_s=WARM_UP_S):
    uri = new_database()
    run_alone(prepare, uri)
    return measure(uri, [(count, role)], warm_up_s)


# ---- workers that wait ----


def wait_for_jobs(uri, ready, note):
    db = connect(uri)
    db.execute("SELECT msg_claim('t', 1, 1000, 1)").fetchall()
    ready()
    while True:
        [(job, sent)] = db.execute("SELECT id, value FROM msg_claim('t', 1, ?, ?)", [LEASE_MS, WAIT_MS]).fetchall()
        note(time.monotonic() - sent)
        db.execute("SELECT msg_ack(?)", [job]).fetchall()


def send_steadily(uri, ready, **_):
    db = connect(uri)
    ready()
    due = time.monotonic()
    while True:
        db.execute("SELECT msg_enqueue('t', ?)", [time.monotonic()]).fetchall()
        due += 1 / ARRIVALS_PER_S
        time.sleep(max(0, due - time.monotonic()))


def wait(count):
    return measure(new_database(), [(count, wait_for_jobs), (1, send_steadily)], WARM_UP_S)


def note_values(uri, ready, note):
    db = connect(uri)
    ready()
    while True:
        [(job, value)] = db.execute("SELECT id, value FROM msg_claim('t', 1, ?)", [LEASE_MS]).fetchall()
        note(value)
        time.sleep(JOB_S)
        db.execute("SELECT msg_ack(?)", [job]).fetchall()


def most_overtaken(count):
    """Returns the largest number of later jobs that started before one job."""
    uri = new_database()
    run_alone(partial(fill, count=4000), uri)
    values, _ = record(uri, [(count, note_values)], SHORT_WARM_UP_S)
    return max(sum(other > value for other in values[:place]) for place, value in enumerate(values))


def bench_mongo_scale():
    for count in COUNTS if VARIANTS else (4, 32):
        ours, bare = drain(count), drain(count, claim_bare, fill_bare, SHORT_WARM_UP_S)
        report(f"Jobs, {count} processes : pymongo", ours.rate, bare.rate, "/s")
        report(f"Commands for a job, {count} processes : pymongo", ours.commands, bare.commands, "")
        if VARIANTS:
            report("  a claim's p99 : pymongo", ours.p99_ms, bare.p99_ms, "ms")
    if not VARIANTS:
        return
    report("later jobs that start before a job, at most, 32 processes", most_overtaken(32), 0, "")
    results = {count: wait(count) for count in COUNTS}
    for count, ours in results.items():
        report(f"a job's start, {count} waiting processes : one", ours.median_ms, results[1].median_ms, "ms")
        report("  its p99 : one", ours.p99_ms, results[1].p99_ms, "ms")
        report("  commands for a job : one", ours.commands, results[1].commands, "")


def compare_many_with_few(name, most=32, **how):
    few, many = (drain(count, **how) for count in (4, most))
    report(f"{name}, {most} processes : 4", many.rate, few.rate, "/s")
    report("  commands for a job", many.commands, few.commands, "")


def bench_mongo_scale_kinds():
    compare_many_with_few("jobs of Python's Worker", role=claim_in_worker)
    compare_many_with_few("batches of 20", role=partial(claim_in_sql, batch=20), prepare=partial(fill, count=40000))
    compare_many_with_few("200 fair groups", prepare=partial(fill, count=4000, group="'g' || (i % 200)"))
    compare_many_with_few(
        "a pattern of 10 topics",
        role=partial(claim_in_sql, pattern="t.*"),
        prepare=partial(fill, count=4000, topic="'t.' || (i % 10)"),
    )


def bench_sharded_scale():
    def prepare(uri):
        with pymongo.MongoClient(uri) as client:
            database = client.get_database().name
            client.admin.command("enableSharding", database, primaryShard="left")
            client.admin.command("shardCollection", f"{database}.msg", key={"topic": 1})
            client.admin.command("split", f"{database}.msg", middle={"topic": "t.5"})
            client.admin.command("moveChunk", f"{database}.msg", find={"topic": "t.9"}, to="right")
        fill(uri, 3000, topic="'t.' || (i % 10)")

    # On two cores, the logins of 32 processes overload this cluster.
    compare_many_with_few("10 topics on two shards", 16, role=partial(claim_in_sql, pattern="t.*"), prepare=prepare)


# ---- callers ----


def serve(uri, ready, options, **_):
    db = connect(uri)
    db.execute("SELECT msg_listen('echo')").fetchall()
    ready()
    sqlite_msg.serve(db, "echo", "SELECT :value", idle_ms=WAIT_MS, **options)


def keep_calling(uri, ready, note, function, callers):
    def call():
        db = connect(uri)
        connected.wait()
        while True:
            value, start = os.urandom(256), time.monotonic()
            if db.execute(f"SELECT {function}('echo', ?, '30s')", [value]).fetchall() != [(value,)]:
                raise AssertionError("A caller did not get its answer.")
            note(time.monotonic() - start)

    def end_process(failure):
        threading.__excepthook__(failure)
        os._exit(1)

    threading.excepthook = end_process
    connected = threading.Barrier(callers, ready)
    threads = [threading.Thread(target=call) for _ in range(callers)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def bench_mongo_serve():
    for function in "msg_call", "msg_request":
        for callers in 1, 64:
            role = partial(keep_calling, function=function, callers=callers)
            plain, single = (
                measure(new_database(), [(1, partial(serve, options=options)), (1, role)], SHORT_WARM_UP_S)
                for options in ({}, {"batch": 1})
            )
            report(f"{function} by {callers}, default : batch 1", plain.rate, single.rate, "/s")
            report("  its p99", plain.p99_ms, single.p99_ms, "ms")
            report("  commands for an answer", plain.commands, single.commands, "")
