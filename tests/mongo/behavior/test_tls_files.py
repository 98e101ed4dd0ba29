"""Client certificates, and the errors for TLS files that cannot be used."""

import os
import subprocess
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import costly, main, mongod

# isort: split
import certificates  # The harness puts its folder on the path.


class Files(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        _, how = certificates.for_cluster(cls.folder)
        [cls.node] = cls.enterClassContext(mongod.Cluster(**how)).nodes
        encrypt = ["openssl", "pkey", "-in", cls.folder / "server.key", "-aes256", "-passout", "pass:s3cret"]
        certificate = (cls.folder / "server.crt").read_bytes()
        (cls.folder / "encrypted.pem").write_bytes(subprocess.check_output(encrypt) + certificate)

    def open(self, options):
        """Returns all that a shell prints. It has no terminal, so a prompt would be part of that."""
        command = [os.environ["SQLITE3"], ":memory:", f".load {os.environ['MSG_SO']}"]
        command += [f"SELECT msg_open('mongodb://{self.node.name}/shop?{options}') IS NOT NULL"]
        how = {"cwd": self.folder, "start_new_session": True, "capture_output": True, "text": True}
        done = subprocess.run(command, input="", check=False, **how)
        return done.stdout + done.stderr

    def test_a_key_may_be_plain_or_encrypted(self):
        for key in (
            "tlsCertificateKeyFile=server.pem",
            "tlsCertificateKeyFile=encrypted.pem&tlsCertificateKeyFilePassword=s3cret",
            "sslClientCertificateKeyFile=encrypted.pem&sslClientCertificateKeyPassword=s3cret",
        ):
            self.assertEqual(self.open(f"tlsCAFile=ca.pem&{key}"), "1\n")

    @costly
    def test_an_unusable_file_gives_advice_and_no_prompt(self):
        keys = "missing", "server.crt", "encrypted.pem", "encrypted.pem&tlsCertificateKeyFilePassword=s3cret2"
        cases = [f"tlsCAFile=ca.pem&tlsCertificateKeyFile={key}" for key in keys]
        cases += ["tlsCAFile=missing", "tlsCAFile=names", "sslClientCertificateKeyFile=encrypted.pem"]
        with ThreadPoolExecutor(len(cases)) as threads:  # Each case waits until the search for a server ends.
            for case, text in zip(cases, threads.map(self.open, cases), strict=True):
                with self.subTest(case):
                    self.assertRegex(text, "check that tlsCAFile .* tlsCertificateKeyFilePassword")
                    self.assertNotRegex(text, "pass phrase|s3cret")


if __name__ == "__main__":
    main()
