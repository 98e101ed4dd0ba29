"""The checker finds a violation of each rule, and accepts the documented exceptions and nothing wider."""

import unittest

from checker import RULES, check
from history import Op, Spec


def at(time, kind, result=1, job="j", file="a", **fields):
    """Returns an operation that takes half a second."""
    return Op(kind, file, time, time + 0.5, job, result, **fields)


def send(*specs, time=0, route="no row", **fields):
    return at(time, "send", job=None, route=route, sends=specs, **fields)


def ack(time, result=1, route="no row", attempt=1, label="first", **fields):
    return at(time, "ack", result, route=route, attempt=attempt, label=label, **fields)


def final(state, job="j", label=None):
    return at(99, "final", state, job, label=label)


def row(label="first", file="a"):
    return at(99, "row", None, file=file, label=label)


def worked_off(job, time):
    return [at(time, "claim", job=job), ack(time + 1, job=job), final("done", job, "first")]


def delivered(time):
    return at(time, "outbox", [], job=None, client="a1")


FAILED = {"result": None, "error": "UNAVAILABLE"}
NEXT = (Spec("next"),)
SENT = [send(Spec("j"))]
CLAIMED = [*SENT, at(1, "claim")]
DONE = [*SENT, *worked_off("j", 1)]
CANCELLED = [*SENT, at(5, "cancel"), final("cancelled")]
# The acknowledgement is committed at 2 with a row. A short lease ends at 3.
IN_OUTBOX = [at(1, "claim"), ack(2, route="row"), row()]
LONG, SHORT, LAST = (send(spec) for spec in (Spec("j"), Spec("j", "short"), Spec("j", "short", max_attempts=1)))
OVERRULED = [LONG, *IN_OUTBOX, at(4, "cancel", file="b"), delivered(6), final("cancelled")]
RELAYED = [send(Spec("j"), route="row"), delivered(1), *worked_off("j", 2)]
ROW_DONE = final("done", label="first")
MEMBER, WAITING = Spec("m", part_of="s"), Spec("j", wait_for="s")
MEMBER_DIES = [at(1, "claim", job="m"), at(2, "reject", job="m"), final("dead", "m")]
KEPT, TWIN = Spec("j", key="k"), Spec("twin", key="k")
ISOLATION, B_STRANDED = Op("isolation", None, 4, 6), Op("isolation", "b", 4, 6)
EVENT = Spec("j", event="e"), Spec("k", event="e")
SENT_LATE = [send(Spec("j"), time=4.2), *worked_off("j", 8)]

