"""Queues on a cluster of two shards. All tests share it, and nodes have only the role readWrite."""

# test-labels: slow
import contextlib
import functools
import json
import os
import sqlite3
import subprocess
import tempfile
import threading
import time
import unittest

from between import Between
from endings import check_endings, keep_history
from harness import STATUS_TOPIC, Background, clock, java_message, main, mongod, oid, support, until
from idle import idle_rates
from mongos import SHARDS, ShardedCluster

SPLIT = "t."  # The topics before it start on the left shard, and the others on the right one.
LEFT, RIGHT = "alpha", "zulu"
DATABASES = ("by_topic", "by_id", "other", "contract")
cluster = ShardedCluster()


def setUpModule():
    unittest.enterModuleContext(cluster)
    cluster.add_user("app", [{"role": "readWrite", "db": name} for name in DATABASES])
    for name in DATABASES:
        administer(enableSharding=name, primaryShard="left")


def administer(**command):
    return cluster.admin.run("admin", command)


def shard(database, key, collection="msg"):
    """Follows docs/mongodb/setup.md."""
    index = {"key": key, "name": "_".join(f"{field}_{kind}" for field, kind in key.items())}
    cluster.admin.run(database, {"createIndexes": collection, "indexes": [index]})
    administer(shardCollection=f"{database}.{collection}", key=key)


def shard_by_topic(database):
    shard(database, {"topic": 1})
    administer(split=f"{database}.msg", middle={"topic": SPLIT})
    administer(moveChunk=f"{database}.msg", find={"topic": SPLIT}, to="right", _waitForDelete=True)


def open_node(database, path=":memory:", user="app", **options):
    db = support.Db(path, load=False)
    db.con.enable_load_extension(True)
    db.con.load_extension(support.MSG_SO)
    db.one("SELECT msg_open(?, ?)", cluster.uri(user, database), json.dumps(options))
    return db


class Case(support.Case):
    database = "other"

    def setUp(self):
        self.directory = self.enterContext(tempfile.TemporaryDirectory(dir=mongod.roomy()))
        self.dbs = []
        self.addCleanup(cluster.admin.delete, self.database, "msg", {})

    def node(self, **options):
        """A node with a file of its own."""
        db = open_node(self.database, f"{self.directory}/{len(self.dbs)}.db", **options)
        db.rows("CREATE TABLE work(value)")
        self.dbs.append(db)
        self.addCleanup(db.close)
        self.addCleanup(self.end_threads)
        return db

    def remote(self):
        """A node in another process, so that messages must pass through the cluster."""
        os.environ["MSG_TEST_MONGODB_URI"] = cluster.uri("root")
        worker = self.worker(path=f"{self.directory}/remote.db")
        worker.rows("SELECT msg_close()")
        uri = cluster.uri("app", self.database)
        worker.rows("SELECT msg_open(?)", uri)
        return worker

    def fail_commits(self, mode, **data):
        """Returns how often the router's fail point was entered before."""
        self.addCleanup(administer, configureFailPoint="failCommand", mode="off")
        data["failCommands"] = ["commitTransaction"]
        return administer(configureFailPoint="failCommand", mode=mode, data=data)["count"]

    def until_commit(self, count):
        administer(waitForFailPoint="failCommand", timesEntered=count + 1, maxTimeMS=20000)

    def shard_keys(self, db):
        return db.rows("SELECT value, advice FROM msg_doctor WHERE item = 'shard key'")


def commit(db, action, *args, **options):
    """Runs the action in a transaction that writes the file, and so uses the outbox."""
    with db.con:
        db.rows("BEGIN")
        db.rows("INSERT INTO work VALUES (1)")
        return action(*args, **options)


def results_in_slow_motion(*calls):
    """Runs the calls and returns their results, while the extension's monotonic clock advances by at
    most two seconds in all. Polls go on, but the fallback query of every 10 s does not fall due."""
    with clock.paused():
        threads = [Background(call) for call in calls]

        def have_ended():
            clock.shared.elapse(1)  # `until` sleeps 10 ms between two of these steps.
            return not any(thread.thread.is_alive() for thread in threads)

        until(have_ended)
    return [thread.result() for thread in threads]


