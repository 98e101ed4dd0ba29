"""The guarantees about finished jobs, as a pure function of a history without redrives.

Each rule yields a complaint about one job, followed by any other jobs that it involves. The only exceptions are
Job.overruled and Job.lapsed, the two cases of an acknowledgement that waits in an outbox, and the replaced primary
of Job.must_be_known.
"""

from collections import Counter
from typing import NamedTuple

from history import ENDINGS, History


class Violation(NamedTuple):
    rule: str
    text: str


def endings_are_final(job):
    for op, state in job.endings():
        if state == "done":
            ack = job.outbox_ack(op)
            excused = ack and job.overruled(ack)
        else:
            late = (ack for ack in job.row_acks() if job.lapsed(ack) and op.start < job.history.delivered(ack))
            excused = state == "dead" and job.final == "done" and any(late)
        if state != job.final and not excused:
            yield (f"was {state} at {op.end}, but ended as {job.final}",)


def ended_jobs_do_not_look_alive(job):
    ended = job.ended_by()
    for op in job.of("status"):
        if op.start <= ended or op.error or op.result in ENDINGS or job.history.may_be_stale(op):
            continue
        if op.result != "pending" or op.file != job.send.file or op.start > job.history.delivered(job.send, op.client):
            yield (f"had ended by {ended}, but was {op.result} at {op.start}",)


def ended_jobs_are_not_delivered(job):
    for claim in job.of("claim"):
        for op, state in job.endings():
            ack = state == "done" and job.outbox_ack(op)
            excused = ack and job.lapsed(ack) and claim.file != ack.file and claim.start < job.history.delivered(ack)
            if claim.start > op.end and not excused:
                yield (f"was {state} at {op.end}, but was claimed at {claim.start}",)


def endings_have_causes(job):
    """This rule also finds a msg_cancel that returned 0 but cancelled, and a failed claim that killed its job."""
    for op in job.of("status", "final"):
        if op.result in ENDINGS and job.earliest(op.result) > op.end:
            yield (f"was {op.result} at {op.end} without a cause",)


def sent_jobs_are_known(job):
    for op in job.of("status"):
        if op.result is None and not op.error and job.must_be_known(op):
            yield (f"was unknown at {op.start}",)


def cancel_tells_the_truth(job):
    cancels = [op for op in job.of("cancel") if op.result == 1]
    if len(cancels) > 1:
        yield ("was cancelled twice",)
    if {op.file for op in cancels} & {ack.file for ack in job.row_acks()}:
        yield ("was cancelled from the file that committed its acknowledgement",)
    for op in job.of("cancel"):
        acked = any(ack.file == op.file and ack.start < op.end for ack in job.row_acks())
        if op.result == 0 and job.must_be_known(op) and op.end < job.earliest_end() and not acked:
            yield (f"was unfinished when msg_cancel returned 0 at {op.end}",)


def committed_jobs_finish(job):
    if job.final and job.final not in ENDINGS:
        yield (f"stayed {job.final}",)
    if not job.final and (any(op.result == 1 for op in job.of("send")) or (sent(job) and not job.spec.key)):
        yield ("was lost",)
    if not job.final and sent(job) and job.spec.key:
        others = job.same_key()
        if not any(other.stands_in(job.send) for other in others):
            yield "was dropped although its key had no unfinished job", *others


def only_committed_jobs_exist(job):
    if len(job.of("final")) > 1:
        yield ("was stored twice",)
    if (job.final or job.of("claim")) and not (job.send and job.send.may_apply):
        yield ("exists although its transaction did not commit",)


def events_reach_all_subscriptions(job):
    """The jobs of an event exist together or not at all, even if its send has failed."""
    if job.spec.event and not job.final:
        siblings = [job.history.jobs[spec.name] for spec in job.send.sends if spec.event == job.spec.event]
        if not sent(job) and any(sibling.of("final", "claim") for sibling in siblings):
            yield "is missing although its event has made a job", *siblings


def rows_commit_once(job):
    rows = [(row.file, row.label) for row in job.of("row")]
    if Counter(rows) != Counter((ack.file, ack.label) for ack in job.row_acks()):
        yield ("does not have exactly the rows of its committed acknowledgements",)
    if len(rows) > len(dict(rows)):
        yield ("has two rows in one file",)


