server.port: 9000

# The environment overrides these: JETON_ENDPOINTS, JETON_TENANT. It must have JETON_SECRET, the same for all instances: the
# output of "openssl rand -base64 32".
jeton:
  endpoints: 127.0.0.1:7401
  tenant: default
  owned-consents: true

spring.security:
  user:
    name: alice
    password: wonderland
  oauth2.authorizationserver.client.web:
    registration:
      client-id: web
      client-secret: "{noop}secret"
      client-authentication-methods: client_secret_basic
      authorization-grant-types: authorization_code, refresh_token
      redirect-uris: http://127.0.0.1:8080/callback
      scopes: openid, notes
    # Rotate refresh tokens, so that theft is detected.
    token.reuse-refresh-tokens: false
