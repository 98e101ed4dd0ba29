"""server.py COMMAND...: runs a command with a MongoDB that demands a password, as the user root."""

import os
import secrets
import subprocess
import sys
import tempfile

from mongod_cluster import Cluster

with tempfile.NamedTemporaryFile("w", prefix="msg-test-key-") as key:
    print(secrets.token_hex(32), file=key, flush=True)
    with Cluster(args=["--keyFile", key.name], cache_gb=1) as cluster:
        with cluster.primary().admin() as admin:
            admin.run("admin", {"createUser": "root", "pwd": "secret", "roles": ["root"]})
        cluster.credentials = "root:secret@"
        sys.exit(subprocess.call(sys.argv[1:], env={**os.environ, "MSG_TEST_MONGODB_URI": cluster.uri()}))
