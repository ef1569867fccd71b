"""Token storage for an Authlib server.

| item | storage |
|---|---|
| refresh token | a family of native tokens, whose payload has the scope |
| access token | record `authlib/access`, which belongs to its family, user and client |
| code | record `authlib/code`, with a grant that all derived tokens inherit |
| device code | record `authlib/device`; the user's response is record `authlib/answer` |

Keys are digests. Values of records are sealed under the token, code or user code.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import asdict
from datetime import datetime
from time import time
from typing import Any, TypeVar

from authlib.oauth2.rfc6749 import AccessDeniedError, InvalidGrantError

from jeton import _documents as documents
from jeton._adapters import (
    LIFETIME_MAX,
    OriginOption,
    accepted,
    family_lifetimes,
    is_replayed,
    origin_of,
)
from jeton._authentication import Authentication
from jeton._operations.base import Key
from jeton._operations.families import Code
from jeton._sealing import random_bytes
from jeton._transport.blocking import run
from jeton._undelivered import Rotations
from jeton.authlib.kept import AuthorizationCode, DeviceCredential, Token
from jeton.errors import invalid
from jeton.model import (
    Origin,
    Record,
    RecordLogin,
    Refusal,
    Roots,
    Seconds,
    Superseded,
    Updated,
    ms,
    unwrap,
)
from jeton.sync import Tenant
from jeton.tokens import Pepper, Secret, digest
from jeton.transactions import Step, Transacted

T = TypeVar("T")

_ACCESS_KIND = "authlib/access"
_CODE_KIND = "authlib/code"
_DEVICE_KIND = "authlib/device"
_DECISION_KIND = "authlib/answer"
_POLL_KIND = "authlib/poll"
_NONCE_KIND = "authlib/nonce"
_ASSERTION_KIND = "authlib/assertion"
_DAY = 86_400
"""One day in seconds.

The store keeps a nonce for one day. It also keeps an access token for one day after its expiry, so
that a client can still present the token to log out.
"""
_authentication: ContextVar[Authentication | None] = ContextVar("jeton.authlib", default=None)
"""The user authentication of the current `with store.authenticating()` block, or None."""


def identify(user: Any) -> str:
    """Returns a user's subject: `user.get_user_id()` if it exists, and otherwise `user.id`."""
    known = user.get_user_id() if hasattr(user, "get_user_id") else user.id
    return str(known)