class EitherKey:
    """The tests that hold for both supported shard keys."""

    def test_jobs_under_java_locks_count_as_claimed(self):
        db = self.node()
        self.addCleanup(cluster.admin.delete, self.database, "msg_lck", {})
        for topic in LEFT, RIGHT:
            db.enqueue(topic)
            cluster.admin.insert(self.database, "msg_lck", {"_id": oid(db.enqueue(topic)), "lock_id": "java"})
        self.assertEqual(db.rows("SELECT topic, ready, claimed FROM msg_topics"), [(LEFT, 1, 1), (RIGHT, 1, 1)])

    def test_a_waiter_hears_of_writes_to_either_shard(self):
        sender, receiver = self.remote(), self.node(poll_pause_ms=20)
        for topic in LEFT, RIGHT:
            waiting = Background(receiver.claim, topic, 600000, 30000)
            time.sleep(1.5)  # After a second without writes, only the counters wake the waiter.
            send = functools.partial(sender.rows, "SELECT msg_enqueue(?, 1)", topic)
            job, _ = results_in_slow_motion(waiting.result, send)
            self.assertEqual(job["topic"], topic)
        self.assertEqual(receiver.column("SELECT how FROM msg_cursors"), ["poll"])

    def test_a_request_is_answered(self):
        """These waits have no fallback query, so only the counters end them before their timeout."""
        server, client = self.node(), self.remote()
        server.rows("SELECT msg_listen(?)", RIGHT)
        for n in range(3):
            client.start("SELECT msg_request(?, ?, 30000)", RIGHT, n)
            request = support.woken(server.wait, RIGHT, 30000)
            server.rows("SELECT msg_reply(?, ?)", request["id"], request["value"] + 1)
            self.assertEqual(client.result(support.WAKE_S), [[n + 1]])

    def test_a_given_id_is_unique_across_shards(self):
        db = self.node()
        taken = db.enqueue(LEFT, 1)
        self.assertFails("EXISTS", lambda: db.enqueue(RIGHT, 2, id=taken))
        self.assertFails("EXISTS", lambda: commit(db, db.enqueue, RIGHT, 2, id=taken))
        self.assertEqual(db.rows("SELECT * FROM work"), [])

        offline = self.node(offline=True)  # Only its relay can notice the conflict.
        offline.enqueue(RIGHT, 3, id=taken)
        until(lambda: offline.column("SELECT state FROM msg_pending") == ["refused"])
        self.assertEqual(db.column("SELECT value FROM msg_messages"), [1])

        for topic in RIGHT, LEFT:  # A reservation does not keep an id from being used again.
            db.rows("DELETE FROM msg_messages")
            self.assertEqual(db.enqueue(topic, 4, id=taken), taken)

    def test_history_is_recorded_for_jobs_on_another_shard(self):
        db = self.node()
        keep_history(db, RIGHT)
        self.addCleanup(db.rows, "DELETE FROM msg_policies")
        self.addCleanup(clock.reset)
        check_endings(self, db, RIGHT)

    def test_steps_and_progress_are_stored_for_jobs_on_another_shard(self):
        db = self.node()
        db.enqueue(RIGHT)
        [job] = db.rows("SELECT id, token FROM msg_claim(?, 1, 600000) WHERE renew = 1", RIGHT)
        db.rows("SELECT msg_progress(?, ?, 50)", *job)
        support.until(lambda: db.one("SELECT msg_status(?) ->> 'progress'", job[0]) == 50)
        db.rows("BEGIN")
        db.rows("INSERT INTO msg_steps(id, token, name, result) VALUES (?, ?, 'a', 1)", *job)
        db.rows("INSERT INTO msg_acks(id, token, action) VALUES (?, ?, 'release')", *job)
        db.rows("COMMIT")
        self.assertEqual(db.rows("SELECT * FROM msg_pending"), [])
        self.assertEqual(db.rows("SELECT id, name, result FROM msg_steps"), [(job[0], "a", 1)])
        self.assertEqual(db.one("SELECT msg_cancel(?)", job[0]), 1)

    def test_a_signal_wakes_a_job_on_another_shard(self):
        db = self.node()
        id = db.enqueue(RIGHT)
        db.rows("SELECT msg_snooze(id, '1h', token, NULL, 'go') FROM msg_claim(?)", RIGHT)
        self.assertEqual(db.one("SELECT msg_signal(?, 'go', 7)", id), 1)
        self.assertEqual((db.state(id), db.column("SELECT value FROM msg_signals")), ("ready", [7]))
        db.rows("SELECT msg_reject(id, 'no', token) FROM msg_claim(?)", RIGHT)
        db.rows("DELETE FROM msg_signals WHERE id = ?", id)
        self.assertEqual(db.column("SELECT value FROM msg_signals"), [])
        db.rows("DELETE FROM msg_jobs WHERE id = ?", id)
        self.assertIsNone(db.state(id))

    def test_a_job_waits_for_members_on_both_shards(self):
        db, worker = self.node(offline=True), self.node()
        db.rows("BEGIN")
        job = db.enqueue(RIGHT + ".zip", wait_for="s")
        for i in range(1002):  # The outbox needs a hold for the second batch.
            db.enqueue((LEFT, RIGHT)[i % 2], part_of="s")
        db.rows("COMMIT")
        self.assertEqual(db.one("SELECT msg_flush(20000)"), 0)
        for topic in LEFT, RIGHT:
            self.assertEqual(worker.state(job), "blocked")
            claims = json.dumps(worker.claims(topic, 1000, 600000))
            self.assertEqual(worker.one("SELECT msg_ack(?)", claims), 501)
        self.assertEqual(worker.claim(RIGHT + ".zip", 600000, 15000)["id"], job)

    def test_an_event_gives_the_subscriptions_on_both_shards_one_job_each(self):
        db, offline, topics = self.node(), self.node(offline=True), (LEFT + ".event", RIGHT + ".event")
        self.addCleanup(db.rows, "DELETE FROM msg_subscriptions")
        for name in LEFT, RIGHT:
            db.rows("INSERT INTO msg_subscriptions(name, topic) VALUES (?, '*.event')", name)
        events = [node.send(topic) for node in (db, offline) for topic in topics]
        self.assertEqual(offline.one("SELECT msg_flush(15000)"), 0)
        count = self.fail_commits({"times": 2}, writeConcernError={"code": 91, "errmsg": "lost"})
        events += commit(db, lambda: [db.send(topic) for topic in topics])
        self.until_commit(count)
        self.assertEqual(db.one("SELECT msg_flush(15000)"), 0)

        from_java = [java_message(topic, ttl_ms=600000) for topic in topics * 20]
        cluster.admin.insert(self.database, "msg", *from_java)
        events += [event["_id"]["$oid"] for event in from_java]
        for rival in self.remote(), self.remote():
            rival.start("SELECT msg_claim('idle', 1, '1h', '1h')")
        until(lambda: not cluster.admin.find(self.database, "msg", {"exclusive": False, "sq.fanout": None}))
        for name in LEFT, RIGHT:
            self.assertCountEqual(db.column("SELECT event_id FROM msg_claim(?, 100, '1h')", name), events)

    def test_a_commit_whose_reply_is_lost_is_delivered_once(self):
        db = self.node()
        db.enqueue(LEFT, "first")
        job = db.claim(LEFT)

        def work():
            db.rows("SELECT msg_ack(?, ?)", job["id"], job["token"])
            for n in range(10):
                db.enqueue((LEFT, RIGHT)[n % 2], n)

        count = self.fail_commits({"times": 2}, writeConcernError={"code": 91, "errmsg": "lost"})
        commit(db, work)
        self.until_commit(count)
        self.assertEqual(db.one("SELECT msg_flush(15000)"), 0)
        self.assertCountEqual(db.column("SELECT value FROM msg_messages"), range(10))

    def test_nothing_is_lost_or_owned_twice_while_a_chunk_moves(self):
        sent, claimed, heard, broadcast = [], [], [], []
        stop_sending, stop = threading.Event(), threading.Event()
        listener = self.node()
        listener.rows("SELECT msg_listen(?)", RIGHT)

        def produce(db):
            def send():
                return [db.enqueue(topic) for topic in (LEFT, RIGHT, RIGHT)]

            while not stop_sending.wait(0.02):
                sent.extend(send() + commit(db, send))
                broadcast.append(db.send(RIGHT, ttl_ms=600000))

        def consume(db, count, outbox):
            while not stop.is_set():
                ids = [row[0] for row in db.rows("SELECT id FROM msg_claim('*', ?, 600000, 100)", count)]
                if ids:
                    ack = db.one, "SELECT msg_ack(?)", json.dumps(ids)
                    self.assertEqual(commit(db, *ack) if outbox else db.one(*ack[1:]), len(ids))
                    claimed.extend(ids)

        def listen():
            while not stop.is_set():
                heard.extend(listener.column("SELECT id FROM msg_await(?, 100, 100)", RIGHT))

        def progress(condition):
            until(lambda: condition() or any(thread.error for thread in threads), 60)
            for thread in threads:
                if thread.error:
                    raise thread.error

        jobs = [(produce, self.node()), (listen,), (consume, self.node(), 20, True)]
        jobs += [(consume, self.remote(), count, False) for count in (1, 20)]
        self.addCleanup(stop.set)
        self.addCleanup(stop_sending.set)
        threads = [Background(*job) for job in jobs]
        for target in SHARDS:
            goal = len(claimed) + 10
            progress(lambda goal=goal: len(claimed) >= goal)
            administer(moveChunk=f"{self.database}.msg", to=target, _waitForDelete=True, **self.chunk)
        stop_sending.set()
        threads[0].result()
        progress(lambda: set(claimed) >= set(sent) and set(heard) >= set(broadcast))
        stop.set()
        for thread in threads:
            thread.result()
        self.assertCountEqual(claimed, sent)
        self.assertCountEqual(heard, broadcast)
        self.assertEqual(listener.rows("SELECT id, state FROM msg_messages WHERE exclusive"), [])


