"""Stories that run on Keycloak alone and with Jeton."""
