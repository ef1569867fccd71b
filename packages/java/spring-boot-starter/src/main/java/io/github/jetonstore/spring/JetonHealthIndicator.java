package io.github.jetonstore.spring;

import io.github.jetonstore.Tenant;
import java.time.Duration;
import org.springframework.boot.health.contributor.AbstractHealthIndicator;
import org.springframework.boot.health.contributor.Health;

/** Up if a majority of the cluster answers. */
public final class JetonHealthIndicator extends AbstractHealthIndicator {
  private static final Duration TIMEOUT = Duration.ofSeconds(3);

  private final Tenant tenant;

  /** The health of the cluster, as this tenant's calls find it. */
  public JetonHealthIndicator(Tenant tenant) {
    super("Jeton can't be reached");
    this.tenant = tenant.strict();
  }

  @Override
  protected void doHealthCheck(Health.Builder builder) {
    // A read that a majority confirms.
    long position = tenant.withTimeout(TIMEOUT).position();
    builder.up().withDetail("tenant", tenant.name()).withDetail("position", position);
  }
}
