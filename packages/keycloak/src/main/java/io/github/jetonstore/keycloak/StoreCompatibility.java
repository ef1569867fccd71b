package io.github.jetonstore.keycloak;

import java.util.Map;
import org.keycloak.Config;
import org.keycloak.compatibility.CompatibilityMetadataProvider;

/** Makes {@code kc.sh update-compatibility} refuse to mix servers that can't share sessions. */
public final class StoreCompatibility implements CompatibilityMetadataProvider {
  @Override
  public String getId() {
    return "jeton";
  }

  @Override
  public Map<String, String> metadata() {
    String tenant = Config.scope("jeton", "store").get("tenant", "default");
    return Map.of("format", "2", "tenant", tenant);
  }
}