class ByTopic(EitherKey, Case):
    database = "by_topic"

    @classmethod
    def setUpClass(cls):
        db = open_node(cls.database, indexes="lean")  # This queue is sharded after its first use.
        db.claim(LEFT)
        db.close()
        shard_by_topic(cls.database)
        cls.chunk = {"find": {"topic": RIGHT}}

    def test_the_doctor_accepts_the_key(self):
        self.assertEqual(self.shard_keys(self.node(user="root")), [("msg: {topic: 1}", None)])

    def test_a_java_registry_gets_its_answer(self):
        self.node(sender_id="here").claim(LEFT, wait_ms=1)
        request = java_message(STATUS_TOPIC, value="PING")
        cluster.admin.insert(self.database, "msg", request)
        query = {"in_answer_to": request["_id"]}
        answers = until(lambda: cluster.admin.find(self.database, "msg", query))
        self.assertEqual([answer["sender"] for answer in answers], ["here"])

    def test_groups_keep_their_order_while_the_clock_goes_back(self):
        db = self.node()
        clock.advance(3 * support.HOUR_MS)
        for n in range(3):
            clock.advance(-support.HOUR_MS)
            db.enqueue(LEFT, n, group="g")
            commit(db, db.enqueue, RIGHT, n, group="g")
        for n in range(3):
            jobs = db.claims("*")
            self.assertEqual([job["value"] for job in jobs], [n, n])
            db.rows("SELECT msg_ack(?)", json.dumps([job["id"] for job in jobs]))

    def test_a_waiter_hears_of_a_commit_that_follows_its_write_late(self):
        """A waiter keeps querying for a second after a write. In slow motion that outlasts the commit."""
        sender, receiver = self.remote(), self.node(poll_pause_ms=10)
        waiting = Background(receiver.claim, RIGHT, 600000, 30000)
        time.sleep(1.5)  # The second after the first poll must be over.
        self.fail_commits({"times": 1}, blockConnection=True, blockTimeMS=500)
        options = json.dumps({"key": oid()["$oid"]})  # A send with a key uses a transaction.
        send = functools.partial(sender.rows, "SELECT msg_enqueue(?, 1, ?)", RIGHT, options)
        job, _ = results_in_slow_motion(waiting.result, send)
        self.assertEqual(job["value"], 1)

    def test_one_of_two_concurrent_senders_gets_an_id(self):
        first, second, wanted = self.node(), self.node(), oid()["$oid"]
        count = self.fail_commits({"times": 1}, blockConnection=True, blockTimeMS=500)
        sending = Background(lambda: first.enqueue(LEFT, id=wanted))
        self.until_commit(count)
        with self.assertRaisesRegex(sqlite3.Error, "EXISTS"):
            second.enqueue(RIGHT, id=wanted)
            sending.result()
        self.assertEqual(second.column("SELECT id FROM msg_messages"), [wanted])

    def test_another_clients_duplicate_id_is_claimed_and_acked_by_topic(self):
        db, shared = self.node(), oid()
        twins = [java_message(topic, _id=shared, exclusive=True) for topic in (LEFT, RIGHT)]
        cluster.admin.insert(self.database, "msg", *twins)
        for topic in LEFT, RIGHT:
            self.assertEqual([job["topic"] for job in db.claims(topic)], [topic])
            self.assertEqual(db.one("SELECT msg_ack(?)", shared["$oid"]), 1)

    def test_large_jobs_are_sent_and_claimed(self):
        db = self.node()
        jobs = [db.enqueue(RIGHT, "x" * 1_500_000, key=key) for key in "ab"]
        self.assertEqual([(job["id"], len(job["value"])) for job in db.claims(RIGHT)], [(id, 1_500_000) for id in jobs])

    def test_a_dead_clients_transaction_does_not_block_its_key(self):
        db, dead = self.node(), self.remote()
        count = self.fail_commits("alwaysOn", closeConnection=True)
        dead.start("SELECT msg_enqueue(?, 1, ?)", RIGHT, '{"key": "k"}')
        self.until_commit(count)
        dead.kill()
        self.fail_commits("off")
        db.enqueue(RIGHT, 2, key="k")
        self.assertEqual(db.column("SELECT value FROM msg_messages"), [2])

    def test_a_job_takes_a_new_value_but_keeps_its_shard_key(self):
        db = self.node()
        for count in 1, 6:
            for _ in range(count):
                db.enqueue(LEFT, "old")
            db.rows("UPDATE msg_jobs SET value = 'new' WHERE value LIKE 'old'")
            for topic in RIGHT, LEFT + "2":
                reason = "UNSUPPORTED: update: the topic of a job cannot change, because the topic is"
                self.assertFails(reason, db.rows, "UPDATE msg_jobs SET topic = ?, value = 'moved'", topic)
            self.assertEqual(db.rows("SELECT DISTINCT topic, value FROM msg_jobs"), [(LEFT, "new")])


