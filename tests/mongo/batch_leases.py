"""Writes the documents that version 0.1.0 left for a large claim."""

import secrets

from harness import HOUR_MS, date, java_message, now_ms


def write_lease(case, values, done=False, lease_ms=HOUR_MS, messages="msg", leases="msg_leases", also_ids=()):
    """Inserts a claimed job of the topic 'work' for each value, and their lease. Returns the ids and the token."""
    token, until = secrets.token_hex(12), date(now_ms() + lease_ms)
    claim = {"state": "claimed", "token": token, "owner": "old", "since": date(now_ms() - HOUR_MS), "until": until}
    fields = {"exclusive": True, "ttl_ms": 0, "processed_by": ["old"]}
    jobs = [
        java_message("work", value=value, sq={**claim, "attempts": 1, "lease": True, "key": value}, **fields)
        for value in values
    ]
    ids = [job["_id"]["$oid"] for job in jobs]
    lease = {"_id": token, "in": messages, "ids": [{"$oid": each} for each in (*ids, *also_ids)], "until": until}
    if done:
        lease |= {"done": True, "at": date(now_ms()), "mark": "m"}
    case.admin.insert(case.database, messages, *jobs)
    case.admin.insert(case.database, leases, lease)
    return ids, token
