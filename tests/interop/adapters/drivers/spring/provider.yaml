# The settings that an authorization server has before it adopts Jeton.
server:
  address: 127.0.0.1
  port: ${PORT}
logging.level.root: warn
spring.security.oauth2.authorizationserver.client.web.registration:
  client-id: web
  client-secret: ${CLIENT_SECRET}
  client-authentication-methods: client_secret_post
  authorization-grant-types: authorization_code, refresh_token
  redirect-uris: http://127.0.0.1/callback
  scopes: openid, offline_access