class Store:
    """Stores an Authlib server's tokens and codes. `jeton.authlib` has an example.

    Methods that call the cluster raise `jeton.Error` if the call fails.
    """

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
        origin: OriginOption = False,
    ) -> None:
        """Creates a store in `tenant`.

        * `load_user`: receives a user ID, and returns that user. It returns None if the user no
          longer exists.
        * `user_id`: receives a user, and returns that user's ID. Default: `user.get_user_id()`, or
          `user.id`.
        * `pepper`: at least 16 random bytes, equal in all processes. The device grant requires it,
          because user codes are guessable.
        * `code_lifetime`: the lifetime of authorization codes.
        * `refresh_lifetime`, `refresh_idle`: the absolute lifetime and idle timeout of refresh
          tokens. Default: the tenant's.
        * `replay_grace`: how long after its first exchange a reused authorization code counts as a
          retry. The store always refuses a reused code. After this period, it also revokes the
          code's tokens, if the request has the right client and PKCE verifier (RFC 6749 section
          4.1.2).
        * `load_client`: receives a client ID, and returns that client. Authlib's UserInfo endpoint
          requires this option.
        * `origin`: True stores the client's IP address with each login and refresh. False stores no
          address. You can also pass a function that receives the web framework's request, and
          returns the `jeton.Origin` to store.
        """
        self._tenant = tenant.strict()
        self._load_user = load_user
        self._load_client = load_client
        self._user_id = user_id
        self._pepper = None if pepper is None else Pepper(pepper)
        self._code_lifetime = code_lifetime
        self._lifetimes = family_lifetimes(refresh_lifetime, refresh_idle)
        self._replay_grace = ms(replay_grace) / 1000
        self._origin = origin
        self._rotations = Rotations(self._tenant._inner)
        self._has_warned = False

    @contextmanager
    def authenticating(self, position: int | None = None) -> Iterator[None]:
        """Wraps the part of your program that authenticates a user and issues a code or a token.

        Use it in a `with` statement, or as the decorator of a route. If another request logs the
        user out meanwhile, the new login is refused. If you have authenticated the user earlier,
        pass the log `position` from before that check.
        """
        authentication = Authentication(self._tenant._inner, position)
        run(authentication.begin())
        before = _authentication.set(authentication)
        try:
            yield
        finally:
            _authentication.reset(before)

    def _subject_of(self, user: Any) -> str:
        """Returns a user's ID. Within `authenticating`, an empty ID raises `InvalidRequest`."""
        subject = self._user_id(user)
        # Release 0.3.0 had no `authenticating`, and its programs may rely on tokens without a user.
        if subject == "" and _authentication.get() is not None:
            raise invalid("user", "has an empty ID, which no logout could name: check `user_id`")
        return subject

    def _authenticated_at(
        self, user: str, client: str, origin: Origin | None = None, request: Any = None
    ) -> int:
        authentication = _authentication.get() or Authentication(self._tenant._inner)
        authentication.include_session(getattr(request, "_request", None))
        return run(authentication.position_for(user, client=client, origin=origin))

    def _request_origin(self, request: Any) -> Origin:
        return origin_of(self._origin, getattr(request, "_request", None))

    def bind(self, kind: type[T]) -> type[T]:
        """Subclasses the grant or endpoint class `kind`, so that it uses this store.

        Returns the subclass.
        """
        return type(kind.__name__, (kind,), {"store": self, "__doc__": kind.__doc__})

    def user(self, user_id: str | None) -> Any:
        """Returns the user with this ID, or None."""
        return None if user_id is None else self._load_user(user_id)

    def _client(self, client_id: str) -> Any:
        return None if self._load_client is None else self._load_client(client_id)

    # Access tokens and refresh tokens.

    def save_token(self, token: dict[str, Any], request: Any) -> None:
        """Stores a new token response, and replaces its refresh token with one from the cluster.

        Raises `InvalidGrantError` if the presented code or refresh token was used or revoked.
        """
        if getattr(request, "_saved_in_jeton", None) == token["access_token"]:
            return
        client = request.client.get_client_id()
        user = None if request.user is None else self._subject_of(request.user)
        scope = token.get("scope") or ""
        presented = request.refresh_token
        if isinstance(presented, Token):
            # Save the access token before rotating the refresh token. If the save fails, the
            # client's refresh token is then still unspent.
            self._save_access_token(
                token, scope, Roots(user or "", client, family=presented.family)
            )
            self._rotate(token, presented, client, self._request_origin(request))
        else:
            self._save_first_tokens(token, request, scope, client, user)
        request._saved_in_jeton = token["access_token"]

    def _save_after_server(self, token: dict[str, Any], request: Any, *, rotates: bool) -> None:
        """Spends the request's code or refresh token, after the server saved `token` elsewhere.

        `rotates` is true if the server uses Jeton's refresh grant. A new login then gets a refresh
        token from Jeton. Otherwise, the login keeps the refresh token that the server generated.
        """
        if not self._has_warned:
            self._has_warned = True
            logging.getLogger("jeton").warning(
                "the Authlib server saves tokens outside Jeton, where no logout ends them. Pass "
                "save_token=store.save_token. With Django, use the server in jeton.authlib.django"
            )
        if isinstance(request.refresh_token, Token):
            self.save_token(token, request)
        elif self._source(request) is not None:
            access = {name: value for name, value in token.items() if name != "refresh_token"}
            self.save_token(token if rotates else access, request)

    def _save_first_tokens(
        self, token: dict[str, Any], request: Any, scope: str, client: str, user: str | None
    ) -> None:
        """Consumes the request's code, if it has one, and stores the tokens of a new login."""
        source = self._source(request)
        if isinstance(request.authorization_code, AuthorizationCode):
            origin = request.authorization_code.origin
        else:
            origin = self._request_origin(request)
        # A login that is made from a code inherits the log position of the user's authentication
        # from that code. So read the position only if the request has no code.
        position = None
        if user and source is None:
            position = self._authenticated_at(user, client, origin, request)

        if "refresh_token" in token and user is not None:
            created = self._tenant.create_family(
                user,
                client,
                payload=json.dumps({"scope": scope}).encode(),
                code=source,
                authenticated_at=position,
                ip=origin.ip,
                device=origin.device,
                **self._lifetimes,
            )
            issued = _require_granted(created)
            token["refresh_token"] = issued.token.expose()
            self._save_access_token(token, scope, Roots(user, client, family=issued.family))
            return

        if source is not None:
            consumed = self._tenant.consume(
                source.kind,
                source.key,
                shown=source.shown,
                revoke_on_replay=source.revoke_on_replay,
                keep_value=source.keep_value,
            )
            _require_granted(consumed)
        # The client gets no refresh token, so mark the access token's record as the login.
        self._save_access_token(
            token,
            scope,
            Roots(user or "", client, device=origin.device),
            made_from=None if source is None else (source.kind, source.key),
            authenticated_at=position,
            login=RecordLogin(ip=origin.ip) if user else None,
        )

    def _source(self, request: Any) -> Code | None:
        """Returns the authorization code or device code that the request redeems, or None."""
        source = request.authorization_code or request.credential
        if isinstance(source, AuthorizationCode):
            # Keep the code's value after consumption, so that a replayed code goes through the same
            # client and PKCE checks as the first exchange.
            presented = {"client": source.client_id}
            return Code(
                _CODE_KIND,
                source.text,
                presented,
                revoke_on_replay=source.is_replayed,
                keep_value=True,
            )

        if isinstance(source, DeviceCredential):
            return Code(_DEVICE_KIND, source.text, {"client": source.client_id})
        return None

    def _rotate(self, token: dict[str, Any], presented: Token, client: str, origin: Origin) -> None:
        """Rotates the refresh token, and puts its successor into the token response.

        If Authlib's token response contains no new refresh token, the old token is only validated.
        """
        if "refresh_token" not in token:
            _require_granted(self._tenant.validate(presented.text, client))
            return
        issued = _require_granted(run(self._rotations.rotate(presented.text, client, origin)))
        token["refresh_token"] = issued.token.expose()

    def _save_access_token(
        self, token: dict[str, Any], scope: str, roots: Roots, **more: Any
    ) -> None:
        """Stores an access token. `more` holds further arguments of `put_record`."""
        now = int(time())
        lifetime = min(int(token.get("expires_in") or LIFETIME_MAX), LIFETIME_MAX)
        if token.get("expires_in"):
            token["expires_in"] = lifetime

        value = {
            "client": roots.client,
            "user": roots.subject or None,
            "scope": scope,
            "iat": now,
            "exp": now + lifetime,
            "family": roots.family.hex(),
        }

        put = self._put(
            _ACCESS_KIND,
            token["access_token"],
            value,
            lifetime=min(lifetime + _DAY, LIFETIME_MAX),
            roots=roots,
            **more,
        )

        # Raise `invalid_grant` if the cluster refused the write. That happens if the user has
        # logged out during this request.
        _require_granted(put)

    def query_token(self, text: str, hint: str | None = None) -> Token | None:
        """Returns an access or refresh token, or None if it is unknown or revoked."""
        if hint == "refresh_token":
            return self.refresh_token(text) or self.access_token(text)
        return self.access_token(text) or self.refresh_token(text)

    def access_token(self, text: str) -> Token | None:
        """Returns an access token, even an expired one.

        Returns None if the token is unknown or revoked.
        """
        record = self._get(_ACCESS_KIND, text)
        return None if record is None else self._token_from_record(text, record)

    def _token_from_record(self, text: str, record: Record) -> Token:
        value = self._open(_ACCESS_KIND, text, record)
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
        """Returns a refresh token if it is the newest of an active family, and otherwise None."""
        family = self._tenant.validate(text)
        if isinstance(family, Refusal):
            return None
        return self._token_from_family(text, family)

    def presented(self, text: str) -> Token | None:
        """Returns a refresh token, or None if its family is unknown or has ended.

        Spent tokens are returned, too, so that the exchange can detect reuse.
        """
        family = self._tenant.get_family(text)
        if isinstance(family, Refusal) or documents.has_ended(family):
            return None
        return self._token_from_family(text, family)

    def _token_from_family(self, text: str, family: Any) -> Token:
        ends: datetime = min(family.expires_at, family.idle_expires_at)
        imported_scope = family.attributes.get("scope", "")
        return Token(
            text=text,
            is_refresh=True,
            client_id=family.client,
            user_id=family.subject,
            scope=json.loads(family.payload or b"{}").get("scope", imported_scope),
            issued_at=int(family.rotated_at.timestamp()),
            expires_at=int(ends.timestamp()),
            user=self.user(family.subject),
            client=self._client(family.client),
            family=family.id,
        )

    def revoke_token(self, token: Token, hint: str | None = None) -> None:
        """Revokes a token and its family.

        If the token is an access token and the hint is `access_token`, the family stays active.
        """
        if token.family and (token.is_refresh or hint != "access_token"):
            unwrap(self._tenant.revoke_family(token.family))
        if not token.is_refresh:
            unwrap(self._tenant.delete_record(_ACCESS_KIND, token.text))

    def _find_for_revocation(self, text: str, hint: str | None) -> Token | None:
        """Finds a token for the revocation endpoint, even if a suspension hides it."""
        if found := self.query_token(text, hint) or self.presented(text):
            return found
        hidden = documents.result_or_none(
            self._tenant.get_record(_ACCESS_KIND, text, include_suspended=True)
        )
        if hidden is not None:
            return self._token_from_record(text, hidden)
        # No such token was found, but it may still exist: nodes of release 0.3.0 report a suspended
        # record as missing. Those nodes can still delete the record. So delete it, or the token
        # would become valid again when the suspension is lifted.
        unwrap(self._tenant.delete_record(_ACCESS_KIND, text))
        return None

    # Authorization codes.

    def save_code(self, code: str, request: Any) -> None:
        """Stores a new authorization code.

        Raises `AccessDeniedError` if the user is suspended, or was logged out during the login.
        """
        client = request.client.get_client_id()
        user = self._subject_of(request.user)
        data = request.payload.data
        origin = self._request_origin(request)
        value = {
            "client": client,
            "user": user,
            "redirect_uri": request.payload.redirect_uri or "",
            "scope": request.scope or "",
            "code_challenge": data.get("code_challenge"),
            "code_challenge_method": data.get("code_challenge_method"),
            "nonce": data.get("nonce"),
            # Authlib sets `auth_time`, `acr` and `amr` on the request from its authorization
            # session.
            "auth_time": getattr(request, "auth_time", int(time())),
            "acr": getattr(request, "acr", None),
            "amr": list(getattr(request, "amr", None) or ()),
            "origin": asdict(origin),
        }

        put = self._put(
            _CODE_KIND,
            code,
            value,
            lifetime=self._code_lifetime,
            roots=Roots(subject=user, client=client, grant=random_bytes(16).hex()),
            preconditions={"client": client},
            authenticated_at=self._authenticated_at(user, client, origin, request),
        )

        if documents.result_or_none(put) is None:
            redirect_uri = request.payload.redirect_uri or request.client.get_default_redirect_uri()
            raise AccessDeniedError(redirect_uri=redirect_uri, state=request.payload.state)

        if data.get("nonce"):
            key = json.dumps([client, data["nonce"]])
            unwrap(self._tenant.put_record(_NONCE_KIND, key, lifetime=_DAY))

    def knows_nonce(self, client: str, nonce: str) -> bool:
        """Returns whether the client received a code with this nonce within the last day."""
        return self._get(_NONCE_KIND, json.dumps([client, nonce])) is not None

    def query_code(self, text: str, client: Any) -> AuthorizationCode | None:
        """Returns an authorization code, or None if it is unknown or belongs to another client.

        A used code is returned, too. `save_token` rejects it after Authlib's PKCE check.
        """
        record = self._get(_CODE_KIND, text)
        # Earlier releases erased a code's value when they consumed the code, so an empty value
        # means that the code was already used.
        if record is None or not record.value:
            return None

        value = self._open(_CODE_KIND, text, record)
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
            acr=value.get("acr"),
            amr=tuple(value.get("amr", ())),
            origin=Origin(**value.get("origin", {})),
        )

    def is_first(self, client: str, jti: str, ends: float, issued_at: float | None = None) -> bool:
        """Returns whether a client assertion is new, and remembers it until the time `ends`."""
        seen = self._tenant.seen_once(_ASSERTION_KIND, client, jti, ends, issued_at=issued_at)
        return accepted(seen) is not None

    # Device authorization grant (RFC 8628).

    def save_device(self, client: str, scope: str | None, data: dict[str, Any]) -> None:
        """Stores a pending device authorization."""
        value = {
            "client": client,
            "scope": scope or "",
            "user_code": data["user_code"],
            "interval": data["interval"],
        }

        put = self._put(
            _DEVICE_KIND,
            data["device_code"],
            value,
            lifetime=data["expires_in"],
            roots=Roots(client=client, grant=random_bytes(16).hex()),
            preconditions={"client": client},
        )

        unwrap(put)
        # A second record maps the user code to the device, and later holds the user's decision.
        device = digest(data["device_code"]).hex()
        pending = {"client": client, "scope": scope or "", "device": device}
        key, opener = self._user_code_secrets(data["user_code"])
        unwrap(self._put(_DECISION_KIND, key, pending, opener, lifetime=data["expires_in"]))

    def query_device(self, text: str) -> DeviceCredential | None:
        """Returns a pending device authorization, or None."""
        record = self._get(_DEVICE_KIND, text)
        if record is None or record.consumed_at is not None:
            return None
        value = self._open(_DEVICE_KIND, text, record)
        return DeviceCredential(
            text=text,
            user_code=value["user_code"],
            client_id=value["client"],
            scope=value["scope"],
            interval=value["interval"],
        )

    def asks_too_often(self, device: DeviceCredential) -> bool:
        """Records a poll, and returns whether it came before the polling interval had passed."""
        now = time()
        ends = now + device.interval
        seen = self._tenant.seen_once(
            _POLL_KIND, device.client_id, device.text, ends, issued_at=now
        )
        return accepted(seen) is None

    def device_request(self, user_code: str) -> dict[str, Any] | None:
        """Returns the `client` and `scope` of the pending request with this user code, or None."""
        value = self._read_device_decision(user_code)
        if value is None or "user" in value:
            return None
        return {name: value[name] for name in ("client", "scope")}

    def answer_device(self, user_code: str, user: Any, *, approved: bool) -> bool:
        """Records the user's decision. Returns False if no request is pending for the code."""
        key, opener = self._user_code_secrets(user_code)
        record = self._get(_DECISION_KIND, key)
        if record is None:
            return False

        value = self._open(_DECISION_KIND, key, record, opener)
        if "user" in value:
            return False

        result = {**value, "user": self._subject_of(user), "approved": approved}
        sealed = documents.seal(self._tenant, _DECISION_KIND, key, result, opener)
        step = self._tenant.step
        steps: list[Step] = [
            step.update_record(_DECISION_KIND, key, version=record.version, value=sealed)
        ]

        # The field `device` holds the device code's digest. Records of earlier releases lack that
        # field, so skip the device code's record for them.
        if "device" in value:
            device = bytes.fromhex(value["device"])
            waiting = self._get(_DEVICE_KIND, device)
            if waiting is None:
                return False
            # Recreate the device code's record, so that the login starts with this approval.
            # Otherwise, a revocation between the device's request and the user's approval, such as
            # for a password reset, would also revoke the new login.
            steps += [
                step.delete_record(_DEVICE_KIND, device),
                step.put_record(
                    _DEVICE_KIND,
                    device,
                    waiting.value,
                    expires_at=waiting.expires_at,
                    roots=waiting.roots,
                    preconditions={"client": value["client"]},
                    authenticated_at=self._authenticated_at(result["user"], value["client"]),
                ),
            ]
        return isinstance(self._tenant.transact(*steps), Transacted)

    def device_answer(self, user_code: str) -> tuple[Any, bool] | None:
        """Returns the user and whether they approved, or None if they have not decided."""
        value = self._read_device_decision(user_code)
        if value is None or "user" not in value:
            return None
        return self.user(value["user"]), value["approved"]

    def _read_device_decision(self, user_code: str) -> dict[str, Any] | None:
        key, opener = self._user_code_secrets(user_code)
        record = self._get(_DECISION_KIND, key)
        return None if record is None else self._open(_DECISION_KIND, key, record, opener)

    def _user_code_secrets(self, user_code: str) -> tuple[bytes, Secret]:
        """Derives a record's lookup key and decryption secret from a user code and the pepper."""
        if self._pepper is None:
            raise invalid("pepper", "is needed for devices: give at least 16 random bytes")
        # Ignore case and separators in the user's input.
        code = "".join(char for char in user_code.upper() if char.isalnum())
        return self._pepper.digest(code), self._pepper.opener(code)

    # Helpers that read and write encrypted records.

    def _get(self, kind: str, key: Key) -> Record | None:
        return documents.result_or_none(self._tenant.get_record(kind, key))

    def _put(
        self, kind: str, key: Key, value: dict[str, Any], opener: Secret | None = None, **more: Any
    ) -> Updated | Refusal:
        sealed = documents.seal(self._tenant, kind, key, value, opener or Secret(key))
        return self._tenant.put_record(kind, key, sealed, absent=True, **more)

    def _open(
        self, kind: str, key: Key, record: Record, opener: Secret | None = None
    ) -> dict[str, Any]:
        return documents.open_document(self._tenant, kind, key, record, opener or Secret(key))


def _require_granted(result: T | Refusal | Superseded) -> T:
    """Returns a successful result, or raises OAuth's `invalid_grant`."""
    source = accepted(result)
    if source is None:
        raise InvalidGrantError()
    return source
