"""The registered clients, built on Authlib's unmodified OAuth2Session."""

import requests
from authlib.common.security import generate_token
from authlib.integrations.requests_client import OAuth2Session

DEVICE = "urn:ietf:params:oauth:grant-type:device_code"


class Endpoints:
    """The endpoint URLs, discovered from the server's metadata."""

    def __init__(self, issuer):
        self.metadata = requests.get(f"{issuer}/.well-known/oauth-authorization-server").json()

    def __getattr__(self, name):
        return self.metadata[f"{name}_endpoint"]


class Notes(OAuth2Session):
    """A web application, for one login of one user."""

    def __init__(self, endpoints):
        super().__init__(
            "notes",
            "notes-secret",
            scope="notes:read notes:write",
            redirect_uri="https://notes.example/callback",
            code_challenge_method="S256",
            token_endpoint=endpoints.token,
        )
        self.verifier = generate_token(48)
        self.address, _ = self.create_authorization_url(
            endpoints.authorization, code_verifier=self.verifier
        )

    def redeem(self, answer):
        return self.fetch_token(authorization_response=answer, code_verifier=self.verifier)


class Tv(OAuth2Session):
    """A device without a keyboard."""

    def __init__(self, endpoints):
        super().__init__("tv", token_endpoint_auth_method="none", token_endpoint=endpoints.token)
        form = {"client_id": "tv", "scope": "notes:read"}
        self.device = requests.post(endpoints.device_authorization, data=form).json()

    def poll(self):
        return self.fetch_token(grant_type=DEVICE, device_code=self.device["device_code"])


class Worker(OAuth2Session):
    """A background job that uses the client credentials grant."""

    def __init__(self, endpoints):
        super().__init__(
            "worker", "worker-secret", scope="notes:read", token_endpoint=endpoints.token
        )

    def log_in(self):
        return self.fetch_token(grant_type="client_credentials")


class Api(OAuth2Session):
    """The resource server for notes, which introspects access tokens."""

    def __init__(self, endpoints):
        super().__init__("api", "api-secret")
        self.endpoint = endpoints.introspection

    def asks(self, token):
        return self.introspect_token(self.endpoint, token).json()
