"""msg.dll in sqlite3.exe, with MongoDB servers and a msg.so that run on Linux. tests/ci/wine.sh runs this file."""

import hashlib
import json
import os
import secrets
import ssl
import struct
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from urllib.parse import quote

sys.path.insert(1, str(Path(__file__).parents[1] / "support"))
import certificates
import mongod

WINDOWS = os.environ["SQLITE3"], os.environ["MSG_SO"]
LINUX = "sqlite3", os.environ["MSG_LINUX_SO"]
PATIENCE_S = 120
ROUND_TRIP = "SELECT msg_enqueue('t', zeroblob(300000)); SELECT length(value) FROM msg_claim('t');"


class Case(unittest.TestCase):
    def setUp(self):
        self.folder = self.enterContext(tempfile.TemporaryDirectory())

    def run_sql(self, system, uri, sql, **settings):
        """Returns the last line that the shell prints, which is the error if there is one."""
        shell, library = system
        script = f".load {library}\nSELECT msg_open('env:TARGET', '{json.dumps(settings)}');\n{sql}\n"
        how = {"cwd": self.folder, "env": {**os.environ, "TARGET": uri}, "encoding": "utf-8", "timeout": PATIENCE_S}
        command = [shell, "-bail", Path(library).name + ".db"]
        done = subprocess.run(command, input=script, capture_output=True, check=False, **how)
        self.status = done.returncode
        return (done.stdout + done.stderr).splitlines()[-1]

    def check_exits(self, uri):
        """With a status, `.exit` ends the shell without closing its connection. A hang exceeds PATIENCE_S."""
        sql = """SELECT msg_monitor(10), msg_await('news', 10);
            BEGIN; CREATE TABLE IF NOT EXISTS orders(n); SELECT msg_enqueue('exit', 1); COMMIT; SELECT msg_flush();
            SELECT * FROM msg_claim('exit'); SELECT 'done';"""
        for status in 0, 7:
            self.assertEqual(self.run_sql(WINDOWS, uri, f"{sql}\n.exit {status}"), "done")
            self.assertEqual(self.status, status)


class Plain(Case):
    def setUp(self):
        super().setUp()
        self.uri = mongod.with_database(mongod.shared_uri(), "windows_" + secrets.token_hex(4))

    def test_values_pass_between_windows_and_linux(self):
        values = "(VALUES (9223372036854775807), (-4294967297), (0.1), (1e300), (9e999), ('é日本😀'), (x'000a1aff'))"
        document = '{"long":9007199254740993,"reals":[0.1,1e+300,1e-07]}'
        send = f"SELECT msg_enqueue('t', column1, '{{\"map\": {document}}}') FROM {values};"
        receive = f"SELECT sum(value IN {values}), group_concat(DISTINCT map) FROM msg_claim('t', 9);"
        for sender, receiver in (WINDOWS, LINUX), (LINUX, WINDOWS):
            self.run_sql(sender, self.uri, send)
            self.assertEqual(self.run_sql(receiver, self.uri, receive), "7|" + document)

    def test_compressors(self):
        admin = self.enterContext(mongod.Admin(self.uri))
        for name in "snappy", "zlib", "zstd":
            self.assertEqual(self.run_sql(WINDOWS, f"{self.uri}&compressors={name}", ROUND_TRIP), "300000")
            counts = admin.run("admin", {"serverStatus": 1})["network"]["compression"][name]
            self.assertGreater(counts["decompressor"]["bytesOut"], 300000)
            self.assertGreater(counts["compressor"]["bytesIn"], 300000)

    def test_a_later_process_delivers_the_outbox(self):
        sql = """BEGIN; SELECT msg_enqueue('t', 1); ROLLBACK; BEGIN; SELECT msg_enqueue('t', 2); COMMIT;
            SELECT count(*) FROM msg_pending;\n.exit 7"""
        unreachable = self.uri.replace("replicaSet=", "replicaSet=other")
        self.assertEqual(self.run_sql(WINDOWS, unreachable, sql, offline=True), "1")
        self.assertEqual(self.run_sql(WINDOWS, self.uri, "SELECT msg_flush();"), "0")
        self.assertEqual(self.run_sql(LINUX, self.uri, "SELECT group_concat(value) FROM msg_jobs;"), "2")

    def test_exits(self):
        self.check_exits(self.uri)


class Secure(Case):
    @classmethod
    def setUpClass(cls):
        cls.ca, how = certificates.for_cluster(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.cluster = cls.enterClassContext(mongod.Cluster(**how))
        cls.without_ca = f"mongodb://{cls.cluster.nodes[0].name}/shop?tls=true"
        cls.uri = f"{cls.without_ca}&tlsCAFile={cls.ca}"

    def test_scram_with_a_password_that_needs_normalization(self):
        password = "pa\u0308ss日本\u2168"
        with self.cluster.nodes[0].admin() as admin:
            admin.run("shop", {"createUser": "shop", "pwd": password, "roles": ["readWrite"]})
        for mechanism in "SCRAM-SHA-1", "SCRAM-SHA-256":
            uri = self.uri.replace("//", "//shop:{}@") + "&authMechanism=" + mechanism
            self.assertEqual(self.run_sql(WINDOWS, uri.format(quote(password)), ROUND_TRIP), "300000")
            self.assertIn("AUTH", self.run_sql(WINDOWS, uri.format("wrong"), ""))

    def test_a_ca_file_is_trusted_only_where_it_is_named(self):
        self.assertEqual(self.run_sql(WINDOWS, self.uri, ROUND_TRIP), "300000")
        self.assertIn("certificate verify failed", self.run_sql(WINDOWS, self.without_ca, ""))

    def test_the_certificate_store_of_windows_is_trusted(self):
        der = ssl.PEM_cert_to_DER_cert(Path(self.ca).read_text())
        digest = hashlib.sha1(der).digest()
        key = rf"HKCU\Software\Microsoft\SystemCertificates\CA\Certificates\{digest.hex().upper()}"
        # A stored certificate is a list of properties, of which 3 is its hash and 32 its content.
        blob = b"".join(struct.pack("<3I", kind, 1, len(data)) + data for kind, data in [(3, digest), (32, der)])
        subprocess.check_call(["wine", "reg", "add", key, "/f", "/v", "Blob", "/t", "REG_BINARY", "/d", blob.hex()])
        self.addCleanup(subprocess.check_call, ["wine", "reg", "delete", key, "/f"])
        self.assertEqual(self.run_sql(WINDOWS, self.without_ca, ROUND_TRIP), "300000")

    def test_exits(self):
        self.check_exits(self.uri)


if __name__ == "__main__":
    if not mongod.shared_uri():
        sys.exit(mongod.SKIPPED)
    unittest.main()
