"""The SQL scripts that the build copies into the package."""

from pathlib import Path


def script_path(name: str = "") -> str:
    """Return the path of an SQL script, such as "migrate_bridge.sql", or without a name their folder."""
    return str(Path(__file__).parent.with_name("sql") / name)
