"""Listeners and calls in one asyncio process, beside nats-server and nats-py.

NATS stores nothing, so it is a ceiling for calls and not an equal. Our files are in WAL mode with SQLite's
other defaults. Every measurement has new processes and an empty queue.
"""

import asyncio
import multiprocessing
import os
import re
import sqlite3
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from itertools import chain
from statistics import median, quantiles

import nats
import sqlite_msg
from children import processes
from figures import FOLDER, VARIANTS, report
from task_queues import megabytes, new_database

ROUNDS = 3
WINDOW_S = 2
WAIT_S = 60
IN_FLIGHT = 100
LONE_CALLS = 700  # A round has at least this many, so that over 20 calls of all rounds lie beyond the 99th percentile.
BROADCASTS = 10  # The publisher sends this many together, and then waits until every listener has them.
VALUE = b"x" * 256


class Ours:
    def __init__(self, on_mongodb):
        self.path = os.path.join(tempfile.mkdtemp(dir=FOLDER), "bus.db")
        self.target = new_database() if on_mongodb else "local"
        with closing(sqlite3.connect(self.path)) as db:
            db.execute("PRAGMA journal_mode = wal")

    async def connect(self):
        self.db = sqlite3.connect(self.path, timeout=WAIT_S)
        sqlite_msg.load(self.db, self.target)

    async def listen(self):
        return await sqlite_msg.listen(self.db, "order.*")

    async def publish(self, values):
        with self.db:
            for value in values:
                sqlite_msg.send(self.db, "order.placed", value)

    async def call(self, value):
        return (await sqlite_msg.call_async(self.db, "echo", value, WAIT_S * 1000)).value

    async def serve(self, ready):
        await self.connect()
        ready()
        sqlite_msg.serve(self.db, "echo", "SELECT :value", idle_ms=WAIT_S * 1000)


class OursInSql(Ours):
    async def call(self, value):
        """This blocks the event loop, so it suits only a lone caller."""
        [(answer,)] = self.db.execute("SELECT msg_call('echo', ?, ?)", [value, WAIT_S * 1000]).fetchall()
        return answer


class OursWithResponder(Ours):
    async def serve(self, ready):
        tasks = sqlite_msg.Tasks(self.path, self.target)

        @tasks.responder("echo")
        async def echo(request):
            return request.value

        async with tasks.worker(concurrency=IN_FLIGHT):
            ready()
            await asyncio.Event().wait()


class Nats:
    def __init__(self, url):
        self.url = url

    async def connect(self):
        self.client = await nats.connect(self.url)

    async def listen(self):
        return (await self.client.subscribe("order.*")).messages

    async def publish(self, values):
        for value in values:
            await self.client.publish("order.placed", value)

    async def call(self, value):
        return (await self.client.request("echo", value, WAIT_S)).data

    async def serve(self, ready):
        await self.connect()
        requests = await self.client.subscribe("echo", queue="echo")
        await self.client.flush()
        await self.client.flush()  # The ping of the first flush can overtake the subscription.
        ready()
        async for request in requests.messages:
            await request.respond(request.data)


