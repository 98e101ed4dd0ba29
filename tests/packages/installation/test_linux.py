"""The prebuilt Linux libraries, in an sqlite3 that runs on glibc 2.28 and in one that runs on musl."""

import os
import socketserver
import struct
import sys
import tempfile
import threading
import uuid
from pathlib import Path
from unittest import enterModuleContext
from urllib.parse import quote

from installed import MONGODB, SOURCE, WORK, Case, column, needs

sys.path.append(str(SOURCE / "tests/support"))
import certificates
import mongod

# SASLprep turns the Roman numeral into two letters, so a client without it fails to log in.
PASSWORD = "pässwört\u2168"
DEBIAN = "ssl/certs/ca-certificates.crt"
ROUND_TRIP = (
    "SELECT msg_enqueue('jobs', printf('%.*c', 100000, 'x')) IS NOT NULL;"
    "SELECT length(value), msg_ack(id, token) FROM msg_claim('jobs');"
)


class Server:
    """A MongoDB server that demands TLS and knows one user."""

    @classmethod
    def start(cls):
        ca, how = certificates.for_cluster(enterModuleContext(tempfile.TemporaryDirectory()))
        cls.other, _ = certificates.for_cluster(enterModuleContext(tempfile.TemporaryDirectory()))
        cls.ca = Path(ca)
        [cls.node] = enterModuleContext(mongod.Cluster(**how)).nodes
        cls.admin = enterModuleContext(cls.node.admin())
        user = {"createUser": "shop", "pwd": PASSWORD, "roles": ["root"], "mechanisms": ["SCRAM-SHA-256"]}
        cls.admin.run("admin", user)

    @classmethod
    def decompressed_bytes(cls, compressor):
        status = cls.admin.run("admin", {"serverStatus": 1})
        return status["network"]["compression"][compressor]["decompressor"]["bytesOut"]


setUpModule = Server.start


class NameServer(socketserver.BaseRequestHandler):
    """Answers every question for an A, TXT or SRV record with the test's server."""

    def handle(self):
        query, connection = self.request
        question = query[12 : query.index(0, 12) + 5]
        kind = int.from_bytes(question[-4:-2])
        host = b"".join(bytes([len(label)]) + label for label in f"{certificates.HOST}.".encode().split(b"."))
        service = struct.pack("!3H", 0, 0, Server.node.port) + host
        data = {1: bytes([127, 0, 0, 1]), 16: b"\x10authSource=admin", 33: service}.get(kind)
        answer = struct.pack("!3HIH", 0xC00C, kind, 1, 60, len(data)) + data if data else b""
        header = query[:2] + struct.pack("!5H", 0x8180, 1, bool(data), 0, 0)
        connection.sendto(header + question + answer, self.client_address)


