package io.github.jetonstore.keycloak;

/**
 * A record kind and the entity class that it stores.
 *
 * @param name its name in the cluster
 */
record Kind<T extends Entity>(String name, Class<T> type) {}
