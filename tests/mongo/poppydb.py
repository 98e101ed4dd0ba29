"""A `Between` that lets a MongoDB answer as PoppyDB 7.0.0 does, where the two are known to differ."""

import re
import struct

import wire
from between import Imitation

PROCESS_ID = "the first process"
UNKNOWN_OPERATORS = "$sampleRate", "$toHashedIndexKey"
NOW, MISSING_FIELD = b"$$NOW\0", b"$_NOW\0"  # An expression takes a missing field for null.
# Each of these names has the length of the one that it replaces, so that the reply keeps its size.
RENAMED = {
    b"setName\0": b"poppyDB\0",
    b"postBatchResumeToken\0": b"postBatchUnusedField\0",
    b"topologyVersion\0": b"topologyUnknown\0",
}
HELLO, UNKNOWN_COMMAND = b"\x10hello\0", b"\x10olleh\0"
ANY_PATTERN, OTHER_PATTERN, NO_PATTERN = rb"keyPattern\0", rb"keyPattern\0(?!....\x10_id\0)", b"keyUnknown\0"


def ignores_local_field(value):
    """Tells whether a part of a request has a $lookup with both a pipeline and a localField."""
    if isinstance(value, dict):
        return {"localField", "pipeline"} <= value.keys() or any(map(ignores_local_field, value.values()))
    return isinstance(value, list) and any(map(ignores_local_field, value))


def refusal_of(command):
    """Returns an error's text if PoppyDB refuses the command or gives a wrong answer to it, and otherwise None."""
    request = wire.decode(command.body)
    if ignores_local_field(request):
        return "the pipeline of this $lookup would get all documents"
    if command.name == "getMore" and b"\x12batchSize\0" in command.body:
        return "the batchSize of an aggregation's getMore must have 32 bits"
    if request.get("writeConcern", {}).get("j"):
        return "cannot use 'j' option when a host does not have journaling enabled"
    unknown = [name for name in UNKNOWN_OPERATORS if f"{name}\0".encode() in command.body]
    return f"unknown operator: {unknown[0]}" if unknown else None


def times_outside_updates(message, at=wire.BODY_OFFSET, operator=""):
    """Yields the position of each $$NOW that is an operand, outside an update's changes and a message's map."""
    for kind, name, start, end in wire.elements(message, at):
        if kind == wire.STRING and message[start + 4 : end] == NOW and operator not in ("$in", "$literal", ""):
            yield start + 4
        elif kind in (wire.DOCUMENT, wire.ARRAY) and name not in ("u", "update", "map_value"):
            yield from times_outside_updates(message, start, name if name.startswith("$") else "")


def with_duplicates_as_in_poppydb(reply, command):
    """PoppyDB names only the index on _id, and only in an unordered insert. An ordered one blames index 0."""
    reply = reply.replace(b"index: _id_ dup key", b"Duplicate _id! Key ")
    if command.name == "insert" and wire.decode(command.body).get("ordered") is False:
        return re.sub(OTHER_PATTERN, NO_PATTERN, reply, flags=re.DOTALL)
    if command.name == "insert":
        reply = re.sub(rb"\x10index\0....", b"\x10index\0" + bytes(4), reply, flags=re.DOTALL)
    return re.sub(ANY_PATTERN, NO_PATTERN, reply)


class PoppyDbProxy(Imitation):
    """`mistreated` lists the commands that it has refused, or in which it has taken $$NOW for null.

    `heartbeats` counts the refused heartbeats, after each of which the driver closes all its connections.
    """

    def __init__(self, host, version="7.0.0", **how):
        super().__init__(host, **how)
        self.version, self.mistreated, self.heartbeats = version, [], 0

    def error_for(self, command, message):
        if text := refusal_of(command):
            self.mistreated.append(command)
            return {"code": 2, "codeName": "BadValue", "errmsg": text}
        return super().error_for(command, message)

    def admit(self, client, message, command, is_held):
        message = super().admit(client, message, command, is_held)
        if not command and HELLO in message:
            self.heartbeats += 1
            return message.replace(HELLO, UNKNOWN_COMMAND)
        if command and NOW in message and (times := list(times_outside_updates(message))):
            self.mistreated.append(command)
            for at in times:
                message = message[:at] + MISSING_FIELD + message[at + len(NOW) :]
        return message

    def translate(self, reply, command):
        if command and command.name == "buildInfo":
            return wire.message_of({"version": self.version, "ok": 1.0}, answers=wire.int32_at(reply, 8))
        if command and command.name == "hello":
            body = wire.body_of(reply)
            more = wire.document_of([body[4:-1], wire.encode_element("poppyCapabilities", {"processId": PROCESS_ID})])
            reply = struct.pack("<i", wire.BODY_OFFSET + len(more)) + reply[4 : wire.BODY_OFFSET] + more
        for name, other in RENAMED.items():
            reply = reply.replace(name, other)
        if command and b"writeErrors\0" in reply:
            return with_duplicates_as_in_poppydb(reply, command)
        return reply
