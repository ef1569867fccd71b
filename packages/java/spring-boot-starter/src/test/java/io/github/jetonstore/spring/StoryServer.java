package io.github.jetonstore.spring;

import static org.springframework.security.config.Customizer.withDefaults;

import java.math.BigDecimal;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.UUID;
import java.util.concurrent.Phaser;
import java.util.stream.Stream;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.context.annotation.Bean;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.core.GrantedAuthority;
import org.springframework.security.core.userdetails.User;
import org.springframework.security.core.userdetails.UserDetails;
import org.springframework.security.core.userdetails.UserDetailsService;
import org.springframework.security.oauth2.core.AuthorizationGrantType;
import org.springframework.security.oauth2.server.authorization.authentication.OAuth2AuthorizationGrantAuthenticationToken;
import org.springframework.security.oauth2.server.authorization.client.InMemoryRegisteredClientRepository;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClient;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClientRepository;
import org.springframework.security.oauth2.server.authorization.settings.ClientSettings;
import org.springframework.security.oauth2.server.authorization.settings.OAuth2TokenFormat;
import org.springframework.security.oauth2.server.authorization.settings.TokenSettings;
import org.springframework.security.oauth2.server.authorization.token.JwtEncodingContext;
import org.springframework.security.oauth2.server.authorization.token.OAuth2TokenCustomizer;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.security.web.access.intercept.AuthorizationFilter;
import org.springframework.security.web.authentication.switchuser.SwitchUserFilter;

/** The users, OAuth clients and claims that the {@link Stories} need in a {@link TestServer}. */
class StoryServer {
  /** The lifetime of all tokens of the OAuth client "hasty". */
  static final Duration SHORT_LIFETIME = Duration.ofSeconds(10);

  /**
   * The number of concurrent requests in a race scenario. The server lets all of them read the
   * authorization before any of them saves it.
   */
  static final int RACERS = 20;

  record Member(String username, Long number, Set<String> teams) implements UserDetails {
    @Override
    public String getUsername() {
      return username;
    }

    @Override
    public String getPassword() {
      return Login.PASSWORD;
    }

    @Override
    public List<GrantedAuthority> getAuthorities() {
      return List.of();
    }
  }

  /** A class that the test application's JSON mapper is allowed to deserialize. */
  public record Plan(String name) {}

  /** A class that no JSON mapper in these tests is allowed to deserialize. */
  public record Badge(String name) {}

  private static final Map<String, Object> CLAIMS_BY_USER =
      Map.of(
          "values",
          List.of(7L, new UUID(1, 2), new BigDecimal("1.5"), new String[] {"x"}),
          "collections",
          List.of(
              Set.of(1),
              Map.of("x", 2L),
              Stream.of(3).toList(),
              new ArrayList<>(),
              new TreeMap<>(Map.of("x", 4)).keySet()),
          "subscriber",
          new Plan("gold"),
          "stranger",
          new Badge("guest"));

  @Bean
  JetonJsonMapper mapper() {
    return new JetonJsonMapper(JetonJsonMapper.builder(Plan.class).build());
  }

  @Bean
  UserDetailsService everyUser() {
    return name ->
        name.equals("member")
            ? new Member(name, 7L, Set.of("red"))
            : new User(name, Login.PASSWORD, List.of());
  }

  @Bean
  OAuth2TokenCustomizer<JwtEncodingContext> customizer(
      ObjectProvider<JetonOAuth2AuthorizationService> services) {
    Phaser racers = new Phaser(RACERS);
    return token -> {
      services.stream()
          .map(JetonTokenCustomizer::new)
          .forEach(customizer -> customizer.customize(token));
      Object other =
          token.getPrincipal().getPrincipal() instanceof Member member ? member.toString() : "";
      token
          .getClaims()
          .claim("own", CLAIMS_BY_USER.getOrDefault(token.getPrincipal().getName(), other));
      if (token.getRegisteredClient().getClientId().equals("hasty")) {
        token.getClaims().expiresAt(Instant.now().plus(SHORT_LIFETIME));
      }

      OAuth2AuthorizationGrantAuthenticationToken grant = token.getAuthorizationGrant();
      if (grant.getAdditionalParameters().containsKey("race")) {
        racers.arriveAndAwaitAdvance();
      }
    };
  }

  @Bean
  RegisteredClientRepository registeredClients() {
    return new InMemoryRegisteredClientRepository(
        Stream.of("web", "keeping", "reference", "asking", "hasty", "brief", "spa")
            .map(StoryServer::client)
            .toList());
  }

  private static RegisteredClient client(String name) {
    TokenSettings.Builder tokens =
        TokenSettings.builder().reuseRefreshTokens(name.equals("keeping"));
    if (name.equals("reference")) {
      tokens.accessTokenFormat(OAuth2TokenFormat.REFERENCE);
    } else if (name.equals("hasty") || name.equals("brief")) {
      tokens.authorizationCodeTimeToLive(SHORT_LIFETIME).refreshTokenTimeToLive(SHORT_LIFETIME);
    }

    return RegisteredClient.withId("registration of " + name)
        .clientId(name)
        .clientSecret(name)
        .authorizationGrantType(AuthorizationGrantType.AUTHORIZATION_CODE)
        .authorizationGrantTypes(
            grants -> {
              if (!name.equals("spa")) {
                grants.add(AuthorizationGrantType.REFRESH_TOKEN);
              }
            })
        .authorizationGrantType(AuthorizationGrantType.CLIENT_CREDENTIALS)
        .authorizationGrantType(AuthorizationGrantType.DEVICE_CODE)
        .authorizationGrantType(AuthorizationGrantType.TOKEN_EXCHANGE)
        .redirectUri(Login.CALLBACK)
        .postLogoutRedirectUri(Login.CALLBACK)
        .scopes(scopes -> scopes.addAll(List.of("openid", "notes")))
        .clientSettings(
            ClientSettings.builder().requireAuthorizationConsent(name.equals("asking")).build())
        .tokenSettings(tokens.build())
        .build();
  }

  @Bean
  SecurityFilterChain allEndpoints(HttpSecurity http, UserDetailsService users) {
    SwitchUserFilter switchUser = new SwitchUserFilter();
    switchUser.setUserDetailsService(users);
    switchUser.setTargetUrl("/");
    switchUser.afterPropertiesSet();
    return http.oauth2AuthorizationServer(
            server ->
                server
                    .oidc(withDefaults())
                    .deviceAuthorizationEndpoint(withDefaults())
                    .deviceVerificationEndpoint(withDefaults())
                    .pushedAuthorizationRequestEndpoint(withDefaults()))
        .authorizeHttpRequests(
            all ->
                all.requestMatchers("/error", "/pages/*").permitAll().anyRequest().authenticated())
        .formLogin(withDefaults())
        .csrf(csrf -> csrf.ignoringRequestMatchers("/login/**", "/logout/**"))
        .rememberMe(remember -> remember.key("the same for all instances"))
        .addFilterAfter(switchUser, AuthorizationFilter.class)
        .build();
  }
}
