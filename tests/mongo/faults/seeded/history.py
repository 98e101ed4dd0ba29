"""What the clients of a run did and saw, and what follows from that for each job."""

from collections import defaultdict
from dataclasses import dataclass, fields
from math import inf
from typing import Any, Optional

ENDINGS = "done", "dead", "cancelled"
LEASES_S = {"short": 2, "long": 3600, "last": 3600}  # Only a short lease ends during a run.


def job_name(value, topic):
    """The jobs of an event share its value, so their names add their topics."""
    return f"{value} on {topic}" if value.startswith("event ") else value


def brief(record):
    shown = (field.name for field in fields(record) if getattr(record, field.name) != field.default)
    return " ".join(f"{name}={getattr(record, name)!r}" for name in shown)


@dataclass(frozen=True, repr=False)
class Spec:
    """A job as it is sent. Its name is its value, and every key is sent with on_duplicate: 'keep'."""

    name: str
    topic: str = "long"
    max_attempts: int = 20
    part_of: Optional[str] = None
    wait_for: Optional[str] = None
    on_failure: Optional[str] = None
    key: Optional[str] = None
    id: Optional[str] = None
    event: Optional[str] = None  # A subscription makes the job from the broadcast that has this value.

    def __repr__(self):
        return f"<{brief(self)}>"


@dataclass(eq=False, repr=False)
class Op:
    """One call or transaction, with its times in seconds. A failed one has an error and no result.

    kind                 result
    send                 1; `job` is the job whose id a lone msg_enqueue returned or found taken;
                         the `label` "retry" marks the repetition of a failed send
    claim                the attempt of `job`; a call that returns several jobs has an Op for each
    ack, reject, retry   1, or 0 if the claim of that `attempt` had ended
    cancel, delete       what msg_cancel returned; 1 for any DELETE
    status               the state, or None
    outbox               the jobs in msg_pending
    isolation            none; a primary was isolated or being replaced, and any `file` could reach only that one
    final                the state of a stored job after the run; `label` is its result
    row                  none; after the run, the file has the row that the ack with this `label` wrote
    """

    kind: str
    file: Optional[str]
    start: float
    end: float
    job: Optional[str] = None
    result: Any = None
    error: Optional[str] = None
    # The route is "row" or "no row" for a transaction, "call" for a lone function, and "java" for a raw document.
    route: Optional[str] = None
    attempt: Optional[int] = None
    label: Optional[str] = None
    sends: tuple = ()
    client: Optional[str] = None  # This is the process that read a status or its file's outbox.

    def __repr__(self):
        return brief(self)

    @property
    def may_apply(self):
        """A write that failed may have reached the server, unless it was to go through the outbox."""
        return self.result == 1 or (self.error is not None and self.route != "row")


