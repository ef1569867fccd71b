package io.github.jetonstore.spring;

import com.fasterxml.jackson.annotation.JsonTypeInfo;
import java.util.Collection;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.springframework.security.core.GrantedAuthority;
import org.springframework.security.core.userdetails.UserDetails;
import org.springframework.security.jackson.SecurityJacksonModules;
import tools.jackson.databind.DatabindContext;
import tools.jackson.databind.json.JsonMapper;
import tools.jackson.databind.jsontype.BasicPolymorphicTypeValidator;

/**
 * The mapper with which authorizations are stored. Define a bean of this type to use your own.
 *
 * <p>The mapper has this wrapper type because a plain {@code JsonMapper} bean would also replace
 * the mapper of your controllers. That would be unsafe: this mapper instantiates classes that the
 * JSON names, which a controller must never do for a request.
 *
 * @param mapper a mapper from {@link #builder}, or any other with Spring Security's modules
 */
public record JetonJsonMapper(JsonMapper mapper) {
  private static final Pattern JDK_VALUES =
      Pattern.compile(
          "java\\.(lang\\.(Boolean|Byte|Character|Double|Float|Integer|Long|Short|String)"
              + "|math\\.Big(Decimal|Integer)|net\\.URI|sql\\.(Date|Timestamp)|time\\.\\w+"
              + "|util\\.(Currency|Locale|UUID))");

  /**
   * Wraps your mapper.
   *
   * @param mapper a mapper from {@link #builder}, or any other with Spring Security's modules
   */
  public JetonJsonMapper {
    Objects.requireNonNull(mapper, "mapper");
  }

  /**
   * {@return a builder for the starter's default mapper} The mapper reads Spring Security's
   * classes, the JDK's values and collections, enums, users, authorities, and classes with
   * {@code @JsonTypeInfo}.
   *
   * @param allowed further classes that it may read, with their subclasses
   */
  public static JsonMapper.Builder builder(Class<?>... allowed) {
    BasicPolymorphicTypeValidator.Builder types =
        BasicPolymorphicTypeValidator.builder()
            .allowIfSubType(JDK_VALUES)
            .allowIfSubType(Enum.class)
            .allowIfSubType(UserDetails.class)
            .allowIfSubType(GrantedAuthority.class)
            .allowIfSubTypeIsArray()
            .allowIfSubType(
                new BasicPolymorphicTypeValidator.TypeMatcher() {
                  @Override
                  public boolean match(DatabindContext context, Class<?> type) {
                    return type.isAnnotationPresent(JsonTypeInfo.class) || isJdkCollection(type);
                  }
                });
    Stream.of(allowed).forEach(types::allowIfSubType);
    ClassLoader loader = JetonJsonMapper.class.getClassLoader();
    return JsonMapper.builder().addModules(SecurityJacksonModules.getModules(loader, types));
  }

  private static boolean isJdkCollection(Class<?> type) {
    return type.getName().startsWith("java.util.")
        && (Collection.class.isAssignableFrom(type) || Map.class.isAssignableFrom(type));
  }
}
