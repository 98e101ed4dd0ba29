"""An Alembic plugin that keeps the extension's tables out of generated migrations.

Every start of Alembic imports this module, whatever the database. It therefore lies outside the package sqlite_msg,
which is slow to import and needs the module sqlite3.
"""

import logging
from collections.abc import Iterator
from types import ModuleType

# Importing Alembic loads this module, so these imports have to be lazy.
lazy from alembic.autogenerate.api import AutogenContext
lazy from alembic.operations.ops import UpgradeOps
lazy from alembic.runtime.plugins import Plugin
lazy from alembic.util import DispatchPriority, PriorityDispatchResult

# The names are exact, because a pattern could match a table of the application.
TABLES = frozenset(
    {
        "msg_store",
        "msg_store_claim",
        "msg_store_counter",
        "msg_store_dependency",
        "msg_store_depth",
        "msg_store_depth_message",
        "msg_store_depth_sender",
        "msg_store_destination",
        "msg_store_floor",
        "msg_store_holder",
        "msg_store_key",
        "msg_store_lane",
        "msg_store_lapsed",
        "msg_store_listener",
        "msg_store_message",
        "msg_store_node",
        "msg_store_outbox",
        "msg_store_progress",
        "msg_store_ready",
        "msg_store_record",
        "msg_store_run",
        "msg_store_seen",
        "msg_store_step",
        "msg_store_undecided",
    }
)

log = logging.getLogger("alembic.autogenerate.sqlite_msg")


def remove_operations(
    _context: AutogenContext, upgrade: UpgradeOps, _schemas: set[str | None]
) -> PriorityDispatchResult:
    """Removes the operations on the extension's tables. Alembic derives the downgrade from those that remain."""
    kept = [operation for operation in upgrade.ops if getattr(operation, "table_name", None) not in TABLES]
    if len(kept) < len(upgrade.ops):
        log.info("Ignoring the changes to the msg_store tables and their indexes, which belong to sqlite-msg")
    upgrade.ops[:] = kept
    return PriorityDispatchResult.CONTINUE


class PluginModule(ModuleType):
    """Alembic 1.18.0 to 1.20.0 iterate over the entry point, and later versions expect it to be a module.

    The package does not depend on Alembic, so pip cannot rule out the former, which would fail on every start.
    """

    def __iter__(self) -> Iterator[ModuleType]:
        yield self

    def setup(self, plugin: Plugin) -> None:
        plugin.add_autogenerate_comparator(
            remove_operations, "schema", "sqlite_msg", qualifier="sqlite", priority=DispatchPriority.LAST
        )


plugin = PluginModule(__name__)
