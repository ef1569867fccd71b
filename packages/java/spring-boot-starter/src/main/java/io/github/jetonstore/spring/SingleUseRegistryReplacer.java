package io.github.jetonstore.spring;

import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.cache.Cache;
import org.springframework.cache.support.NoOpCache;
import org.springframework.security.oauth2.server.authorization.authentication.OAuth2AuthorizationCodeAuthenticationProvider;
import org.springframework.security.oauth2.server.authorization.authentication.OAuth2DeviceCodeAuthenticationProvider;
import org.springframework.security.oauth2.server.authorization.authentication.OAuth2RefreshTokenAuthenticationProvider;

/**
 * Lets the cluster decide between requests that present the same refresh token or code.
 *
 * <p>Spring Security 7.2.1 has an {@code OAuth2TokenSingleUseRegistry}, which ends the login if two
 * such requests overlap in one process. {@link JetonOAuth2AuthorizationService} already spends each
 * token atomically for all processes. So this class gives the authentication providers that use
 * that service a registry that stores nothing.
 *
 * <p>Providers with another storage keep their registry. Client registration keeps it, too, because
 * Spring creates the OAuth client before it spends the initial access token.
 */
final class SingleUseRegistryReplacer implements BeanPostProcessor {
  private static final String REGISTRY_PROPERTY = "tokenSingleUseRegistry";

  @Override
  public Object postProcessBeforeInitialization(Object bean, String name) {
    if (bean instanceof OAuth2RefreshTokenAuthenticationProvider
        || bean instanceof OAuth2AuthorizationCodeAuthenticationProvider
        || bean instanceof OAuth2DeviceCodeAuthenticationProvider) {
      // Use reflection, because earlier releases of Spring Security have no registry.
      var properties = new BeanWrapperImpl(bean);
      if (properties.isWritableProperty(REGISTRY_PROPERTY) && storesInJeton(bean)) {
        Class<?> type = properties.getPropertyType(REGISTRY_PROPERTY);
        properties.setPropertyValue(REGISTRY_PROPERTY, createEmptyRegistry(type));
      }
    }
    return bean;
  }

  private static boolean storesInJeton(Object provider) {
    // The field has no accessor. If Spring renames it, the application fails at startup.
    Object service = new DirectFieldAccessor(provider).getPropertyValue("authorizationService");
    return AopProxyUtils.ultimateTargetClass(service) == JetonOAuth2AuthorizationService.class;
  }

  private static Object createEmptyRegistry(Class<?> type) {
    try {
      return type.getConstructor(Cache.class).newInstance(new NoOpCache("jeton"));
    } catch (ReflectiveOperationException e) {
      throw new IllegalStateException(
          "can't create " + type.getName() + ": upgrade jeton-spring-boot-starter", e);
    }
  }
}