class ByHashedId(EitherKey, Case):
    database = "by_id"

    @classmethod
    def setUpClass(cls):
        administer(shardCollection="by_id.msg", key={"_id": "hashed"})
        uuid = cluster.admin.find("config", "collections", {"_id": "by_id.msg"})[0]["uuid"]
        chunk = cluster.admin.find("config", "chunks", {"uuid": uuid, "shard": "right"}, exact=True)[0]
        cls.chunk = {"bounds": [chunk["min"], chunk["max"]]}

    def test_the_doctor_accepts_the_key(self):
        self.assertEqual(self.shard_keys(self.node(user="root")), [('msg: {_id: "hashed"}', None)])

    def test_groups_are_refused(self):
        db = self.node()
        self.assertFails("sharded by topic", lambda: db.enqueue(LEFT, group="g"))
        self.assertFails("sharded by topic", lambda: commit(db, db.enqueue, LEFT, group="g"))
        for table in "work", "msg_pending", "msg_messages":
            self.assertEqual(db.rows(f"SELECT * FROM {table}"), [])

    def test_jobs_move_to_another_topic(self):
        db = self.node()
        for count in 1, 6:
            ids = [db.enqueue(LEFT) for _ in range(count)]
            db.rows("UPDATE msg_jobs SET topic = ? WHERE topic = ?", RIGHT, LEFT)
            self.assertCountEqual([job["id"] for job in db.claims(RIGHT)], ids)


