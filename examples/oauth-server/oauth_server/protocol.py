"""The OAuth endpoints for clients and resource servers."""

from typing import Annotated, Any

from authlib.oauth2 import OAuth2Request
from authlib.oauth2.rfc8628 import DEVICE_CODE_GRANT_TYPE
from fastapi import APIRouter, Depends, Response

from oauth_server.authorization import server
from oauth_server.clients import SCOPES
from oauth_server.settings import ISSUER

router = APIRouter()
Posted = Annotated[OAuth2Request, Depends(server.posted)]


@router.post("/token")
def token(request: Posted) -> Response:
    """Exchanges a code, a refresh token, a device code, or a client's own secret (RFC 6749)."""
    return server.create_token_response(request)


@router.post("/device_authorization")
def device_authorization(request: Posted) -> Response:
    """Issues a device code and a user code (RFC 8628)."""
    return server.create_endpoint_response("device_authorization", request)


@router.post("/revoke")
def revoke(request: Posted) -> Response:
    """Revokes a token on all instances before responding (RFC 7009)."""
    return server.create_endpoint_response("revocation", request)


@router.post("/introspect")
def introspect(request: Posted) -> Response:
    """Returns a token's state and scope (RFC 7662)."""
    return server.create_endpoint_response("introspection", request)


@router.get("/.well-known/oauth-authorization-server")
def metadata() -> dict[str, Any]:
    """Returns the authorization server's metadata (RFC 8414)."""
    return {
        "issuer": ISSUER,
        "authorization_endpoint": f"{ISSUER}/authorize",
        "token_endpoint": f"{ISSUER}/token",
        "device_authorization_endpoint": f"{ISSUER}/device_authorization",
        "revocation_endpoint": f"{ISSUER}/revoke",
        "introspection_endpoint": f"{ISSUER}/introspect",
        "scopes_supported": list(SCOPES),
        "response_types_supported": ["code"],
        "grant_types_supported": [
            "authorization_code",
            "refresh_token",
            "client_credentials",
            DEVICE_CODE_GRANT_TYPE,
        ],
        "token_endpoint_auth_methods_supported": [
            "client_secret_basic",
            "client_secret_post",
            "none",
        ],
        "code_challenge_methods_supported": ["S256"],
        "authorization_response_iss_parameter_supported": True,
    }
