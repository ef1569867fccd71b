"""The login and consent pages."""

from typing import Annotated
from urllib.parse import urlencode

from authlib.oauth2 import OAuth2Request
from fastapi import APIRouter, Depends, Form, Request, Response
from fastapi.responses import RedirectResponse

from oauth_server import browser
from oauth_server.authorization import server
from oauth_server.browser import Browser, own_form
from oauth_server.clients import CLIENTS
from oauth_server.pages import show
from oauth_server.settings import ISSUER
from oauth_server.storage import store, tenant
from oauth_server.users import authenticate

router = APIRouter()
Visitor = Annotated[Browser, Depends(browser.current)]
Asked = Annotated[OAuth2Request, Depends(server.asked)]
Text = Annotated[str, Form()]


@router.get("/authorize")
def ask(visitor: Visitor, request: Request, asked: Asked) -> Response:
    """Shows the consent page for a client's authorization request."""
    grant = server.get_consent_grant(asked, visitor.user)
    if visitor.user is None:
        return log_in_first(request)
    return show("consent", visitor, client=grant.client, scope=grant.request.scope)


@router.post("/authorize", dependencies=[Depends(own_form)])
def decide(visitor: Visitor, request: Request, asked: Asked, decision: Text) -> Response:
    """Redirects to the client, with an authorization code if the user consented."""
    if visitor.user is None:
        return log_in_first(request)
    grant = server.get_consent_grant(asked, visitor.user)
    user = visitor.user if decision == "allow" else None
    with store.authenticating(visitor.position):
        return server.create_authorization_response(asked, user, grant)


@router.get("/device")
def ask_for_device(visitor: Visitor, request: Request, user_code: str = "") -> Response:
    """Prompts for a device's user code, and then for consent."""
    if visitor.user is None:
        return log_in_first(request)
    asked = store.device_request(user_code) if user_code else None
    if asked is None:
        return show("device", visitor, unknown_code=user_code)
    client = CLIENTS[asked["client"]]
    scope = client.get_allowed_scope(asked["scope"])
    return show("consent", visitor, client=client, scope=scope, user_code=user_code)


@router.post("/device", dependencies=[Depends(own_form)])
def decide_for_device(
    visitor: Visitor, request: Request, user_code: str, decision: Text
) -> Response:
    """Approves or denies a device, which receives the decision on its next poll."""
    if visitor.user is None:
        return log_in_first(request)
    is_allowed = decision == "allow"
    with store.authenticating(visitor.position):
        is_known = store.answer_device(user_code, visitor.user, approved=is_allowed)
    if not is_known:
        return show("device", visitor, unknown_code=user_code)
    return show("done", visitor, is_allowed=is_allowed)


@router.get("/")
def home(visitor: Visitor, request: Request) -> Response:
    """Shows the logged-in user."""
    return log_in_first(request) if visitor.user is None else show("home", visitor)


@router.get("/login")
def login(visitor: Visitor) -> Response:
    """Shows the login form."""
    return show("login", visitor)


@router.post("/login", dependencies=[Depends(own_form)])
def log_in(visitor: Visitor, name: Text, password: Text, then: str = "/") -> Response:
    """Logs the user in, and redirects to the page originally requested."""
    # Read the position before checking the password, so that a concurrent logout also ends this
    # login.
    before = tenant.position()
    user = authenticate(name, password)
    if user is None:
        return show("login", visitor, wrong_name=name)
    # Prefixing the issuer's URL prevents an open redirect.
    response = RedirectResponse(f"{ISSUER}/{then.removeprefix('/')}", 303)
    return browser.remember(browser.log_in(user, before), response)


@router.post("/logout", dependencies=[Depends(own_form)])
def log_out(visitor: Visitor) -> Response:
    """Logs the user out of all devices and clients."""
    if visitor.user is not None:
        browser.log_out_everywhere(visitor.user)
    return RedirectResponse("/", 303)


def log_in_first(request: Request) -> Response:
    """Redirects to the login page, which returns to the current URL afterwards."""
    here = f"{request.url.path}?{request.url.query}"
    return RedirectResponse("/login?" + urlencode({"then": here}), 303)
