package io.github.jetonstore.spring;

import io.github.jetonstore.Pepper;
import io.github.jetonstore.Tenant;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import java.util.List;
import java.util.Optional;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.core.Ordered;
import org.springframework.core.PriorityOrdered;
import org.springframework.core.env.Environment;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationConsentService;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationService;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClientRepository;
import org.springframework.security.oauth2.server.authorization.settings.AuthorizationServerSettings;
import org.springframework.security.oauth2.server.authorization.token.OAuth2TokenCustomizer;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.util.StringUtils;
import org.springframework.util.function.SingletonSupplier;

/** Configures an authorization server to store its authorizations and consents in Jeton. */
@AutoConfiguration(
    after = JetonAutoConfiguration.class,
    afterName =
        "org.springframework.boot.security.oauth2.server.authorization.autoconfigure.servlet.OAuth2AuthorizationServerAutoConfiguration")
@ConditionalOnClass(OAuth2Authorization.class)
@ConditionalOnBean(RegisteredClientRepository.class)
public final class JetonAuthorizationServerAutoConfiguration {
  private static final int SPRING_SESSION_FILTER_ORDER = Integer.MIN_VALUE + 50;

  private final JetonProperties properties;

  JetonAuthorizationServerAutoConfiguration(JetonProperties properties) {
    this.properties = properties;
  }

  @Bean
  @ConditionalOnMissingBean
  JetonJsonMapper jetonDefaultJsonMapper() {
    return new JetonJsonMapper(JetonJsonMapper.builder().build());
  }

  @Bean
  @ConditionalOnMissingBean(OAuth2AuthorizationService.class)
  JetonOAuth2AuthorizationService jetonAuthorizationService(
      Tenant tenant,
      RegisteredClientRepository clients,
      JetonJsonMapper json,
      Environment environment) {
    var service =
        new JetonOAuth2AuthorizationService(
            tenant, clients, secrets(), properties.grace(), json.mapper());
    // Read this setting from the environment. Adding it to JetonProperties would change the
    // constructor of that record, which is a released API.
    service.setOrigin(environment.getProperty("jeton.origin", Boolean.class, false));
    return service;
  }

  @Bean
  @ConditionalOnSingleCandidate(JetonOAuth2AuthorizationService.class)
  BrowserLoginFilter jetonBrowserLoginFilter(
      ObjectProvider<JetonOAuth2AuthorizationService> authorizations,
      ObjectProvider<AuthorizationServerSettings> settings,
      Environment environment) {
    boolean ownsSessions = environment.getProperty("jeton.owners", Boolean.class, false);
    // Spring creates filters before most other beans, so look these up at the first request.
    return new BrowserLoginFilter(
        SingletonSupplier.of(() -> authorizations.getObject().tenant()),
        lazySettings(settings),
        SingletonSupplier.of(
            () ->
                ownsSessions
                    ? Optional.of(new SessionRecords(authorizations.getObject()))
                    : Optional.empty()));
  }

  @Bean
  @ConditionalOnSingleCandidate(JetonOAuth2AuthorizationService.class)
  SmartInitializingSingleton jetonOwnRevocations(JetonOAuth2AuthorizationService authorizations) {
    return () -> LoginGuard.listenForRevocations(authorizations);
  }

  @Bean
  @ConditionalOnSingleCandidate(JetonOAuth2AuthorizationService.class)
  FilterRegistrationBean<Filter> jetonContainerSessionGuard(BrowserLoginFilter logins) {
    return guardEarlierFilters(new FirstRegistration(), logins, Ordered.HIGHEST_PRECEDENCE);
  }

  /**
   * Registers a second login guard right after Spring Session's filter. That filter replaces the
   * container's session, which is the only session that the first guard covers.
   */
  @Bean
  @ConditionalOnSingleCandidate(JetonOAuth2AuthorizationService.class)
  @ConditionalOnClass(name = "org.springframework.session.web.http.SessionRepositoryFilter")
  FilterRegistrationBean<Filter> jetonSpringSessionGuard(
      BrowserLoginFilter logins, Environment environment) {
    int order =
        environment.getProperty(
            "spring.session.servlet.filter-order", Integer.class, SPRING_SESSION_FILTER_ORDER);
    return guardEarlierFilters(new FilterRegistrationBean<>(), logins, order + 1);
  }

  private static FilterRegistrationBean<Filter> guardEarlierFilters(
      FilterRegistrationBean<Filter> registration, BrowserLoginFilter logins, int order) {
    registration.setFilter(logins.forEarlierFilters());
    registration.setOrder(order);
    // Guard async and error dispatches, too. Spring Security reads the login in them, and the
    // starter's other filters don't run for them.
    registration.setDispatcherTypes(
        DispatcherType.REQUEST, DispatcherType.ASYNC, DispatcherType.ERROR);
    return registration;
  }

  /** Registers a filter even before those with {@link Ordered#HIGHEST_PRECEDENCE}. */
  private static final class FirstRegistration extends FilterRegistrationBean<Filter>
      implements PriorityOrdered {}

  @Bean
  @ConditionalOnSingleCandidate(JetonOAuth2AuthorizationService.class)
  RememberMeFilter jetonRememberMeFilter(
      ObjectProvider<SecurityFilterChain> chains,
      ObjectProvider<JetonOAuth2AuthorizationService> authorizations,
      ObjectProvider<AuthorizationServerSettings> settings) {
    return new RememberMeFilter(
        chains, () -> new RememberedLogins(authorizations.getObject()), lazySettings(settings));
  }

  private static Supplier<AuthorizationServerSettings> lazySettings(
      ObjectProvider<AuthorizationServerSettings> settings) {
    return SingletonSupplier.of(
        () -> settings.getIfUnique(AuthorizationServerSettings.builder()::build));
  }

  @Bean
  @ConditionalOnMissingBean(OAuth2AuthorizationConsentService.class)
  JetonOAuth2AuthorizationConsentService jetonAuthorizationConsentService(
      Tenant tenant, Environment environment) {
    var service = new JetonOAuth2AuthorizationConsentService(tenant, secrets());
    Optional.ofNullable(environment.getProperty("jeton.owners", Boolean.class))
        .ifPresent(service::setOwned);
    return service;
  }

  @Bean
  @ConditionalOnBean(JetonOAuth2AuthorizationService.class)
  @ConditionalOnMissingBean(OAuth2TokenCustomizer.class)
  JetonTokenCustomizer jetonTokenCustomizer(JetonOAuth2AuthorizationService authorizations) {
    return new JetonTokenCustomizer(authorizations);
  }

  @Bean
  static SingleUseRegistryReplacer jetonSingleUseRegistryReplacer() {
    return new SingleUseRegistryReplacer();
  }

  @Bean
  OutageFilter jetonOutageFilter() {
    return new OutageFilter();
  }

  private List<Pepper> secrets() {
    if (!StringUtils.hasText(properties.secret())) {
      throw new IllegalStateException(
          "set jeton.secret to the output of: openssl rand -base64 32. All instances need the same");
    }
    return Stream.concat(Stream.of(properties.secret()), properties.otherSecrets().stream())
        .filter(StringUtils::hasText)
        .map(Pepper::of)
        .toList();
  }
}
