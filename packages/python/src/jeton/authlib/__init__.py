"""Stores an Authlib server's tokens, authorization codes and device codes in Jeton.

```python
store = Store(client.tenant("acme").strict(), load_user=User.get)
server = AuthorizationServer(app, query_client=query_client, save_token=store.save_token)
server.register_grant(store.bind(AuthorizationCodeGrant), [CodeChallenge(required=True)])
server.register_grant(store.bind(RefreshTokenGrant))
server.register_endpoint(store.bind(RevocationEndpoint))
server.register_endpoint(store.bind(IntrospectionEndpoint))
```
"""

from jeton.authlib.endpoints import (
    BearerTokenValidator,
    ClientAssertion,
    DeviceAuthorizationEndpoint,
    IntrospectionEndpoint,
    RevocationEndpoint,
)
from jeton.authlib.grants import (
    AuthorizationCodeGrant,
    DeviceCodeGrant,
    OpenIDCode,
    RefreshTokenGrant,
)
from jeton.authlib.kept import AuthorizationCode, DeviceCredential, Token
from jeton.authlib.store import Store

__all__ = [
    "AuthorizationCode",
    "AuthorizationCodeGrant",
    "BearerTokenValidator",
    "ClientAssertion",
    "DeviceAuthorizationEndpoint",
    "DeviceCodeGrant",
    "DeviceCredential",
    "IntrospectionEndpoint",
    "OpenIDCode",
    "RefreshTokenGrant",
    "RevocationEndpoint",
    "Store",
    "Token",
]
