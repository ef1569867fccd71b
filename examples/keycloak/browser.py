"""Simulates a browser and an application that log in, refresh and log out at Keycloak.

Uses only the standard library.
"""

import html
import json
import re
import time
import urllib.error
import urllib.parse
import urllib.request

CALLBACK = "http://127.0.0.1:8080/callback"
CLIENT = {"client_id": "web", "client_secret": "secret"}


class NoRedirectHandler(urllib.request.HTTPRedirectHandler):
    """Disables redirects: the callback has no server, and only its URL is needed."""

    def redirect_request(self, *_):
        return None


OPENER = urllib.request.build_opener(NoRedirectHandler())


class Browser:
    """A browser that shares its cookies among all Keycloak servers, as behind a proxy."""

    def __init__(self):
        self.cookies = {}

    def open(self, url, form=None, attempts=12):
        """Returns the response's status, headers and body. Retries on status 503."""
        data = None if form is None else urllib.parse.urlencode(form).encode()
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        request = urllib.request.Request(url, data, {"Cookie": cookies})
        try:
            response = OPENER.open(request, timeout=120)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            if response.status == 503 and attempts > 1:
                time.sleep(1)
                return self.open(url, form, attempts - 1)
            for cookie in response.headers.get_all("Set-Cookie") or []:
                name, _, value = cookie.partition(";")[0].partition("=")
                if value and "Max-Age=0" not in cookie:
                    self.cookies[name] = value
                else:
                    self.cookies.pop(name, None)
            return response.status, response.headers, response.read().decode()

    def code(self, realm, scope="openid", username="alice", password="wonderland"):
        """Returns an authorization code. Submits the password only if there is no session."""
        query = {
            "client_id": CLIENT["client_id"],
            "redirect_uri": CALLBACK,
            "response_type": "code",
            "scope": scope,
        }
        url = f"{realm}/protocol/openid-connect/auth?{urllib.parse.urlencode(query)}"
        status, headers, text = self.open(url)
        if status == 200:
            action = html.unescape(re.search(r'action="([^"]+)"', text)[1])
            status, headers, text = self.open(action, {"username": username, "password": password})
        assert status in (302, 303), f"{status}: {text}"
        return urllib.parse.parse_qs(urllib.parse.urlsplit(headers["Location"]).query)["code"][0]


def call(realm, endpoint, form):
    """Posts a form as the application, and returns the status and the parsed JSON body."""
    url = f"{realm}/protocol/openid-connect/{endpoint}"
    status, _, text = Browser().open(url, {**CLIENT, **form})
    return status, json.loads(text) if text else {}


def exchange(realm, code):
    form = {"grant_type": "authorization_code", "code": code, "redirect_uri": CALLBACK}
    return call(realm, "token", form)


def refresh(realm, token):
    return call(realm, "token", {"grant_type": "refresh_token", "refresh_token": token})
