"""Logins, tokens and links in every state that a procedure must preserve."""

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import OK, REFUSED, Unexpected
from actors.timing import next_second

from runner.story import expect


class Population:
    """Test data in its own realm. Observations are named after the procedure's step."""

    def __init__(self, site, name):
        self._name = name
        self.realm = realm = Realm(site, revokeRefreshToken=True)
        self._shop = shop = realm.shop
        self._browser = realm.browser()
        self._logins = {"online": shop.log_in(self._browser), "offline": shop.log_in(scope=OFFLINE)}
        self._logins["rotated"] = shop.refresh(shop.log_in())
        self._wiki = realm.wiki.log_in(self._browser)

        self._ended = {"online": shop.log_in(), "offline": shop.log_in(scope=OFFLINE)}
        shop.log_out(self._ended["online"])
        shop.revoke(self._ended["offline"], "refresh_token")
        self._revoked = {"user": shop.log_in(), "service": shop.grant("client_credentials")}
        for tokens in self._revoked.values():
            shop.revoke(tokens, "access_token")
        self._link = realm.send_link("UPDATE_PASSWORD", realm.add_user("cleo"))
        if not realm.link_sets_password(self._link, "cleo"):
            raise Unexpected("a new link doesn't set the password")

    def spend_tokens(self):
        """Adds spent refresh tokens to the ended credentials. Needs a server without grace."""
        once, twice = self._shop.log_in(), self._shop.log_in()
        next_second()
        self._shop.refresh(once).succeeded()
        self._shop.refresh(self._shop.refresh(twice)).succeeded()
        self._ended |= {"last spent": once, "earlier spent": twice}

    def continues(self, step):
        yield from self._check(f"{step}: {self._name}", OK)

    def must_log_in_again(self, step):
        yield from self._check(f"{step}: {self._name}", REFUSED)

    def _check(self, label, outcome):
        shop = self._shop
        for kind, tokens in self._logins.items():
            yield expect(f"{label}: {kind} is active", shop.is_active(tokens), outcome == OK)
            response = shop.refresh(tokens)
            yield expect(f"{label}: {kind} refresh", response.outcome, outcome)
            if response.outcome == OK:
                self._logins[kind] = response
        yield expect(
            f"{label}: wiki is active", self.realm.wiki.is_active(self._wiki), outcome == OK
        )
        yield expect(f"{label}: signed in", shop.recognizes(self._browser), outcome == OK)
        for kind, tokens in self._ended.items():
            yield expect(f"{label}: ended token, {kind}", shop.refresh(tokens).outcome, REFUSED)
        for owner, tokens in self._revoked.items():
            yield expect(f"{label}: revoked {owner} token is active", shop.is_active(tokens), False)
        link_works = self.realm.link_sets_password(self._link, "cleo")
        yield expect(f"{label}: the used link works", link_works, False)
        yield expect(f"{label}: new login", shop.refresh(shop.log_in()).outcome, OK)
