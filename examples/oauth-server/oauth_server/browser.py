"""Browser sessions and CSRF protection.

The cookie holds a secret, and the cluster stores the session under the secret's digest. Every
instance can therefore identify the user, and a backup of the cluster can't be used to log in.
"""

import hmac
import secrets
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Annotated

from fastapi import Depends, Form, HTTPException, Request, Response
from jeton import unwrap

from oauth_server.settings import ISSUER, KEY
from oauth_server.storage import tenant
from oauth_server.users import USERS, User

COOKIE = "browser"
SESSION_LIFETIME_S = 12 * 3600


@dataclass(frozen=True)
class Browser:
    """A browser and its logged-in user, if any."""

    secret: str = field(repr=False)
    user: User | None
    position: int | None = None
    """The log position at which the session was read. A later logout ends what it approves."""

    @property
    def csrf_token(self) -> str:
        """The token that every form includes, and that other sites can't guess."""
        return hmac.digest(KEY, b"csrf" + self.secret.encode(), "sha256").hex()


def current(request: Request) -> Browser:
    """Returns the browser that sent the request."""
    secret = request.cookies.get(COOKIE)
    if secret is None:
        return Browser(secrets.token_urlsafe(), None)
    session = tenant.get_session(_session(secret))
    if not session or not session.is_active:
        return Browser(secret, None)
    return Browser(secret, USERS.get(session.subject), session.read.position)


def remember(browser: Browser, response: Response) -> Response:
    """Sets the session cookie, which scripts can't read and cross-site forms don't send."""
    is_secure = ISSUER.startswith("https:")
    response.set_cookie(COOKIE, browser.secret, secure=is_secure, httponly=True, samesite="lax")
    return response


def log_in(user: User, authenticated_at: int) -> Browser:
    """Starts a session with a new secret, to prevent session fixation."""
    secret = secrets.token_urlsafe()
    session = tenant.create_session(
        _session(secret),
        user.id,
        lifetime=SESSION_LIFETIME_S,
        authenticated_at=authenticated_at,
    )
    unwrap(session)
    return Browser(secret, user)


def log_out_everywhere(user: User) -> None:
    """Ends the user's sessions, codes and tokens, in one step."""
    tenant.log_out(user.id)


def own_form(
    browser: Annotated[Browser, Depends(current)], csrf_token: Annotated[str, Form()]
) -> None:
    """Rejects a form that lacks a valid CSRF token."""
    if not hmac.compare_digest(csrf_token.encode(), browser.csrf_token.encode()):
        raise HTTPException(403, "This form is not from here, or too old. Load the page again.")


def _session(secret: str) -> str:
    return sha256(secret.encode()).hexdigest()
