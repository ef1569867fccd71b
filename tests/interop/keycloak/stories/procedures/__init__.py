"""Stories that start and stop Keycloak servers of their own."""
