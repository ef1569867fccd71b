"""A user's browser. It keeps cookies, and follows redirects until they leave Keycloak."""

from dataclasses import replace
from http.cookies import SimpleCookie

from .response import Response
from .site import Site

PASSWORD = "first password"


class Browser:
    def __init__(self, site: Site, user: str = "ada") -> None:
        self._site, self._user = site, user
        self._cookies: dict[tuple[str, str], str] = {}

    def copy(self, server: int = 0) -> "Browser":
        """Returns a browser with the present cookies, which later responses don't remove."""
        other = Browser(self._site.at(server), self._user)
        other._cookies = self._cookies.copy()
        return other

    def move_to(self, address: str) -> None:
        """Sends all later requests from this loopback address."""
        self._site = replace(self._site, source=address)

    def visit(self, url: str, form: dict[str, str] | None = None) -> Response:
        keycloak = self._site.deployment.url
        cookies = "; ".join(
            f"{name}={value}"
            for (path, name), value in self._cookies.copy().items()
            if url.removeprefix(keycloak).startswith(path)
        )
        response = self._site.send("POST" if form else "GET", url, form=form, cookies=cookies)
        self.accept_cookies(response)
        if response.location.startswith(f"{keycloak}/"):
            return self.visit(response.location)
        return response

    def accept_cookies(self, response: Response) -> None:
        for header in response.headers.get_all("Set-Cookie", []):
            for name, cookie in SimpleCookie(header).items():
                if cookie["max-age"] == "0":
                    self._cookies.pop((cookie["path"], name), None)
                else:
                    self._cookies[cookie["path"], name] = cookie.coded_value

    def submit(self, page: Response, **fields: str) -> Response:
        return self.visit(page.find(r'<form [^>]*action="([^"]+)"'), fields)

    def enter_password(self, page: Response, **fields: str) -> Response:
        return self.submit(page, **{"username": self._user, "password": PASSWORD, **fields})

    def choose_password(self, page: Response, password: str, **fields: str) -> Response:
        fields |= {"password-new": password, "password-confirm": password}
        return self.submit(page, **fields)

    def consent(self, page: Response) -> Response:
        return self.submit(page, code=page.field("code"), accept="Yes")

    def open_link(self, link: str) -> Response:
        """Opens a mail's link, and clicks through the page that announces the action."""
        page = self.visit(link)
        return self.visit(page.link("action-token")) if page.page == "info" else page
