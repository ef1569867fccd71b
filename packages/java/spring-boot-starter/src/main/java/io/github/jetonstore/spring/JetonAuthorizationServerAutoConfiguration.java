package io.github.jetonstore.spring;

import io.github.jetonstore.Pepper;
import io.github.jetonstore.Tenant;
import java.util.List;
import java.util.Optional;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.context.annotation.Bean;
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
    // JetonProperties is a released record, so it can't get another component.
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
  RequestTimer jetonRequestTimer() {
    return new RequestTimer();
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