def one_acknowledgement_takes_effect(job):
    """The job's result names the acknowledgement that ended it. That one has all its sends, and no other has any."""
    result = next((op.label for op in job.of("final")), None)
    lapsed = [ack for ack in job.row_acks() if job.lapsed(ack)]
    for ack in job.of("ack"):
        successors = [job.history.jobs[spec.name] for spec in ack.sends]
        if ack.label and ack.label == result:
            if not all(successor.final or successor.spec.key for successor in successors):
                yield f"was ended by {ack.label} without its sends", *successors
        elif (ack.label and ack.result == 1) or any(successor.final for successor in successors):
            rivals = [late for late in lapsed if late is ack or late.attempt < ack.attempt]
            if not rivals and not job.overruled(ack):
                yield f"has the effects of {ack.label}, which did not end it", *successors


def waiting_jobs_wait(job):
    for claim in job.of("claim"):
        for member in job.history.members[job.spec.wait_for]:
            # A member that has gone before the waiting job was stored, or was never stored, fails nobody.
            ends_unseen = member.earliest("cancelled") <= job.stored_by()
            allowed = ENDINGS if job.spec.on_failure == "run" else ("done", "cancelled") if ends_unseen else ("done",)
            if member.final and counts_for(member, job) and member.earliest_end(allowed) > claim.end:
                yield f"started at {claim.end}, before {member.name} had finished", member


def jobs_that_stay_keep_their_members(job):
    if job.final and (job.spec.key or job.spec.id):
        for member in job.history.members[job.spec.wait_for]:
            if member.send is job.send and not member.final:
                yield f"stayed without {member.name}", member


def keys_have_one_unfinished_job(job):
    for other in job.same_key():
        both_stored = max(min([j.stored_by(), *(claim.end for claim in j.of("claim"))]) for j in (job, other))
        if job.final and job.name < other.name and both_stored < min(job.earliest_end(), other.earliest_end()):
            yield f"was unfinished beside {other.name} at {both_stored}", other


def failed_claims_cost_no_attempt(job):
    """An attempt that no worker saw is lost only if its whole lease passed."""
    attempt, since = 0, job.send.start if job.send else 0
    for claim in sorted(job.of("claim"), key=lambda op: op.result):
        unseen = claim.result - attempt - 1
        if unseen < 0 or (unseen and since + unseen * job.lease_s > claim.end):
            yield (f"went from attempt {attempt} to attempt {claim.result}",)
        attempt, since = claim.result, claim.start


def sent(job):
    return job.send and job.send.result == 1


def counts_for(member, waiting):
    """A member counts if it was sent before or with the waiting job, or with the ack of a member that counts."""
    send = member.send
    if send is waiting.send or member.stored_by(waiting.send.file) < waiting.send.start:
        return True
    parent = member.history.jobs[send.job] if send.kind == "ack" else None
    in_time = parent and not parent.lapsed(send) and not parent.overruled(send)
    return in_time and parent.spec.part_of == member.spec.part_of and counts_for(parent, waiting)


RULES = (
    endings_are_final,
    ended_jobs_do_not_look_alive,
    ended_jobs_are_not_delivered,
    endings_have_causes,
    sent_jobs_are_known,
    cancel_tells_the_truth,
    committed_jobs_finish,
    only_committed_jobs_exist,
    events_reach_all_subscriptions,
    rows_commit_once,
    one_acknowledgement_takes_effect,
    waiting_jobs_wait,
    jobs_that_stay_keep_their_members,
    keys_have_one_unfinished_job,
    failed_claims_cost_no_attempt,
)


def check(ops):
    """Returns the first violation of each rule by each job, with the history of the jobs that it involves."""
    history, violations = History(ops), []
    for job in history.jobs.values():
        for rule in RULES:
            for complaint, *others in rule(job):
                text = f"{rule.__name__}: {job.name} {complaint}\n{history.story(job, *others)}"
                violations.append(Violation(rule.__name__, text))
                break
    return violations