class OtherSetUps(Case):
    def test_a_used_queue_is_sharded_by_hashed_id(self):
        db = self.node(queue="used")
        db.enqueue(LEFT, 1)
        self.assertEqual(self.shard_keys(self.node(user="root")), [("none: the queue is not sharded", None)])
        db.close()
        cluster.admin.run(self.database, {"dropIndexes": "mmsg_used", "index": "sq_head"})
        shard(self.database, {"_id": "hashed"}, "mmsg_used")
        self.assertEqual(self.node(queue="used").claim(LEFT)["value"], 1)

    def test_a_hashed_topic_allows_groups(self):
        shard(self.database, {"topic": "hashed"}, "mmsg_hashed")
        db = self.node(queue="hashed")
        for n in range(2):
            db.enqueue(LEFT, n, group="g")
        self.assertEqual([job["value"] for job in db.claims(LEFT)], [0])

    def test_the_doctor_names_unsupported_keys(self):
        shard(self.database, {"topic": 1, "timestamp": 1}, "mmsg_bad")
        shard(self.database, {"lock_id": 1}, "mmsg_bad_lck")
        db = self.node(user="root", queue="bad")
        rows = dict(self.shard_keys(db))
        db.close()
        self.assertEqual(len(rows), 2)
        self.assertIn("not supported: use {topic: 1}", rows["mmsg_bad: {topic: 1, timestamp: 1}"])
        self.assertIn("shard only the messages", rows["mmsg_bad_lck: {lock_id: 1}"])

        unprivileged = dict(self.shard_keys(self.node(queue="bad")))
        if administer(buildInfo=1)["versionArray"] >= [8, 0, 10]:
            self.assertEqual(unprivileged, rows)
        else:
            self.assertEqual(unprivileged, {"unknown without the role clusterMonitor": None})


