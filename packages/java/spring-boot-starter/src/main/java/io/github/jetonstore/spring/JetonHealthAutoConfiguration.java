package io.github.jetonstore.spring;

import io.github.jetonstore.Tenant;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.health.autoconfigure.contributor.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.health.contributor.Health;
import org.springframework.context.annotation.Bean;

/** Registers a health indicator in applications that use Actuator. */
@AutoConfiguration(after = JetonAutoConfiguration.class)
@ConditionalOnClass({Health.class, ConditionalOnEnabledHealthIndicator.class})
@ConditionalOnBean(Tenant.class)
@ConditionalOnEnabledHealthIndicator("jeton")
public final class JetonHealthAutoConfiguration {
  JetonHealthAutoConfiguration() {}

  @Bean
  @ConditionalOnMissingBean(name = "jetonHealthIndicator")
  JetonHealthIndicator jetonHealthIndicator(Tenant tenant) {
    return new JetonHealthIndicator(tenant);
  }
}
