"""A `Between` that answers as the tiers Free and Flex of MongoDB Atlas do, according to their documentation.

It does not imitate their quotas of operations, connections, collections and bytes. Atlas does not document most texts
of its errors, so they follow what its users have reported, or else are made up.
"""

import re
import struct

import wire
from between import Imitation

MOST_STAGES, MOST_LEVELS, MOST_AGGREGATE_MS = 50, 50, 300_000
MOST_DATABASE_BYTES, MOST_NAMESPACE_BYTES = 38, 95
# Only the server can limit a sort, so it needs these arguments.
SERVER_ARGS = ["--setParameter", f"internalQueryMaxBlockingSortMemoryUsageBytes={32 << 20}"]
UNAUTHORIZED, AUTHENTICATION_FAILED, ATLAS_ERROR = 13, 18, 8000

# Atlas also lists internal and removed commands, and `authenticate`, which it needs for its own logins by certificate.
UNSUPPORTED_COMMANDS = re.compile(
    r"kill(Sessions|AllSessions\w*)|replSet\w+|planCache\w+|(create|update)(User|Role)|dropRole|(grant|revoke)\w+"
    r"|dropAll\w+|usersInfo|invalidateUserCache|set(Parameter|ClusterParameter|FeatureCompatibilityVersion)"
    r"|setDefaultRWConcern|profile|appendOplogNote|applyOps|autoCompact|compact|cleanupOrphaned|cloneCollectionAsCapped"
    r"|dataSize|dbHash|dropConnections|fsync|fsyncUnlock|getDiagnosticData|getShardMap|hostInfo|lockInfo|logRotate"
    r"|logApplicationMessage|mapReduce|reIndex|shutdown|validate"
)
READABLE_PARAMETERS = {"authSchemaVersion", "authenticationMechanisms"}
UNSUPPORTED_STAGES = {"$currentOp", "$listLocalSessions", "$listSessions", "$planCacheStats"}
UNSUPPORTED_OPERATORS = {"$where", "$function", "$accumulator"}
FAILED = wire.encode_element("ok", 0.0)
READS, WRITES = {"find", "aggregate", "count", "distinct"}, {"insert", "update", "delete", "findAndModify"}
DENIAL = re.compile(r'not authorized on (?P<database>\S+) to execute command \{ (?P<name>\w+): (?:"(?P<target>[^"]*))?')


def atlas_error(text):
    return {"errmsg": text, "code": ATLAS_ERROR, "codeName": "AtlasError"}


def not_in_tier(what):
    return what, f"{what} is not allowed in this atlas tier"


def nested_in(value):
    """Yields the value and everything within it, except the contents of literals."""
    unvisited = [value]
    while unvisited:
        yield (value := unvisited.pop())
        if isinstance(value, dict):
            unvisited += [each for key, each in value.items() if key != "$literal"]
        elif isinstance(value, list):
            unvisited += value


def levels_of(value):
    if not isinstance(value, (dict, list)):
        return 0
    return 1 + max(map(levels_of, value.values() if isinstance(value, dict) else value), default=0)


def with_subpipelines(pipeline):
    if not isinstance(pipeline, list):
        return
    yield pipeline
    for stage in pipeline:
        for name, argument in stage.items():
            if name in ("$unionWith", "$lookup") and isinstance(argument, dict):
                yield from with_subpipelines(argument.get("pipeline"))
            elif name == "$facet":
                for branch in argument.values():
                    yield from with_subpipelines(branch)


# Each of the following checks yields pairs of a reason and an error's text.


def check_command(name, request):
    if UNSUPPORTED_COMMANDS.fullmatch(name):
        yield name, f"CMD_NOT_ALLOWED: {name}"
    if name == "getParameter" and not READABLE_PARAMETERS & request.keys():
        yield not_in_tier(name)
    if name == "find" and request.get("noCursorTimeout"):
        yield "noCursorTimeout", "noTimeout cursors are disallowed in this atlas tier"
    if name == "aggregate" and request.get("maxTimeMS", 0) > MOST_AGGREGATE_MS:
        yield "maxTimeMS", f"maxTimeMS greater than {MOST_AGGREGATE_MS} is not allowed in this atlas tier"