@needs("dist")
class Prebuilt:
    def setUp(self):
        super().setUp()
        (self.folder / "etc").mkdir()

    def write_etc(self, name, text):
        path = self.folder / "etc" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def shell(self, target, sql=ROUND_TRIP, variables=(), fails=False):
        """Runs SQL with a minimal environment, and with the test's own folder in the place of /etc."""
        [library] = WORK.glob(f"built/node_modules/sqlite-msg/bindings/node/native/{self.platform}-*/lib/msg.so")
        command = ["unshare", "--mount", "sh", "-c", 'mount --bind etc /etc && exec env -i "$@"', "sh", *variables]
        command += [f"TARGET={target}", "HOME=.", *self.sqlite3, "-bail", "shop.db", f".load {library}"]
        return self.run_program(*command, "SELECT 1 WHERE msg_open('env:TARGET') IS NULL", sql, fails=fails)

    def uri(self, options="", user=""):
        return f"mongodb://{user}{Server.node.name}/d{uuid.uuid4().hex}?tls=true{options}"

    def assert_works(self, target, *variables):
        self.assertEqual(self.shell(target, variables=variables), "1\n100000|1\n")

    def assert_is_not_trusted(self, target, *variables):
        self.assertIn("certificate verify failed", self.shell(target, variables=variables, fails=True))

    def test_jobs_are_exchanged_with_python_on_both_stores(self):
        for self.target in "local", MONGODB:
            db = self.connect(isolation_level=None)
            column(db, "SELECT msg_enqueue('to_shell', 'grüße')")
            sql = "SELECT msg_enqueue('from_shell', value || '!'), msg_ack(id, token) FROM msg_claim('to_shell')"
            self.shell(self.target, sql)
            claimed = db.execute("SELECT value, msg_ack(id, token) FROM msg_claim('from_shell')").fetchall()
            self.assertEqual(claimed, [("grüße!", 1)])

    def test_the_certificates_of_each_distribution_are_trusted(self):
        digest = self.run_program("openssl", "x509", "-hash", "-noout", "-in", Server.ca).strip()
        red_hat = "pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "pki/tls/certs/ca-bundle.crt"
        for name in DEBIAN, *red_hat, "ssl/ca-bundle.pem", "ssl/cert.pem", f"ssl/certs/{digest}.0":
            path = self.write_etc(name, Server.ca.read_text())
            with self.subTest(name):
                self.assert_works(self.uri())
            path.unlink()
        self.assert_is_not_trusted(self.uri())

    def test_a_chosen_file_replaces_the_certificates_of_the_system(self):
        self.assert_works(self.uri(f"&tlsCAFile={Server.ca}"))
        self.assert_works(self.uri(), f"SSL_CERT_FILE={Server.ca}")
        self.write_etc(DEBIAN, Server.ca.read_text())
        self.assert_is_not_trusted(self.uri(f"&tlsCAFile={Server.other}"))
        self.assert_is_not_trusted(self.uri(), f"SSL_CERT_FILE={Server.other}")

    def test_the_configuration_of_another_openssl_does_no_harm(self):
        self.write_etc("ssl/openssl.cnf", "config_diagnostics = 1\nopenssl_conf = main\n[main]\nunknown = module\n")
        self.assert_works(self.uri(f"&tlsCAFile={Server.ca}"))

    def test_a_password_need_not_be_ascii(self):
        options = f"&tlsCAFile={Server.ca}&authSource=admin"
        self.assert_works(self.uri(options, f"shop:{quote(PASSWORD)}@"))
        self.assertIn("Authentication failed", self.shell(self.uri(options, f"shop:{quote('ä')}@"), fails=True))

    def test_kerberos_is_refused_with_the_remedy(self):
        uri = self.uri(f"&tlsCAFile={Server.ca}&authMechanism=GSSAPI", "shop@")
        self.assertIn("from source", self.shell(uri, fails=True))

    def test_each_compressor_is_used(self):
        for compressor in "snappy", "zlib", "zstd":
            with self.subTest(compressor):
                before = Server.decompressed_bytes(compressor)
                self.assert_works(self.uri(f"&tlsCAFile={Server.ca}&compressors={compressor}"))
                self.assertGreater(Server.decompressed_bytes(compressor), before + 100_000)

    def test_a_hosted_server_is_found_through_dns(self):
        address = ".".join(map(str, [127, *os.getpid().to_bytes(3)]))
        names = self.enterContext(socketserver.UDPServer((address, 53), NameServer))
        threading.Thread(target=names.serve_forever).start()
        self.addCleanup(names.shutdown)
        self.write_etc("resolv.conf", f"nameserver {address}\n")
        self.write_etc(DEBIAN, Server.ca.read_text())
        self.assert_works(f"mongodb+srv://shop:{quote(PASSWORD)}@shop.cluster.test/hosted")


class Glibc(Prebuilt, Case):
    platform = "linux"
    sqlite3 = WORK / "glibc/ld-2.28.so", "--library-path", WORK / "glibc", WORK / "bin/sqlite3-glibc"


class Musl(Prebuilt, Case):
    platform = "linuxmusl"
    sqlite3 = (WORK / "bin/sqlite3-musl",)