@contextmanager
def nats_server():
    """Runs a server on a free port, and yields its URL."""
    command = ["nats-server", "--addr", "127.0.0.1", "--port", "-1"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as server:
        try:
            found = filter(None, (re.search(r"client connections on (\S+)", line) for line in server.stderr))
            yield f"nats://{next(found)[1]}"
        finally:
            server.kill()


def usage():
    return len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd")), megabytes(os.getpid())


async def start_readers(bus, count, on_message):
    async def read(listener):
        async for _ in listener:
            on_message()

    return [asyncio.create_task(read(await bus.listen())) for _ in range(count)]


async def listener_costs(bus):
    """Returns the threads, descriptors and megabytes that 1,000 waiting listeners add."""
    await asyncio.sleep(1)  # A new connection to MongoDB starts threads of its own in the background.
    before = usage()
    _readers = await start_readers(bus, 1000, lambda: None)
    await asyncio.sleep(0.5)
    return [now - then for now, then in zip(usage(), before, strict=True)]


async def delivery_rate(bus):
    listeners, delivered, all_arrived = 200, 0, asyncio.Event()

    def count():
        nonlocal delivered
        delivered += 1
        if delivered % (listeners * BROADCASTS) == 0:
            all_arrived.set()

    _readers = await start_readers(bus, listeners, count)
    start = time.perf_counter()
    while (seconds := time.perf_counter() - start) < WINDOW_S:
        all_arrived.clear()
        await bus.publish([VALUE] * BROADCASTS)
        await asyncio.wait_for(all_arrived.wait(), WAIT_S)
    return delivered / seconds


async def keep_calling(bus, at_least=0):
    times, end = [], time.perf_counter() + WINDOW_S
    while (start := time.perf_counter()) < end or len(times) < at_least:
        value = uuid.uuid4().bytes + VALUE[16:]
        if await bus.call(value) != value:
            raise AssertionError("A call got the answer to another one.")
        times.append(time.perf_counter() - start)
    return times


async def lone_calls_ms(bus):
    await bus.call(VALUE)  # The first call opens a connection.
    return [seconds * 1000 for seconds in await keep_calling(bus, LONE_CALLS)]


async def call_rate(bus):
    await bus.call(VALUE)
    start = time.perf_counter()
    callers = await asyncio.gather(*(keep_calling(bus) for _ in range(IN_FLIGHT)))
    return sum(map(len, callers)) / (time.perf_counter() - start)


def run_connected(measure, bus):
    async def main():
        await bus.connect()
        return await measure(bus)

    return asyncio.run(main())


def in_new_process(measure, bus):
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        return pool.submit(run_connected, measure, bus).result()


def with_responder(measure, bus):
    with processes(1, lambda ready: asyncio.run(bus.serve(ready))):
        return in_new_process(measure, bus)


def in_turn(measure, *products):
    """Lets the products take turns, and returns the median of each."""
    rounds = [[measure(product()) for product in products] for _ in range(ROUNDS)]
    return [median(turns) for turns in zip(*rounds, strict=True)]


def lone_calls_in_turn(*products: Callable[[], Ours | Nats]) -> list[list[float]]:
    """Lets the products take turns, and returns the milliseconds of all calls of each."""
    rounds = [[with_responder(lone_calls_ms, product()) for product in products] for _ in range(ROUNDS)]
    return [list(chain(*turns)) for turns in zip(*rounds, strict=True)]


def bench_bus(on_mongodb=False):
    ours = partial(Ours, on_mongodb)
    in_sql, responder = partial(OursInSql, on_mongodb), partial(OursWithResponder, on_mongodb)
    together = partial(with_responder, call_rate)
    with nats_server() as url:
        peer = partial(Nats, url)
        report("Deliveries to 200 listeners : NATS", *in_turn(partial(in_new_process, delivery_rate), ours, peer), "/s")
        calls = lone_calls_in_turn(in_sql, peer)
        report("One msg_call, median : NATS", *map(median, calls), "ms")
        report("One msg_call, 99th percentile : NATS", *(quantiles(times, n=100)[98] for times in calls), "ms")
        report("call_async, 100 in flight : NATS", *in_turn(together, ours, peer), "/s")
        if not VARIANTS:
            return
        report("The same to an async responder : NATS", *in_turn(together, responder, peer), "/s")
        serve_ms, responder_ms, nats_ms = map(median, lone_calls_in_turn(ours, responder, peer))
        report("One call_async to msg_serve : NATS", serve_ms, nats_ms, "ms")
        report("One call_async to an async responder : NATS", responder_ms, nats_ms, "ms")
        costs = [in_new_process(listener_costs, product()) for product in (ours, peer)]
    threads, descriptors, memory = zip(*costs, strict=True)
    report("Threads that 1,000 listeners add : NATS", *threads, "")
    report("Descriptors that they add : NATS", *descriptors, "")
    report("Memory that they add : NATS", *memory, "MB")


def bench_mongo_bus():
    bench_bus(on_mongodb=True)
