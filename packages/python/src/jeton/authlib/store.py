"""Where an Authlib server keeps its tokens.

| what | is kept as |
|---|---|
| refresh token | a family of native tokens, whose payload has the scope |
| access token | record `authlib/access`, which belongs to its family, user and client |
| code | record `authlib/code`, with a grant, to which all that is made from it belongs |
| device code | record `authlib/device`; the user's answer is record `authlib/answer` |

Keys are digests. Values of records are sealed under the token, code or user code.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import datetime
from time import time
from typing import Any, TypeVar

from authlib.oauth2.rfc6749 import InvalidGrantError

from jeton import _documents as documents
from jeton._adapters import LIFETIME_MAX, accepted, family_lifetimes, is_replayed
from jeton._operations.asker import Key
from jeton._operations.families import Code
from jeton._sealing import draw
from jeton.authlib.kept import AuthorizationCode, DeviceCredential, Token
from jeton.errors import invalid
from jeton.model import Record, Refusal, Roots, Seconds, Superseded, Updated, ms, unwrap
from jeton.sync import Tenant
from jeton.tokens import Pepper, Secret, digest
from jeton.transactions import Step, Transacted

T = TypeVar("T")

_ACCESS, _CODE = "authlib/access", "authlib/code"
_DEVICE, _ANSWER = "authlib/device", "authlib/answer"
_POLL, _NONCE, _ASSERTION = "authlib/poll", "authlib/nonce", "authlib/assertion"
_DAY = 86_400
"""How long a nonce is known, and an expired access token can still be presented to log out."""


def identify(user: Any) -> str:
    """The `sub` of a user, as Authlib's own models have it."""
    known = user.get_user_id() if hasattr(user, "get_user_id") else user.id
    return str(known)


