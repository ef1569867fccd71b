"""The browsers, applications and administrators that call Keycloak."""
