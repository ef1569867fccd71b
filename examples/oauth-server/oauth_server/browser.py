"""Who uses a browser, and whether a form that it posts is one of ours.

The cookie holds a secret, and the cluster a session under the secret's digest. So every instance
knows who has logged in, and a backup of the cluster logs nobody in.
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
    """A browser, and who has logged in with it."""

    secret: str = field(repr=False)
    user: User | None

    @property
    def csrf_token(self) -> str:
        """Is in every form, and no other site can know it."""
        return hmac.digest(KEY, b"csrf" + self.secret.encode(), "sha256").hex()


def current(request: Request) -> Browser:
    """The browser that asks."""
    secret = request.cookies.get(COOKIE)
    if secret is None:
        return Browser(secrets.token_urlsafe(), None)
    session = tenant.get_session(_session(secret))
    if not session or not session.is_active:
        return Browser(secret, None)
    return Browser(secret, USERS.get(session.subject))


def remember(browser: Browser, response: Response) -> Response:
    """Gives the browser its cookie. No script reads it, and no other site's form brings it."""
    is_secure = ISSUER.startswith("https:")
    response.set_cookie(COOKIE, browser.secret, secure=is_secure, httponly=True, samesite="lax")
    return response


def log_in(user: User, authenticated_at: int) -> Browser:
    """Starts a session, under a new secret: an attacker may have planted the old one."""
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
    """Refuses a form that another site has made."""
    if not hmac.compare_digest(csrf_token.encode(), browser.csrf_token.encode()):
        raise HTTPException(403, "This form is not from here, or too old. Load the page again.")


def _session(secret: str) -> str:
    return sha256(secret.encode()).hexdigest()
