"""What the dashboard answers behind an HTTPS proxy, and to a request that the extension refuses."""

import sys
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

from installed import MONGODB, PATIENCE_S, costly
from sqlite_msg.web import create_app
from web_support import WebCase


class Proxy(WebCase):
    def get(self, address, path, host="shop.example"):
        headers = {"Host": host, "X-Forwarded-Proto": "https", "X-Forwarded-Host": "localhost"}
        headers["Cookie"] = f"sqlite_msg_{urlsplit(address).port}={address.partition('=')[2]}"
        with closing(HTTPConnection(urlsplit(address).netloc, timeout=PATIENCE_S)) as connection:
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            response.read()
            return response

    @costly
    def test_redirects_keep_the_scheme_and_only_a_trusted_proxy_makes_the_cookie_secure(self):
        self.dead_letter("t", "boom")
        for secure, *flags in ((False,), (False, "--trust-proxy=127.0.0.2"), (True, "--trust-proxy=127.0.0.1")):
            with self.subTest(flags):
                _, address = self.serve("--write", "--prefix=/queue", "--allow-host=shop.example", *flags)
                self.assertEqual(self.get(address, "/queue?a=1").headers["Location"], "/queue/?a=1")
                self.assertEqual(self.get(address, "/queue/confirm//retry").headers["Location"], "/queue/confirm/retry")
                for page in "/queue/jobs", f"/queue/?{urlsplit(address).query}":
                    self.assertEqual("; Secure" in self.get(address, page).headers["Set-Cookie"], secure)
                self.assertEqual(self.get(address, "/queue/", "other.example").status, 400)

    def test_a_form_that_is_too_large_is_explained(self):
        address = urlsplit(self.serve("--write")[1])
        headers = {"Cookie": f"sqlite_msg_{address.port}={address.query.partition('=')[2]}"}
        headers["Content-Type"] = "application/x-www-form-urlencoded"
        with closing(HTTPConnection(address.netloc, timeout=PATIENCE_S)) as connection:
            connection.request("POST", "/edit", "value=" + "x" * 2**24, headers)
            response = connection.getresponse()
            self.assertEqual(response.status, 413)
            self.assertIn(b"more than 16 MB, so nothing was changed", response.read())

    def test_a_proxy_is_named_by_its_address(self):
        command = (sys.executable, "-m", "sqlite_msg", "web", "shop.db", "--trust-proxy=localhost")
        self.assertIn("one IP address", self.run_program(*command, fails=True))


class Local(WebCase):
    def test_a_bad_pattern_is_no_outage(self):
        self.keep_history()
        self.dead_letter("t", "boom")
        client = create_app(self.file, self.target, behind_login=True, **self.settings).test_client()
        for page in ("jobs", "runs"):
            for pattern in ("/(/", "x*" * 30_000):
                response = client.get(f"/{page}?pattern={pattern}")
                self.assertEqual(response.status_code, 400, response.text[-1000:])


class MongoDB(Local):
    target = MONGODB