# fmt: off
VIOLATIONS = {
    "endings_are_final": {
        "a failover undoes a cancellation":
            [*SENT, at(1, "cancel", **FAILED), at(2, "status", "cancelled"), ack(1.5), final("done", label="first")],
        "a cancelled job ends as done":
            [*CLAIMED, at(2, "cancel"), ack(2), final("done", label="first")],
        "the other file cancels after the delivery":
            [*CLAIMED, ack(2, route="row", label=None), row(None), delivered(3), at(5, "cancel", file="b"),
             final("cancelled")],
        "the other file has cancelled before the acknowledgement":
            [LONG, *IN_OUTBOX, at(1.2, "cancel", file="b"), final("cancelled")],
        "a DELETE from the same file overrides the outbox":
            [LONG, *IN_OUTBOX, at(5, "delete"), final("cancelled")],
        "a process shows its acknowledgement after it has seen the delivery":
            [*OVERRULED, at(7, "status", "done", client="a1")],
        "a dead letter becomes done within the lease":
            [LONG, *IN_OUTBOX, at(4, "reject", file="b"), delivered(6), ROW_DONE],
        "a dead letter becomes done after the delivery":
            [LAST, *IN_OUTBOX, delivered(4), at(5, "status", "dead", file="b"), ROW_DONE],
    },
    "ended_jobs_do_not_look_alive": {
        "without an isolation": [*DONE, at(5, "status", "ready")],
        "a process shows its send after it has seen the delivery":
            [*RELAYED, at(7, "status", "pending", client="a1")],
    },
    "ended_jobs_are_not_delivered": {
        "a lost reply revives the job":
            [*CLAIMED, ack(2, **FAILED), at(3, "status", "done"), at(4, "claim", 2), final("done", label="first")],
        "the same file claims it from under its outbox":
            [SHORT, *IN_OUTBOX, at(4, "claim", 2), delivered(6), ROW_DONE],
        "the other file claims it within the lease":
            [LONG, *IN_OUTBOX, at(4, "claim", 2, file="b"), delivered(6), ROW_DONE],
    },
    "endings_have_causes": {
        "a send is dropped after its twin has ended":
            [send(KEPT), *worked_off("j", 1), send(TWIN, time=4), final("cancelled", "twin")],
        "msg_cancel returns 0 and cancels": [send(Spec("j"), **FAILED), at(1, "cancel", 0), final("cancelled")],
        "a failed claim kills the job":
            [send(Spec("j", max_attempts=1)), at(1, "claim", job=None, **FAILED), final("dead")],
    },
    "sent_jobs_are_known": {
        "during an isolation": [*CANCELLED, ISOLATION, at(4, "status", None, file="b")],
        "a replaced primary had it": [*CANCELLED, B_STRANDED, at(4, "status", None, file="b")],
        "the new primary has it": [*SENT_LATE, B_STRANDED, at(5, "status", None)],
        "after the isolation": [*SENT_LATE, B_STRANDED, at(7, "status", None, file="b")],
        "in the sender's outbox": [send(Spec("j"), route="row"), at(1, "status", None), *CANCELLED[1:]],
    },
    "cancel_tells_the_truth": {
        "two calls return 1": [*CANCELLED, at(5, "cancel", file="b")],
        "it overrides its file's outbox":
            [LONG, *IN_OUTBOX, at(3, "cancel", file="b", **FAILED), at(5, "cancel"), final("cancelled")],
        "it returns 0 for a job that goes on":
            [*SENT, at(1, "cancel", **FAILED), at(2, "cancel", 0), *worked_off("j", 5)],
    },
    "committed_jobs_finish": {
        "a job vanishes": SENT,
        "a subscription misses an event": [send(*EVENT), *worked_off("j", 1)],
        "a job is stuck": [*CLAIMED, final("claimed")],
        "a finished job swallows a send": [send(KEPT), *worked_off("j", 1), send(TWIN, time=5)],
        "a send returns a job that is then removed":
            [send(KEPT, **FAILED), at(1, "send", route="call")],
        "a retry finds its id taken by a job that is then removed":
            [send(Spec("j", id="1"), **FAILED), at(1, "send", route="call", label="retry", file="b")],
    },
    "only_committed_jobs_exist": {
        "a job is stored twice": [*CANCELLED, final("cancelled")],
        "a send outlives its rolled-back row": [send(Spec("j"), route="row", **FAILED), *worked_off("j", 1)],
    },
    "events_reach_all_subscriptions": {
        "a failed send makes one job of two": [send(*EVENT, **FAILED), *worked_off("j", 1)],
    },
    "rows_commit_once": {
        "two rows in one file":
            [SHORT, *IN_OUTBOX, ack(4, route="row", label="second"), row("second"), ROW_DONE],
        "a row of a refused acknowledgement": [*DONE, ack(3, 0, "row", label="second"), row("second")],
    },
    "one_acknowledgement_takes_effect": {
        "it stands without its sends": [*CLAIMED, ack(2, sends=NEXT, **FAILED), final("done", label="first")],
        "the sends of a failed one stay":
            [*CLAIMED, ack(2, sends=NEXT, **FAILED), *worked_off("next", 3), *CANCELLED[1:]],
        "two succeed": [*DONE, ack(3, label="second")],
    },
    "waiting_jobs_wait": {
        "before its member": [send(WAITING, MEMBER), *worked_off("j", 1), *worked_off("m", 5)],
        "after a dead member": [send(WAITING, MEMBER), *MEMBER_DIES, *worked_off("j", 5)],
        "after a cancelled member":
            [send(WAITING, MEMBER), at(2, "cancel", job="m"), final("cancelled", "m"), *worked_off("j", 5)],
        "before a member that a member added":
            [send(WAITING, MEMBER), at(1, "claim", job="m"), ack(2, job="m", sends=(Spec("n", part_of="s"),)),
             final("done", "m", "first"), *worked_off("j", 3), *worked_off("n", 7)],
    },
    "jobs_that_stay_keep_their_members": {
        "half of a commit is removed": [send(Spec("j", key="k", wait_for="s"), MEMBER, **FAILED), *worked_off("j", 1)],
    },
    "keys_have_one_unfinished_job": {
        "two at once": [send(KEPT), send(TWIN, time=1), *worked_off("j", 3), *worked_off("twin", 3)],
    },
    "failed_claims_cost_no_attempt": {
        "within a long lease": [*CANCELLED, at(1, "claim", job=None, **FAILED), at(4, "claim", 2)],
        "within a short lease": [SHORT, at(1, "claim", 2), *CANCELLED[1:]],
    },
}

