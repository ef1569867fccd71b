package io.github.jetonstore.spring;

import io.github.jetonstore.Tenant;
import java.time.Duration;
import org.springframework.boot.health.contributor.AbstractHealthIndicator;
import org.springframework.boot.health.contributor.Health;

/** Reports {@code UP} if a majority of the cluster responds. */
public final class JetonHealthIndicator extends AbstractHealthIndicator {
  private static final Duration TIMEOUT = Duration.ofSeconds(3);

  private final Tenant tenant;

  /**
   * Creates an indicator that checks the cluster's health by sending a read.
   *
   * @param tenant the tenant to use
   */
  public JetonHealthIndicator(Tenant tenant) {
    super("Jeton can't be reached");
    this.tenant = tenant.strict();
  }

  @Override
  protected void doHealthCheck(Health.Builder builder) {
    // This read is linearizable, so it needs a majority.
    long position = tenant.withTimeout(TIMEOUT).position();
    builder.up().withDetail("tenant", tenant.name()).withDetail("position", position);
  }
}
