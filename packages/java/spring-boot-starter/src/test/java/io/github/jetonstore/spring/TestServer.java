package io.github.jetonstore.spring;

import java.util.List;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.security.crypto.password.PasswordEncoder;

/** A typical authorization server application. */
@EnableAutoConfiguration
class TestServer {
  /** Skips slow password hashing, which would take most of the tests' time. */
  @Bean
  PasswordEncoder plainPasswords() {
    return new PasswordEncoder() {
      @Override
      public String encode(CharSequence password) {
        return password.toString();
      }

      @Override
      public boolean matches(CharSequence password, String encoded) {
        return encoded.contentEquals(password);
      }
    };
  }

  /** Starts the server on a free port, with its state in the given nodes. */
  static ConfigurableApplicationContext start(List<String> endpoints, String tenant) {
    return start(endpoints, tenant, true);
  }

  static ConfigurableApplicationContext start(
      List<String> endpoints, String tenant, boolean ownsSessions) {
    return startWith(
        "jeton.endpoints=" + String.join(",", endpoints),
        "jeton.tenant=" + tenant,
        "jeton.owners=" + ownsSessions,
        "jeton.secret=a secret that all instances have");
  }

  /** Starts the server without the starter, so that Spring uses its own storage. */
  static ConfigurableApplicationContext startStock() {
    return startWith(
        "spring.autoconfigure.exclude[0]=" + JetonAutoConfiguration.class.getName(),
        "spring.autoconfigure.exclude[1]=" + JetonHealthAutoConfiguration.class.getName(),
        "spring.autoconfigure.exclude[2]="
            + JetonAuthorizationServerAutoConfiguration.class.getName());
  }

  private static ConfigurableApplicationContext startWith(String... settings) {
    return new SpringApplicationBuilder(
            TestServer.class, StoryServer.class, LoginPages.class, RevokingHandlers.class)
        .properties("server.address=127.0.0.1", "server.port=0")
        .properties(settings)
        .run();
  }
}
