package io.github.jetonstore.spring;

import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.security.oauth2.jwt.JwtDecoder;
import org.springframework.security.oauth2.server.resource.authentication.JwtAuthenticationProvider;

/**
 * Adds the revocation check to JWT decoders that the application creates itself. It wraps the
 * decoder inside each {@link JwtAuthenticationProvider} and leaves the decoder bean unchanged, so
 * the decoding of ID tokens is not affected.
 */
final class RevocationCheckInstaller implements BeanPostProcessor, SmartInitializingSingleton {
  private static final String UNCHECKED_DECODER_WARNING =
      "This server may accept revoked tokens: jeton.check-access-tokens can't reach all its"
          + " decoders. Add the bean RevocationValidator to each JWT decoder that you create";

  private final ObjectProvider<RevocationValidator> validator;
  private int providers;
  private int filters;

  RevocationCheckInstaller(ObjectProvider<RevocationValidator> validator) {
    this.validator = validator;
  }

  /**
   * Adds the revocation check to each JWT authentication provider, and counts the bearer token
   * filters. Spring Security passes both to this method when it builds a filter chain.
   */
  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    if (bean instanceof JwtAuthenticationProvider) {
      // Use reflection, because Spring's class is final and has no accessor. If Spring renames the
      // field, the application fails at startup.
      DirectFieldAccessor fields = new DirectFieldAccessor(bean);
      JwtDecoder decoder = (JwtDecoder) fields.getPropertyValue("jwtDecoder");
      fields.setPropertyValue("jwtDecoder", RevocationValidator.after(decoder, validator));
      providers++;
    } else if (bean.getClass().getSimpleName().equals("BearerTokenAuthenticationFilter")) {
      // The filter is recognized by its class name instead of with instanceof, because applications
      // without servlets can't load that class.
      filters++;
    }
    return bean;
  }

  @Override
  public void afterSingletonsInstantiated() {
    if (providers == 0 || providers < filters) {
      System.getLogger("jeton").log(System.Logger.Level.WARNING, UNCHECKED_DECODER_WARNING);
    }
  }
}