class Store:
    """Stores an Authlib server's tokens and codes. `jeton.authlib` has an example."""

    def __init__(
        self,
        tenant: Tenant,
        *,
        load_user: Callable[[str], Any],
        user_id: Callable[[Any], str] = identify,
        pepper: bytes | None = None,
        code_lifetime: Seconds = 300.0,
        refresh_lifetime: Seconds | None = None,
        refresh_idle: Seconds | None = None,
        replay_grace: Seconds = 5.0,
        load_client: Callable[[str], Any] | None = None,
    ) -> None:
        """Keeps an authorization server's tokens in this tenant.

        * `load_user`: the user of an id; None: there is none any more.
        * `user_id`: the id of a user. Default: `user.get_user_id()`, or `user.id`.
        * `pepper`: at least 16 random bytes, the same in all processes: for devices, whose user
          codes could be guessed.
        * `code_lifetime`: how long a code is good.
        * `refresh_lifetime`, `refresh_idle`: how long refresh tokens are, in all and without being
          used. Default: the tenant's.
        * `replay_grace`: a code that is presented again is refused; if that is so long after it was
          exchanged, and client and PKCE are right, what was made from it ends, too (RFC 6749
          section 4.1.2). Before that it may be a client that asks twice.
        * `load_client`: the client of an id, as `query_client` of the server. Authlib's UserInfo
          endpoint needs it.
        """
        self._tenant = tenant.strict()
        self._load_user = load_user
        self._load_client = load_client
        self._user_id = user_id
        self._pepper = None if pepper is None else Pepper(pepper)
        self._code_lifetime = code_lifetime
        self._lifetimes = family_lifetimes(refresh_lifetime, refresh_idle)
        self._replay_grace = ms(replay_grace) / 1000

    def bind(self, kind: type[T]) -> type[T]:
        """A grant or an endpoint that keeps what it has to keep here."""
        return type(kind.__name__, (kind,), {"store": self, "__doc__": kind.__doc__})

    def user(self, user_id: str | None) -> Any:
        """The user of an id."""
        return None if user_id is None else self._load_user(user_id)

    def _client(self, client_id: str) -> Any:
        return None if self._load_client is None else self._load_client(client_id)

    # Tokens.

    def save_token(self, token: dict[str, Any], request: Any) -> None:
        """What Authlib's server calls with each new token. Puts the refresh token into it.

        Raises `InvalidGrantError` if what it is exchanged for was used before, or is revoked.
        """
        client = request.client.get_client_id()
        user = None if request.user is None else self._user_id(request.user)
        scope = token.get("scope") or ""
        source = self._source(request)
        family = b""
        if isinstance(request.refresh_token, Token):
            family = self._refreshed(token, request.refresh_token, client)
        elif "refresh_token" in token and user is not None:
            payload = json.dumps({"scope": scope}).encode()
            issued = _granted(
                self._tenant.create_family(
                    user, client, payload=payload, code=source, **self._lifetimes
                )
            )
            family, source = issued.family, None
            token["refresh_token"] = issued.token.expose()
        elif source is not None:
            taken = self._tenant.consume(
                source.kind,
                source.key,
                shown=source.shown,
                revoke_on_replay=source.revoke_on_replay,
                keep_value=source.keep_value,
            )
            _granted(taken)
        self._keep(token, scope, client, user, family, source)

    def _source(self, request: Any) -> Code | None:
        """The code that a token is exchanged for."""
        made = request.authorization_code or request.credential
        if isinstance(made, AuthorizationCode):
            # The value stays, so that a replay is verified like the first exchange.
            shown = {"client": made.client_id}
            return Code(_CODE, made.text, shown, revoke_on_replay=made.is_replayed, keep_value=True)
        if isinstance(made, DeviceCredential):
            return Code(_DEVICE, made.text, {"client": made.client_id})
        return None

    def _refreshed(self, token: dict[str, Any], shown: Token, client: str) -> bytes:
        """However many come with one token at once, all get the identical successor.

        A grant that gives no new refresh token leaves the old one as it is.
        """
        if "refresh_token" not in token:
            return _granted(self._tenant.validate(shown.text, client)).id
        issued = _granted(self._tenant.refresh(shown.text, client))
        token["refresh_token"] = issued.token.expose()
        return issued.family

    def _keep(
        self,
        token: dict[str, Any],
        scope: str,
        client: str,
        user: str | None,
        family: bytes,
        source: Code | None,
    ) -> None:
        """Keeps an access token."""
        now = int(time())
        lifetime = min(int(token.get("expires_in") or LIFETIME_MAX), LIFETIME_MAX)
        if token.get("expires_in"):
            token["expires_in"] = lifetime
        value = {
            "client": client,
            "user": user,
            "scope": scope,
            "iat": now,
            "exp": now + lifetime,
            "family": family.hex(),
        }
        put = self._put(
            _ACCESS,
            token["access_token"],
            value,
            lifetime=min(lifetime + _DAY, LIFETIME_MAX),
            roots=Roots(subject=user or "", client=client, family=family),
            made_from=None if source is None else (source.kind, source.key),
        )
        # The user may have logged out meanwhile.
        _granted(put)

    def query_token(self, text: str, hint: str | None = None) -> Token | None:
        """An access or refresh token. None: it is revoked, or never was."""
        if hint == "refresh_token":
            return self.refresh_token(text) or self.access_token(text)
        return self.access_token(text) or self.refresh_token(text)

    def access_token(self, text: str) -> Token | None:
        """An access token. None: it is revoked, or never was."""
        record = self._get(_ACCESS, text)
        return None if record is None else self._of_record(text, record)

    def _of_record(self, text: str, record: Record) -> Token:
        value = self._open(_ACCESS, text, record)
        return Token(
            text=text,
            is_refresh=False,
            client_id=value["client"],
            user_id=value["user"],
            scope=value["scope"],
            issued_at=value["iat"],
            expires_at=value["exp"],
            user=self.user(value["user"]),
            client=self._client(value["client"]),
            family=bytes.fromhex(value["family"]),
        )

    def refresh_token(self, text: str) -> Token | None:
        """A refresh token that can still be exchanged. None: it can't."""
        family = self._tenant.validate(text)
        if isinstance(family, Refusal):
            return None
        return self._of_family(text, family)

    def presented(self, text: str) -> Token | None:
        """A refresh token that is about to be exchanged, old ones too: that finds out reuse."""
        family = self._tenant.get_family(text)
        if isinstance(family, Refusal) or documents.has_ended(family):
            return None
        return self._of_family(text, family)

    def _of_family(self, text: str, family: Any) -> Token:
        ends: datetime = min(family.expires_at, family.idle_expires_at)
        return Token(
            text=text,
            is_refresh=True,
            client_id=family.client,
            user_id=family.subject,
            scope=json.loads(family.payload or b"{}").get("scope", ""),
            issued_at=int(family.rotated_at.timestamp()),
            expires_at=int(ends.timestamp()),
            user=self.user(family.subject),
            client=self._client(family.client),
            family=family.id,
        )

    def revoke_token(self, token: Token, hint: str | None = None) -> None:
        """Revokes a token, and all that belongs to it unless an access token alone is meant."""
        if token.family and (token.is_refresh or hint != "access_token"):
            unwrap(self._tenant.revoke_family(token.family))
        if not token.is_refresh:
            unwrap(self._tenant.delete_record(_ACCESS, token.text))

    def _to_revoke(self, text: str, hint: str | None) -> Token | None:
        """Finds a token for the revocation endpoint, even if a suspension hides it."""
        if found := self.query_token(text, hint) or self.presented(text):
            return found
        hidden = documents.found(self._tenant.get_record(_ACCESS, text, include_suspended=True))
        if hidden is not None:
            return self._of_record(text, hidden)
        # Nodes of release 0.3.0 never return a hidden record, but they delete it.
        unwrap(self._tenant.delete_record(_ACCESS, text))
        return None

    # Codes.

    def save_code(self, code: str, request: Any) -> None:
        """Keeps a new authorization code."""
        client, user = request.client.get_client_id(), self._user_id(request.user)
        data = request.payload.data
        value = {
            "client": client,
            "user": user,
            "redirect_uri": request.payload.redirect_uri or "",
            "scope": request.scope or "",
            "code_challenge": data.get("code_challenge"),
            "code_challenge_method": data.get("code_challenge_method"),
            "nonce": data.get("nonce"),
            "auth_time": int(time()),
        }
        put = self._put(
            _CODE,
            code,
            value,
            lifetime=self._code_lifetime,
            roots=Roots(subject=user, client=client, grant=draw(16).hex()),
            preconditions={"client": client},
        )
        unwrap(put)

        if data.get("nonce"):
            key = json.dumps([client, data["nonce"]])
            unwrap(self._tenant.put_record(_NONCE, key, lifetime=_DAY))

    def knows_nonce(self, client: str, nonce: str) -> bool:
        """Whether a client has got a code with this nonce before."""
        return self._get(_NONCE, json.dumps([client, nonce])) is not None

    def query_code(self, text: str, client: Any) -> AuthorizationCode | None:
        """A code of this client. `save_token` refuses a used one, after the check of PKCE."""
        record = self._get(_CODE, text)
        # Earlier releases erased the value of a used code.
        if record is None or not record.value:
            return None
        value = self._open(_CODE, text, record)
        if value["client"] != client.get_client_id():
            return None
        return AuthorizationCode(
            text=text,
            client_id=value["client"],
            user_id=value["user"],
            redirect_uri=value["redirect_uri"],
            scope=value["scope"],
            code_challenge=value["code_challenge"],
            code_challenge_method=value["code_challenge_method"],
            nonce=value["nonce"],
            auth_time=value["auth_time"],
            is_replayed=is_replayed(record, self._replay_grace),
        )

    def is_first(self, client: str, jti: str, ends: float, issued_at: float | None = None) -> bool:
        """Whether a client shows this assertion for the first time. It is known until it ends."""
        seen = self._tenant.seen_once(_ASSERTION, client, jti, ends, issued_at=issued_at)
        return accepted(seen) is not None

    # Devices.

    def save_device(self, client: str, scope: str | None, data: dict[str, Any]) -> None:
        """Keeps a device that waits for its user."""
        value = {
            "client": client,
            "scope": scope or "",
            "user_code": data["user_code"],
            "interval": data["interval"],
        }
        put = self._put(
            _DEVICE,
            data["device_code"],
            value,
            lifetime=data["expires_in"],
            roots=Roots(client=client, grant=draw(16).hex()),
            preconditions={"client": client},
        )
        unwrap(put)
        # What the user types leads here, until they have answered.
        device = digest(data["device_code"]).hex()
        asked = {"client": client, "scope": scope or "", "device": device}
        key, opener = self._peppered(data["user_code"])
        unwrap(self._put(_ANSWER, key, asked, opener, lifetime=data["expires_in"]))

    def query_device(self, text: str) -> DeviceCredential | None:
        """A device that waits."""
        record = self._get(_DEVICE, text)
        if record is None or record.consumed_at is not None:
            return None
        value = self._open(_DEVICE, text, record)
        return DeviceCredential(
            text=text,
            user_code=value["user_code"],
            client_id=value["client"],
            scope=value["scope"],
            interval=value["interval"],
        )

    def asks_too_often(self, device: DeviceCredential) -> bool:
        """Whether a device has asked again before its interval was over."""
        now = time()
        ends = now + device.interval
        seen = self._tenant.seen_once(_POLL, device.client_id, device.text, ends, issued_at=now)
        return accepted(seen) is None

    def device_request(self, user_code: str) -> dict[str, Any] | None:
        """A device's `client` and `scope`. None: no device waits with this code."""
        value = self._answered(user_code)
        if value is None or "user" in value:
            return None
        return {name: value[name] for name in ("client", "scope")}

    def answer_device(self, user_code: str, user: Any, *, approved: bool) -> bool:
        """The user's answer to a device. False: no device waits with this code."""
        key, opener = self._peppered(user_code)
        record = self._get(_ANSWER, key)
        if record is None:
            return False
        value = self._open(_ANSWER, key, record, opener)
        if "user" in value:
            return False
        answer = {**value, "user": self._user_id(user), "approved": approved}
        sealed = documents.seal(self._tenant, _ANSWER, key, answer, opener)
        step = self._tenant.step
        steps: list[Step] = [step.update_record(_ANSWER, key, version=record.version, value=sealed)]
        # Earlier releases didn't note the device.
        if "device" in value:
            device = bytes.fromhex(value["device"])
            waiting = self._get(_DEVICE, device)
            if waiting is None:
                return False
            # The login begins now: no earlier revocation holds for it, as by a password's reset.
            steps += [
                step.delete_record(_DEVICE, device),
                step.put_record(
                    _DEVICE,
                    device,
                    waiting.value,
                    expires_at=waiting.expires_at,
                    roots=waiting.roots,
                    preconditions={"client": value["client"]},
                ),
            ]
        return isinstance(self._tenant.transact(*steps), Transacted)

    def device_answer(self, user_code: str) -> tuple[Any, bool] | None:
        """The user, and whether they agreed. None: they have not answered yet."""
        value = self._answered(user_code)
        if value is None or "user" not in value:
            return None
        return self.user(value["user"]), value["approved"]

    def _answered(self, user_code: str) -> dict[str, Any] | None:
        key, opener = self._peppered(user_code)
        record = self._get(_ANSWER, key)
        return None if record is None else self._open(_ANSWER, key, record, opener)

    def _peppered(self, user_code: str) -> tuple[bytes, Secret]:
        """What is known of a code that could be guessed, and what opens its value."""
        if self._pepper is None:
            raise invalid("pepper", "is needed for devices: give at least 16 random bytes")
        # Users type it in any form.
        code = "".join(it for it in user_code.upper() if it.isalnum())
        return self._pepper.digest(code), self._pepper.opener(code)

    # Records.

    def _get(self, kind: str, key: Key) -> Record | None:
        return documents.found(self._tenant.get_record(kind, key))

    def _put(
        self, kind: str, key: Key, value: dict[str, Any], opener: Secret | None = None, **more: Any
    ) -> Updated | Refusal:
        sealed = documents.seal(self._tenant, kind, key, value, opener or Secret(key))
        return self._tenant.put_record(kind, key, sealed, absent=True, **more)

    def _open(
        self, kind: str, key: Key, record: Record, opener: Secret | None = None
    ) -> dict[str, Any]:
        return documents.opened(self._tenant, kind, key, record, opener or Secret(key))


def _granted(answer: T | Refusal | Superseded) -> T:
    """An answer that is no "no": in the words of OAuth, that is `invalid_grant`."""
    made = accepted(answer)
    if made is None:
        raise InvalidGrantError()
    return made
