"""A MongoDB server of the test's own, on which every client has to log in."""

from collections.abc import Iterator
from contextlib import contextmanager

from installed import Case

# isort: split
import mongod  # The module `installed` puts its folder on the path.


@contextmanager
def root_of_new_server(case: Case) -> Iterator[tuple[str, mongod.Admin]]:
    """Yield the server's address and a connection as root. The server runs until the test ends."""
    key = case.folder / "key"
    key.touch(0o600)
    key.write_text("0123456789abcdef")
    [server] = case.enterContext(mongod.Cluster(nodes=1, args=["--keyFile", str(key)])).nodes
    with server.admin() as admin:
        admin.run("admin", {"createUser": "root", "pwd": "r", "roles": ["root"]})
    with mongod.Admin(f"mongodb://root:r@{server.name}/?directConnection=true") as admin:
        yield server.name, admin
