"""Flask's sessions."""

import flask
import httpx
import page
from harness import Site, hold, serve


@page.app.get("/me")
def me():
    return {"user": flask.session.get("user_id")}


page.check_password = lambda: hold(flask.request.headers["x-user"])
serve(Site(httpx.WSGITransport(page.app)))
