package io.github.jetonstore.spring;

import static org.assertj.core.api.Assertions.assertThatIllegalStateException;
import static org.junit.jupiter.api.Assertions.assertEquals;

import com.fasterxml.jackson.annotation.JsonTypeInfo;
import java.math.BigInteger;
import java.net.URI;
import java.security.Principal;
import java.time.DayOfWeek;
import java.time.LocalDate;
import java.time.ZoneId;
import java.util.EnumSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;
import tools.jackson.databind.json.JsonMapper;

/** Tests which classes an authorization can hold. */
class AuthorizationFormatTest {
  private final AuthorizationFormat format =
      new AuthorizationFormat(JetonJsonMapper.builder().build());

  @JsonTypeInfo(use = JsonTypeInfo.Id.CLASS)
  record Address(String town) {}

  @JsonTypeInfo(use = JsonTypeInfo.Id.CLASS)
  static class WithoutSetter implements Principal {
    private String login;

    @Override
    public String getName() {
      return login;
    }
  }

  private static byte[] write(AuthorizationFormat format, String name, Object value) {
    OAuth2Authorization with =
        AuthorizationServiceTest.authorization().attribute(name, value).build();
    return format.write(with, AuthorizationServiceTest.CLIENT);
  }

  private Object read(byte[] text) {
    return format.read(text, id -> AuthorizationServiceTest.CLIENT).getAttribute("own");
  }

  @Test
  void roundTripPreservesValueTypes() {
    Object values =
        List.of(
            List.of(7L, 1.5f, BigInteger.TEN, UUID.randomUUID(), URI.create("urn:x"), Locale.UK),
            Set.of(LocalDate.EPOCH, ZoneId.of("Europe/Paris"), DayOfWeek.MONDAY),
            Map.of("home", new Address("Lyon"), "days", EnumSet.of(DayOfWeek.FRIDAY)),
            Stream.of(new TreeSet<>(Set.of("x"))).toList());
    assertEquals(values, read(write(format, "own", values)));
  }

  @Test
  void disallowedClassesAreNeitherWrittenNorRead() {
    var plan = new StoryServer.Plan("gold");
    var allowing = new AuthorizationFormat(JetonJsonMapper.builder(plan.getClass()).build());
    for (Object value : List.of(plan, List.of(plan), new StoryServer.Plan[] {plan})) {
      assertThatIllegalStateException()
          .isThrownBy(() -> write(format, "own", value))
          .withMessageContainingAll("not saved", "Plan", "JetonJsonMapper");
      byte[] text = write(allowing, "own", value);
      assertThatIllegalStateException().isThrownBy(() -> read(text));
    }
  }

  @Test
  void serializingAnAuthorizationFailsIfTheUserNameCannotBeReadBack() {
    WithoutSetter user = new WithoutSetter();
    user.login = "alice";
    assertThatIllegalStateException()
        .isThrownBy(() -> write(format, Principal.class.getName(), user))
        .withMessageContaining("loses its name");
    var withoutModules = new AuthorizationFormat(JsonMapper.shared());
    assertThatIllegalStateException().isThrownBy(() -> write(withoutModules, "own", "text"));
  }
}