def check_names(name, request):
    database, collection = request["$db"], request[name]
    if len(database.encode()) > MOST_DATABASE_BYTES:
        limit = f"Max database name length is {MOST_DATABASE_BYTES} bytes."
        yield "database", f"Database name {database} is too long. {limit}"
    if not isinstance(collection, str):
        return
    namespace = request["to"] if name == "renameCollection" else f"{database}.{collection}"
    if len(namespace.encode()) > MOST_NAMESPACE_BYTES:
        yield "namespace", f"Namespace {namespace} is too long. Max namespace length is {MOST_NAMESPACE_BYTES} bytes."
    is_readable = database == "config" or namespace == "local.oplog.rs"
    if database in ("admin", "config", "local") and (name in WRITES or (name in READS and not is_readable)):
        yield "system database", f"(Unauthorized) not authorized on {database} to execute command {name}"


def check_pipelines(name, request):
    """The limit of stages also applies to an update that is a pipeline."""
    outermost = [request.get("pipeline"), request.get("update"), *(each["u"] for each in request.get("updates", ()))]
    for pipeline in (pipeline for each in outermost for pipeline in with_subpipelines(each)):
        if len(pipeline) > MOST_STAGES:
            yield "stages", f"Pipeline length greater than {MOST_STAGES} not supported"
        yield from (not_in_tier(key) for stage in pipeline for key in stage if key in UNSUPPORTED_STAGES)


def check_change_stream(name, request):
    pipeline = request.get("pipeline")
    if not pipeline or "$changeStream" not in pipeline[0]:
        return
    for value in nested_in([stage.get("$match") for stage in pipeline]):
        if isinstance(value, dict) and isinstance(test := value.get("ns.db"), dict) and "$regex" not in test:
            yield "ns.db", "Error validating $match value for change streams. ns.db must be a string or a regex"


def check_contents(name, request):
    if name == "insert":
        if levels_of(request.get("documents")) - 1 > MOST_LEVELS:
            yield "levels", f"Documents with more than {MOST_LEVELS} nested levels are not allowed in this atlas tier"
        return
    for value in nested_in(request):
        if isinstance(value, dict):
            yield from map(not_in_tier, UNSUPPORTED_OPERATORS & value.keys())
        elif isinstance(value, str) and value.partition(".")[0] == "$$USER_ROLES":
            yield not_in_tier("$$USER_ROLES")


CHECKS = check_command, check_names, check_pipelines, check_change_stream, check_contents


def without_disk_use(message):
    """Sets allowDiskUse to false. It is not enough to remove that option, whose default is true from MongoDB 6.0 on."""
    body = wire.body_of(message)
    elements = {name: wire.element_of(kind, name, body[start:end]) for kind, name, start, end in wire.elements(body)}
    elements["allowDiskUse"] = wire.encode_element("allowDiskUse", False)
    changed = wire.document_of(elements.values())
    rest = message[4 : wire.BODY_OFFSET] + changed + message[wire.BODY_OFFSET + len(body) :]
    return struct.pack("<i", 4 + len(rest)) + rest


def text_of_denial(reply):
    """Returns the text with which Atlas would refuse the user, if the server's reply does that."""
    if reply.get("code") == AUTHENTICATION_FAILED:
        return "bad auth : authentication failed"
    if reply.get("code") != UNAUTHORIZED:
        return None
    if found := DENIAL.match(reply["errmsg"]):
        return f"user is not allowed to do action [{found['name']}] on [{found['database']}.{found['target'] or ''}]"
    return f"(Unauthorized) {reply['errmsg']}"


class Atlas(Imitation):
    """`refused` lists a reason and the `Command` for each error with the code 8000.

    The reason is the name of what Atlas lacks, such as "killSessions" or "$currentOp", or of a limit, such as "stages".
    It is "denied" if the server has refused the user.
    """

    def __init__(self, host, **how):
        super().__init__(host, **how)
        self.refused = []

    def error_for(self, command, message):
        request = wire.request_of(message)
        for check in CHECKS:
            for reason, text in check(command.name, request):
                self.refused.append((reason, command))
                return atlas_error(text)
        return super().error_for(command, message)

    def admit(self, client, message, command, is_held):
        message = super().admit(client, message, command, is_held)
        return without_disk_use(message) if message and command and command.name in ("find", "aggregate") else message

    def translate(self, reply, command):
        """Gives a denial the code and the text of Atlas."""
        if not wire.is_op_msg(reply) or FAILED not in reply:
            return reply
        if not (text := text_of_denial(wire.decode(reply, wire.BODY_OFFSET))):
            return reply
        self.refused.append(("denied", command))
        return wire.message_of({"ok": 0.0, **atlas_error(text)}, answers=wire.int32_at(reply, 8))