class Routers(Case):
    def open(self, user, router):
        db = support.Db(":memory:", load=False)
        self.addCleanup(db.close)
        db.con.enable_load_extension(True)
        db.con.load_extension(support.MSG_SO)
        db.one("SELECT msg_open(?)", cluster.uri(user, self.database).replace(cluster.router.name, router))
        return db

    def test_a_waiting_claim_sends_25_commands_a_second(self):
        proxy = Between(cluster.router.name)
        db = self.open("app", self.enterContext(proxy))
        db.claim("mail", wait_ms=3000)
        commands, _, summary = idle_rates(proxy, db)
        self.assertLessEqual(commands, 25, summary)

    def test_a_claim_without_the_count_of_writes_sends_25_commands_a_second(self):
        proxy = Between(cluster.router.name)
        proxy.refuse(lambda command: b"$collStats" in command.body, {"code": 13, "errmsg": "not authorized"})
        db = self.open("app", self.enterContext(proxy))
        db.claim("mail", wait_ms=3000)
        commands, _, summary = idle_rates(proxy, db)
        self.assertLessEqual(commands, 25, summary)

    def test_a_worker_that_dies_with_its_mongos_blocks_no_topic(self):
        roles = [{"role": "readWrite", "db": self.database}, {"role": "clusterMonitor", "db": "admin"}]
        cluster.add_user("monitor", roles)
        db, doomed = self.open("monitor", cluster.router.name), cluster.start_router()
        job = db.enqueue("mail")
        os.environ["MSG_TEST_MONGODB_URI"] = cluster.uri("root")
        worker = self.worker(path=f"{self.directory}/remote.db")
        worker.rows("SELECT msg_close()")
        uri = cluster.uri("monitor", self.database).replace(cluster.router.name, doomed.name)
        worker.rows("SELECT msg_open(?, '{\"write_timeout_ms\": 60000}')", uri)
        with mongod.Admin(cluster.uri("root").replace(cluster.router.name, doomed.name)) as admin:
            data = {"failCommands": ["commitTransaction"], "blockConnection": True, "blockTimeMS": 60000}
            count = admin.run("admin", {"configureFailPoint": "failCommand", "mode": "alwaysOn", "data": data})["count"]
            worker.start("SELECT id FROM msg_claim('mail')")
            admin.run("admin", {"waitForFailPoint": "failCommand", "timesEntered": count + 1, "maxTimeMS": 60000})
        doomed.kill()
        worker.kill()

        def claim():
            with contextlib.suppress(sqlite3.OperationalError):  # The claim can time out behind the transaction.
                return db.claim("mail")

        self.assertEqual(until(claim, 30)["id"], job)  # The server would end the transaction after 60 s.


class Contract(unittest.TestCase):
    def test_the_contract_holds_on_a_queue_sharded_by_topic(self):
        shard_by_topic("contract")
        program = os.path.join(os.environ["MSG_BUILD"], "tests", "contract", "test_contract_mongo")
        target = {"MSG_TEST_MONGODB_URI": cluster.uri("app"), "MSG_TEST_SHARDED_DATABASE": "contract"}
        subprocess.run([program], env={**os.environ, **target}, check=True)


if __name__ == "__main__":
    main()
