"""The JSON from which Keycloak's admin API creates the stories' realms."""

from .app import SECRET, App
from .browser import PASSWORD

# Nothing expires during a story, unless the story shortens a lifespan.
LIFESPANS = ["accessTokenLifespan", "accessCodeLifespan", "accessCodeLifespanUserAction"]


def realm(name: str, apps: list[App], mail_port: int) -> dict:
    """Returns a realm with symmetric keys and one hash iteration, as the defaults are slow."""
    keys = [key("hmac", algorithm="HS256"), key("hmac", algorithm="HS512"), key("aes")]
    administrator = {
        "username": "service-account-administrator",
        "enabled": True,
        "serviceAccountClientId": "administrator",
        "clientRoles": {"realm-management": ["realm-admin"]},
    }
    admin_client = {"clientId": "administrator", "secret": SECRET, "serviceAccountsEnabled": True}
    return dict.fromkeys(LIFESPANS, 1800) | {
        "realm": name,
        "enabled": True,
        "components": {"org.keycloak.keys.KeyProvider": keys},
        "defaultSignatureAlgorithm": "HS256",
        "passwordPolicy": "hashIterations(1) and hashAlgorithm(pbkdf2-sha512)",
        "smtpServer": {"from": f"id@{name}.test", "host": "127.0.0.1", "port": mail_port},
        "clients": [admin_client, *(client(app, apps) for app in apps)],
        "users": [administrator, user(name, "ada"), user(name, "ben")],
    }


def key(kind: str, **config: str) -> dict:
    return {
        "name": "-".join([kind, *config.values()]),
        "providerId": f"{kind}-generated",
        "config": {name: [value] for name, value in config.items()},
    }


def client(app: App, audiences: list[App]) -> dict:
    return {
        "clientId": app.name,
        "secret": SECRET,
        "redirectUris": [app.url],
        "directAccessGrantsEnabled": True,
        "serviceAccountsEnabled": True,
        "protocolMappers": [audience_mapper(audience.name) for audience in audiences],
        "attributes": {
            "backchannel.logout.url": app.url,
            "backchannel.logout.session.required": "true",
            "oauth2.device.authorization.grant.enabled": "true",
            "oidc.ciba.grant.enabled": "true",
            "standard.token.exchange.enabled": "true",
            "standard.token.exchange.enableRefreshRequestedTokenType": "SAME_SESSION",
        },
    }


def audience_mapper(audience: str) -> dict:
    """Only a token's audience may introspect or exchange it."""
    return {
        "name": f"for {audience}",
        "protocol": "openid-connect",
        "protocolMapper": "oidc-audience-mapper",
        "config": {"included.client.audience": audience, "access.token.claim": "true"},
    }


def user(realm_name: str, name: str) -> dict:
    return {
        "username": name,
        "firstName": name,
        "lastName": "Tester",
        "email": f"{name}@{realm_name}.test",
        "enabled": True,
        "realmRoles": [f"default-roles-{realm_name}"],
        "credentials": [{"type": "password", "value": PASSWORD}],
    }
