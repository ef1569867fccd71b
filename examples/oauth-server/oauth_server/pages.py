"""Renders HTML pages. Jinja escapes all interpolated values."""

from base64 import b64encode
from hashlib import sha256
from pathlib import Path

from fastapi import Response
from fastapi.responses import HTMLResponse
from jinja2 import Environment, FileSystemLoader
from markupsafe import Markup

from oauth_server.browser import Browser, remember
from oauth_server.clients import SCOPES

PAGES = Path(__file__).parent / "pages"
STYLE = Markup((PAGES / "style.css").read_text())
DIGEST = b64encode(sha256(STYLE.encode()).digest()).decode()
HEADERS = {
    # Forbid framing, to prevent clickjacking.
    "Content-Security-Policy": (
        f"default-src 'none'; style-src 'sha256-{DIGEST}'; frame-ancestors 'none'"
    ),
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-store",
}
_pages = Environment(loader=FileSystemLoader(PAGES), autoescape=True)
_pages.globals["style"] = STYLE


def show(name: str, browser: Browser, **values: object) -> Response:
    """Renders a page whose forms carry the browser's CSRF token."""
    html = _pages.get_template(f"{name}.html").render(browser=browser, scopes=SCOPES, **values)
    return remember(browser, HTMLResponse(html, headers=HEADERS))
