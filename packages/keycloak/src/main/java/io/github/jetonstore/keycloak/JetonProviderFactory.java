package io.github.jetonstore.keycloak;

import java.util.Set;
import org.keycloak.Config;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.provider.Provider;
import org.keycloak.provider.ProviderFactory;

/** The base class of this extension's provider factories. */
abstract class JetonProviderFactory<T extends Provider> implements ProviderFactory<T> {
  static final String ID = "jeton";

  /** Outranks Keycloak's own providers (0 or 1), so installing the jar replaces them. */
  private static final int ORDER = 100;

  static JetonStore store(KeycloakSession session) {
    return session.getProvider(JetonStore.class);
  }

  @Override
  public String getId() {
    return ID;
  }

  @Override
  public int order() {
    return ORDER;
  }

  @Override
  public Set<Class<? extends Provider>> dependsOn() {
    return Set.of(JetonStore.class);
  }

  @Override
  public void init(Config.Scope config) {}

  @Override
  public void postInit(KeycloakSessionFactory factory) {}

  @Override
  public void close() {}
}
