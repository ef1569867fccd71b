"""A user with a browser."""

import re
from html import unescape
from urllib.parse import urljoin

import requests

PASSWORDS = {"alice": "wonderland", "bob": "builder"}


class Person:
    def __init__(self, issuer, name):
        self.issuer = issuer
        self.name = name
        self.browser = requests.Session()

    def open(self, address):
        """Returns the page at a URL, logging in first if necessary."""
        page = self.browser.get(address)
        if "<h1>Log in</h1>" in page.text:
            page = self.post(page, name=self.name, password=PASSWORDS[self.name])
        assert page.status_code == 200, page.text
        return page

    def post(self, page, follow=True, **fields):
        """Fills in the form on a page."""
        token = re.search('name="csrf_token" value="(.*?)"', page.text)
        action = re.search('<form .*?action="(.*?)"', page.text)
        address = urljoin(page.url, unescape(action[1])) if action else page.url
        form = {"csrf_token": token[1], **fields}
        return self.browser.post(address, data=form, allow_redirects=follow)

    def decide(self, address, decision="allow"):
        """Submits the consent form, and returns the redirect target."""
        answer = self.post(self.open(address), follow=False, decision=decision)
        assert answer.status_code == 303, answer.text
        return answer.headers["location"], answer.headers["served-by"]

    def connect(self, device, decision="allow"):
        """Approves or denies a device."""
        page = self.open(device["verification_uri_complete"])
        assert device["user_code"] in page.text
        return self.post(page, decision=decision).text
