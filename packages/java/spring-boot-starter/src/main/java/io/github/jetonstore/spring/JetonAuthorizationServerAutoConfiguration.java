package io.github.jetonstore.spring;

import io.github.jetonstore.Pepper;
import io.github.jetonstore.Tenant;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationConsentService;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationService;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClientRepository;
import org.springframework.security.oauth2.server.authorization.token.OAuth2TokenCustomizer;
import org.springframework.util.StringUtils;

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
      Tenant tenant, RegisteredClientRepository clients, JetonJsonMapper json) {
    return new JetonOAuth2AuthorizationService(
        tenant, clients, secrets(), properties.grace(), json.mapper());
  }

  @Bean
  @ConditionalOnMissingBean(OAuth2AuthorizationConsentService.class)
  JetonOAuth2AuthorizationConsentService jetonAuthorizationConsentService(Tenant tenant) {
    return new JetonOAuth2AuthorizationConsentService(tenant, secrets());
  }

  @Bean
  @ConditionalOnBean(JetonOAuth2AuthorizationService.class)
  @ConditionalOnMissingBean(OAuth2TokenCustomizer.class)
  JetonTokenCustomizer jetonTokenCustomizer(JetonOAuth2AuthorizationService authorizations) {
    return new JetonTokenCustomizer(authorizations);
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
