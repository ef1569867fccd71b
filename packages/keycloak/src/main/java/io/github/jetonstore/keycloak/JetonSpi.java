package io.github.jetonstore.keycloak;

import org.keycloak.provider.Provider;
import org.keycloak.provider.ProviderFactory;
import org.keycloak.provider.Spi;

/** Registers the connection to Jeton as a Keycloak SPI, which gives it its own settings. */
public final class JetonSpi implements Spi {
  @Override
  public boolean isInternal() {
    return true;
  }

  @Override
  public String getName() {
    return "jeton";
  }

  @Override
  public Class<? extends Provider> getProviderClass() {
    return JetonStore.class;
  }

  @Override
  public Class<? extends ProviderFactory<?>> getProviderFactoryClass() {
    return JetonStoreFactory.class;
  }
}