ALLOWED = {
    "an outage hides a duplicate from its sender":
        [send(KEPT), send(TWIN, time=1), *worked_off("j", 3), final("cancelled", "twin")],
    "the other file cancels while the acknowledgement waits": [*OVERRULED, at(3, "status", "done")],
    "a process has not seen the acknowledgement's delivery": [*OVERRULED, at(7, "status", "done", client="a2")],
    "a process has not seen the send's delivery": [*RELAYED, at(7, "status", "pending", client="a2")],
    "the job dies while the acknowledgement waits":
        [LAST, *IN_OUTBOX, at(4, "status", "dead", file="b"), delivered(6), ROW_DONE],
    "the other file repeats the job while the acknowledgement waits":
        [SHORT, *IN_OUTBOX, at(4, "claim", 2, file="b"), ack(5, route="row", attempt=2, label="second", file="b"),
         row("second", "b"), delivered(7), final("done", label="second")],
    "a live state is stale during an isolation": [*DONE, ISOLATION, at(5, "status", "claimed")],
    "a send is unknown while it waits in the other file":
        [send(Spec("j"), route="row"), at(1, "status", None, file="b"), delivered(2), *CANCELLED[1:]],
    "a replaced primary lacks a later send":
        [*SENT_LATE, B_STRANDED, at(5, "status", None, file="b"), at(5, "cancel", 0, file="b")],
    "a failed send is removed": [send(Spec("j"), **FAILED), at(1, "status", "ready"), at(2, "status", None)],
    "a failed acknowledgement stands with its sends":
        [*CLAIMED, ack(2, sends=NEXT, **FAILED), final("done", label="first"), *worked_off("next", 3)],
    "a job runs after a dead member":
        [send(Spec("j", wait_for="s", on_failure="run"), MEMBER), *MEMBER_DIES, *worked_off("j", 5)],
    "a failed event makes all its jobs": [send(*EVENT, **FAILED), *worked_off("j", 1), *worked_off("k", 1)],
    "a failed event makes no job": [send(*EVENT, **FAILED)],
    "a job dies with its member": [send(WAITING, MEMBER), *MEMBER_DIES, final("dead")],
    "an unfinished job swallows a send": [send(KEPT), send(TWIN, time=1), *worked_off("j", 3)],
    "a failed claim outlasts its lease": [SHORT, at(3, "claim", 2), *CANCELLED[1:]],
}
# fmt: on


class Checker(unittest.TestCase):
    def test_each_history_breaks_exactly_its_rule(self):
        self.assertEqual(list(VIOLATIONS), [rule.__name__ for rule in RULES])
        for rule, histories in VIOLATIONS.items():
            for name, ops in histories.items():
                with self.subTest(rule=rule, history=name):
                    self.assertEqual({violation.rule for violation in check(ops)}, {rule})

    def test_what_the_manual_allows_passes(self):
        for name, ops in ALLOWED.items():
            with self.subTest(name):
                self.assertEqual(check(ops), [])

    def test_a_violation_shows_the_history_of_its_jobs(self):
        ops = VIOLATIONS["waiting_jobs_wait"]["before its member"]
        [violation] = check([*ops, send(Spec("bystander"), **FAILED)])
        self.assertCountEqual([line.strip() for line in violation.text.splitlines()[1:]], map(repr, ops))


if __name__ == "__main__":
    unittest.main()
