package io.github.jetonstore.session;

import jakarta.servlet.http.HttpSession;
import java.security.Principal;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.data.redis.serializer.GenericJacksonJsonRedisSerializer;
import org.springframework.data.redis.serializer.RedisSerializer;
import org.springframework.security.core.context.SecurityContextImpl;
import org.springframework.security.jackson.SecurityJacksonModules;
import org.springframework.security.oauth2.client.authentication.OAuth2AuthenticationToken;
import org.springframework.security.oauth2.core.oidc.OidcIdToken;
import org.springframework.security.oauth2.core.oidc.user.DefaultOidcUser;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import tools.jackson.databind.JacksonModule;
import tools.jackson.databind.json.JsonMapper;

/** A typical web application with a login page and a shopping basket. */
@SpringBootApplication
@RestController
class Shop {
  @GetMapping("/")
  String basket(Principal user, HttpSession session) {
    int things = session.getAttribute("things") instanceof Integer before ? before + 1 : 1;
    session.setAttribute("things", things);
    return user.getName() + " has " + things;
  }

  /** Replaces the session's login with one of bob, in the form that oauth2Login stores. */
  @GetMapping("/federate")
  String federate(HttpSession session) {
    var bob =
        new DefaultOidcUser(List.of(), OidcIdToken.withTokenValue("id").subject("bob").build());
    var login = new OAuth2AuthenticationToken(bob, List.of(), "upstream");
    session.setAttribute("SPRING_SECURITY_CONTEXT", new SecurityContextImpl(login));
    return login.getName();
  }

  /** Serializes sessions as JSON, from which Jeton can read the user's name. */
  @Bean
  RedisSerializer<Object> springSessionDefaultRedisSerializer() {
    List<JacksonModule> modules = SecurityJacksonModules.getModules(getClass().getClassLoader());
    return new GenericJacksonJsonRedisSerializer(JsonMapper.builder().addModules(modules).build());
  }

  /** Starts the application on a free port. */
  static ConfigurableApplicationContext start(Map<String, Object> settings, Class<?>... beans) {
    Map<String, Object> all = new HashMap<>(settings);
    all.put("server.address", "127.0.0.1");
    all.put("server.port", "0");
    all.put("spring.security.user.name", "alice");
    all.put("spring.security.user.password", "{noop}wonderland");
    SpringApplication application = new SpringApplication(Shop.class);
    application.addPrimarySources(List.of(beans));
    application.setDefaultProperties(all);
    return application.run();
  }
}
