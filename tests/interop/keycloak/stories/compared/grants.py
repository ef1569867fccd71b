"""The device flow, CIBA, pushed requests and token exchange."""

import secrets
from functools import partial

from actors.app import OFFLINE
from actors.realm import Realm
from actors.response import OK, REFUSED
from actors.timing import eventually

from runner.story import expect, story

PENDING = "400 authorization_pending"
TOKEN_TYPE = "urn:ietf:params:oauth:token-type"


def poll(app, grant_type, **form):
    return eventually(lambda: app.grant(grant_type, **form), lambda it: "slow_down" not in it.text)


def exchange(app, tokens, wanted="access_token"):
    return app.grant(
        "urn:ietf:params:oauth:grant-type:token-exchange",
        subject_token=tokens["access_token"],
        subject_token_type=f"{TOKEN_TYPE}:access_token",
        requested_token_type=f"{TOKEN_TYPE}:{wanted}",
    )


@story()
def device_flow(site):
    realm = Realm(site, oauth2DevicePollingInterval=1)
    browser, shop = realm.browser(), realm.shop
    request = shop.post("auth/device", scope="openid")
    grant_type = "urn:ietf:params:oauth:grant-type:device_code"
    fetch = partial(poll, shop, grant_type, device_code=request["device_code"])
    yield expect("before the approval", fetch().outcome, PENDING)
    browser.consent(browser.enter_password(browser.visit(request["verification_uri_complete"])))
    yield expect("refresh after the approval", shop.refresh(fetch()).outcome, OK)
    yield expect("device code presented again", fetch().outcome, REFUSED)


@story()
def ciba(site):
    realm = Realm(site, attributes={"cibaInterval": 1, "cibaExpiresIn": 600})
    shop, channel = realm.shop, site.deployment.stage.back_channel.received["/ciba"]
    for decision, outcome in (("SUCCEED", OK), ("CANCELLED", "400 access_denied")):
        message = secrets.token_hex(8)
        request = shop.post(
            "ext/ciba/auth", scope="openid", login_hint="ada", binding_message=message
        )
        grant_type = "urn:openid:params:grant-type:ciba"
        fetch = partial(poll, shop, grant_type, auth_req_id=request["auth_req_id"])
        yield expect(f"before {decision}", fetch().outcome, PENDING)
        (bearer,) = (call.authorization.split()[1] for call in channel if message in call.body)
        callback = shop.endpoint("ext/ciba/auth/callback")
        site.send("POST", callback, document={"status": decision}, bearer=bearer).succeeded()
        tokens = fetch()
        yield expect(f"after {decision}", tokens.outcome, outcome)
        yield expect(f"again after {decision}", fetch().status, 400)
        if outcome == OK:
            yield expect("refresh", shop.refresh(tokens).outcome, OK)
    yield expect("sessions", realm.sessions(), [["shop"]])


@story()
def pushed_request(site):
    realm = Realm(site)
    browser, shop = realm.browser(), realm.shop
    uri = shop.post("ext/par/request", **shop.login_request())["request_uri"]
    url = shop.endpoint("auth", client_id=shop.name, request_uri=uri)
    yield expect("first use", shop.redeem(browser.enter_password(browser.visit(url))).outcome, OK)
    yield expect("second use", browser.visit(url).status, 400)


@story()
def token_exchange(site):
    realm = Realm(site)
    shop, wiki, api = realm.apps
    subjects = {
        "online": shop.log_in(),
        "offline": shop.log_in(scope=OFFLINE),
        "service": shop.grant("client_credentials"),
    }
    exchanged = {kind: exchange(api, tokens) for kind, tokens in subjects.items()}
    for kind, tokens in exchanged.items():
        yield expect(f"{kind}: active", api.is_active(tokens), True)
        yield expect(f"{kind}: second exchange", exchange(wiki, tokens).outcome, OK)
    yield expect("sessions", realm.sessions(), [["shop"]])
    lasting = exchange(api, subjects["online"], "refresh_token")
    yield expect("exchanged refresh token", api.refresh(lasting).outcome, OK)
    yield expect("sessions with that token", realm.sessions(), [["api", "shop"]])
    shop.log_out(subjects["online"])
    yield expect("active after the logout", api.is_active(exchanged["online"]), False)
    yield expect("refresh after the logout", api.refresh(lasting).outcome, REFUSED)
