package io.github.jetonstore.keycloak;

import jakarta.enterprise.context.ApplicationScoped;
import org.eclipse.microprofile.health.HealthCheck;
import org.eclipse.microprofile.health.HealthCheckResponse;
import org.eclipse.microprofile.health.Readiness;

/** Makes Keycloak's {@code /health/ready} include the cluster. */
@Readiness
@ApplicationScoped
public class StoreReadiness implements HealthCheck {
  @Override
  public HealthCheckResponse call() {
    JetonStoreFactory factory = JetonStoreFactory.running();
    String problem = factory == null ? "the server is starting" : factory.check().problem();
    return problem == null
        ? HealthCheckResponse.up("Jeton")
        : HealthCheckResponse.named("Jeton").down().withData("problem", problem).build();
  }
}
