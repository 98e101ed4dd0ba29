"""Nobody sees the dashboard without a login."""

import base64
import re
import sys
from contextlib import closing
from http.client import HTTPConnection
from urllib.parse import urlsplit

from installed import PATIENCE_S
from sqlite_msg.web import create_app
from test_web import form
from web_support import WebCase


def basic(password):
    return {"Authorization": f"Basic {base64.b64encode(f'ann:{password}'.encode()).decode()}"}


def request(address, path, method="GET", **headers):
    with closing(HTTPConnection(urlsplit(address).netloc, timeout=PATIENCE_S)) as connection:
        connection.request(method, path, headers=headers)
        response = connection.getresponse()
        response.text = response.read().decode()
        return response


class Login(WebCase):
    def setUp(self):
        super().setUp()
        self.id = self.dead_letter("payroll", "boom", "IBAN-DE02")

    def every_route(self):
        """Yield a method and a path for each that the dashboard has, and for one that it lacks."""
        yield "GET", "/unknown"
        for rule in create_app(self.file, behind_login=True).url_map.iter_rules():
            path = re.sub("<.*>", "icon.svg" if rule.endpoint == "static" else self.id, rule.rule)
            for method in rule.methods:
                yield method, f"{path}?id={self.id}&topic=payroll"

    def test_every_route_of_the_command_needs_the_token(self):
        _, address = self.serve("--write")
        routes = list(self.every_route())
        self.assertIn(("POST", f"/cancel?id={self.id}&topic=payroll"), routes)
        cookie = f"sqlite_msg_{urlsplit(address).port}="
        for method, path in routes:
            for query, headers in (
                ("", {}),
                ("&token=", basic("") | {"Cookie": cookie}),
                (f"&token={'0' * 48}", basic("0" * 48) | {"Cookie": cookie + "0" * 48}),
            ):
                response = request(address, path + query, method, **headers)
                self.assertEqual(response.status, 401, (method, path))
                self.assertNotRegex(response.text, "payroll|IBAN|shop.db")
        self.assertEqual(self.state(self.id), "dead")

    def test_every_route_of_an_application_needs_its_password(self):
        client = create_app(self.file, write=True, password="sésame:1").test_client()
        for method, path in self.every_route():
            for auth in None, ("ann", ""), ("ann", "sésame"), ("sésame:1", ""):
                response = client.open(f"{path}&token=s%C3%A9same:1", method=method, auth=auth)
                self.assertEqual((response.status_code, response.www_authenticate.type), (401, "basic"), path)
        remote = {"environ_base": {"REMOTE_ADDR": "192.0.2.7"}, "headers": {"Host": "192.0.2.1"}}
        self.assertIn("payroll", client.get("/metrics", auth=("ann", "sésame:1"), **remote).text)

    def test_a_notice_outlasts_the_request_for_the_password(self):
        client, login = create_app(self.file, write=True, password="sesame").test_client(), ("ann", "sesame")
        address, fields = form(client.get("/", auth=login).text, "Pause")
        client.post(address, data=fields, auth=login)
        self.assertEqual(client.get("/").status_code, 401)
        self.assertIn("was paused", client.get("/", auth=login).text)

    def test_an_application_must_choose_a_login(self):
        for options in {}, {"hosts": ["shop.example"]}, {"behind_login": "no"}, {"password": None}, {"password": ""}:
            self.assertRaisesRegex(ValueError, "password", create_app, self.file, **options)
        both = create_app(self.file, password="sesame", behind_login=True)
        self.assertEqual(both.test_client().get("/").status_code, 401)

    def test_the_printed_address_trades_its_token_for_a_cookie(self):
        (_, address), (_, other) = self.serve("--prefix=queue"), self.serve()
        token = address.partition("?token=")[2]
        response = request(address, f"/queue/jobs?state=dead&token={token}")
        self.assertEqual((response.status, response.headers["Location"]), (303, "/queue/jobs?state=dead"))
        cookie = f"sqlite_msg_{urlsplit(address).port}={token}"
        self.assertEqual(response.headers["Set-Cookie"], f"{cookie}; HttpOnly; Path=/queue; SameSite=Lax")
        for login in {"Cookie": cookie}, basic(token):
            page = request(address, "/queue/jobs", **login).text
            self.assertEqual(("IBAN-DE02" in page, token in page), (True, False))
            self.assertIn("payroll", request(address, "/queue/metrics", **login).text)
            self.assertEqual(request(other, "/", **login).status, 401)

    def test_the_token_leads_to_no_other_site(self):
        _, address = self.serve()
        for path in "/%2Fother.example", "/%5Cother.example", "/%09/other.example":
            self.assertRegex(request(address, f"{path}?{urlsplit(address).query}").headers["Location"], r"^/[%\w]")

    def test_a_chosen_password_replaces_the_token_and_is_not_printed(self):
        (self.folder / "password").write_text("sesame\n")
        for flags, environment in (["--password-file=password"], {}), ([], {"MSG_WEB_PASSWORD": "sesame"}):
            process, address = self.serve("--prefix=queue/", "--allow-host=shop.example", *flags, **environment)
            self.assertRegex(address, r"^http://127\.0\.0\.1:\d+/queue/$")
            self.assertEqual(request(address, "/queue/metrics?token=sesame").status, 401)
            page = request(address, "/queue/", Host="shop.example", **basic("sesame")).text
            self.assertIn('href="/queue/jobs"', page)
            process.terminate()
            self.assertEqual(process.stdout.read(), "")

    def test_a_password_on_the_command_line_is_refused_and_not_repeated(self):
        for flags in ["--password", "sesame"], ["--password=sesame"], ["--pass=sesame"], ["--password", "-sesame"]:
            printed = self.run_program(sys.executable, "-m", "sqlite_msg", "web", "shop.db", *flags, fails=True)
            self.assertRegex(printed, r"\A.*MSG_WEB_PASSWORD.*\n\Z")
            self.assertNotIn("sesame", printed)