class Job:
    def __init__(self, history, name):
        self.history, self.name = history, name
        self.spec, self.send, self.ops = Spec(name), None, []

    def of(self, *kinds):
        return [op for op in self.ops if op.kind in kinds]

    @property
    def final(self):
        return next((op.result for op in self.of("final")), None)

    @property
    def lease_s(self):
        return LEASES_S[self.spec.topic]

    def row_acks(self):
        return [ack for ack in self.of("ack") if ack.route == "row" and ack.result == 1]

    def lease_end(self, attempt):
        """Returns the earliest time at which the lease of that attempt can have ended."""
        starts = (claim.start for claim in self.of("claim") if claim.result == attempt)
        return min(starts, default=self.send.start if self.send else 0) + self.lease_s

    def lapsed(self, ack):
        """Tells whether the lease may have ended while this acknowledgement waited in the outbox."""
        return ack in self.row_acks() and self.lease_end(ack.attempt) < self.history.delivered(ack)

    def overruled(self, ack):
        """Tells whether the other file may have cancelled the job while this acknowledgement waited in the outbox."""
        if self.final != "cancelled" or ack not in self.row_acks():
            return False
        rivals = (op for op in self.of("cancel", "delete") if op.may_apply and op.file != ack.file)
        # The server can still apply a write after its call has failed.
        return any(op.start < self.history.delivered(ack) and (op.error or op.end > ack.start) for op in rivals)

    def outbox_ack(self, op):
        """Returns the acknowledgement in the file's outbox on which the operation's "done" may rest, or None."""
        acks = (ack for ack in self.row_acks() if ack.file == op.file and ack.start < op.end)
        return next((ack for ack in acks if op.start < self.history.delivered(ack, op.client)), None)

    def endings(self):
        """Yields each operation that has shown an ending, with that ending."""
        for op in self.ops:
            if op.kind == "status" and op.result in ENDINGS:
                yield op, op.result
            elif op.kind in ("ack", "reject", "cancel") and op.result == 1:
                yield op, {"ack": "done", "reject": "dead", "cancel": "cancelled"}[op.kind]

    def ended_by(self):
        """Returns a time by which the server certainly had an ending."""
        acks = ((op, state == "done" and self.outbox_ack(op)) for op, state in self.endings())
        return min((self.history.delivered(ack) if ack else op.end for op, ack in acks), default=inf)

    def same_key(self):
        jobs = self.history.jobs.values() if self.spec.key else ()
        twins = (other for other in jobs if (other.spec.topic, other.spec.key) == (self.spec.topic, self.spec.key))
        return [other for other in twins if other is not self and other.final]

    def stands_in(self, send):
        """Tells whether the job may have been unfinished for that send. One that the send's own ack settles is not."""
        settled = send.kind == "ack" and send.job == self.name
        return not settled and self.send.start < self.history.delivered(send) and self.ended_by() > send.start

    def was_dropped(self):
        """Tells whether a transaction's send may have been dropped as a duplicate after it had returned a new id."""
        was_stored = self.of("claim") or any(op.result == 1 for op in self.of("cancel"))
        if not self.send or self.send.route == "call" or was_stored:
            return False
        stored = (other for other in self.same_key() if other.of("claim", "cancel", "delete"))
        return any(other.stands_in(self.send) for other in stored)

    def earliest(self, state):
        """Returns the time at which the first possible cause of that ending began, or infinity."""
        kinds = {"done": ["ack"], "cancelled": ["cancel", "delete"], "dead": ["reject"]}[state]
        times = [op.start for op in self.of(*kinds) if op.may_apply]
        if state == "cancelled" and self.was_dropped():
            times.append(self.send.start)
        if state == "dead":
            times += [op.start for op in self.of("retry") if op.may_apply and op.attempt >= self.spec.max_attempts]
            times.append(self.lease_end(self.spec.max_attempts))
            if self.spec.on_failure != "run":
                times += [m.earliest_end(["dead", "cancelled"]) for m in self.history.members[self.spec.wait_for]]
        return min(times, default=inf)

    def earliest_end(self, states=ENDINGS):
        """Returns a time before which the job certainly had none of these endings."""
        had = {self.final, "dead"} if any(map(self.lapsed, self.row_acks())) else {self.final}
        return min(map(self.earliest, had.intersection(states)), default=inf)

    def stored_by(self, file=None):
        """Returns a time by which a send had committed the job, so that this file or else the server had it."""
        if self.spec.event:  # An outbox has only the event, and a Java node's event is copied later.
            return min((claim.end for claim in self.of("claim")), default=inf)
        sends = [op for op in self.of("send") if op.result == 1]
        if self.send and self.send.result == 1 and (self.final or not self.spec.key):
            sends.append(self.send)
        return min((op.end if op.file == file else self.history.delivered(op) for op in sends), default=inf)

    def must_be_known(self, op):
        """Tells whether the operation had to find the job. A replaced primary lacks what was sent to its successor."""
        stored = self.stored_by(op.file)
        stranded = (fault for fault in self.history.kinds["isolation"] if fault.file == op.file != self.send.file)
        return stored < op.start and not any(fault.start < stored and op.start < fault.end for fault in stranded)


class History:
    def __init__(self, ops):
        self.jobs, self.members, self.kinds = {}, defaultdict(list), defaultdict(list)
        for op in sorted(ops, key=lambda op: op.start):
            self.kinds[op.kind].append(op)
            if op.job:
                self.job(op.job).ops.append(op)
            for spec in op.sends:
                job = self.job(spec.name)
                job.spec, job.send = spec, op
                if spec.part_of:
                    self.members[spec.part_of].append(job)

    def job(self, name):
        return self.jobs.setdefault(name, Job(self, name))

    def delivered(self, op, client=None):
        """Returns a time by which the server had the writes of a successful operation.

        With a client, it is a time by which that process knew it. Until then its msg_pending and msg_status show them.
        """
        if op.route != "row":
            return op.end
        names = {op.job, *(spec.event or spec.name for spec in op.sends)}
        looks = (look for look in self.kinds["outbox"] if look.file == op.file and look.start >= op.end)
        clear = (look for look in looks if not look.error and names.isdisjoint(look.result))
        return next((look.end for look in clear if client in (None, look.client)), inf)

    def may_be_stale(self, op):
        return any(fault.start < op.end and op.start < fault.end for fault in self.kinds["isolation"])

    def story(self, *jobs):
        """Returns the operations of these jobs and the isolations, one on each line."""
        ops = {op for job in jobs for op in [job.send, *job.ops] if op}.union(self.kinds["isolation"])
        return "\n".join(
            f"  {op}" + (f" delivered={self.delivered(op)}" if op.route == "row" and op.result else "")
            for op in sorted(ops, key=lambda op: op.start)
        )
