"""Authlib's server for Flask."""

import flask
import httpx
import page
from harness import Provider, hold, serve


def sign_in():
    name = hold(flask.request.headers["x-user"])
    return page.users.setdefault(name, page.User(name))


page.sign_in = sign_in
serve(Provider(httpx.WSGITransport(page.app)))
