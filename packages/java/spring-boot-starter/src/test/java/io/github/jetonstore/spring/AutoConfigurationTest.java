package io.github.jetonstore.spring;

import static org.junit.jupiter.api.Assertions.assertNotNull;

import io.github.jetonstore.JetonClient;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.WebApplicationType;
import org.springframework.context.ConfigurableApplicationContext;

/** Tests the binding of the starter's properties. */
class AutoConfigurationTest {
  /** A placeholder such as {@code ${JETON_API_KEY:}} is empty if its variable is not set. */
  @Test
  void emptyPropertyCountsAsUnset() {
    SpringApplication application = new SpringApplication(JetonAutoConfiguration.class);
    application.setWebApplicationType(WebApplicationType.NONE);
    application.setDefaultProperties(
        Map.of("jeton.api-key", "", "jeton.api-key-file", "", "jeton.ssl-bundle", ""));
    try (ConfigurableApplicationContext context = application.run()) {
      assertNotNull(context.getBean(JetonClient.class));
    }
  }
}
