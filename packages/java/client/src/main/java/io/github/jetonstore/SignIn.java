package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.List;
import java.util.Optional;

/**
 * The details of a user's authentication, for services that require step-up authentication.
 *
 * @param methods {@code amr} (RFC 8176), such as {@code pwd} or {@code otp}
 * @param context {@code acr}, or empty if there is none
 * @param at {@code auth_time}, or empty for the current time
 */
public record SignIn(List<String> methods, String context, Optional<Instant> at) {
  /**
   * {@return a sign-in at the current time}
   *
   * @param methods the {@code amr} values, such as {@code pwd}
   */
  public static SignIn with(String... methods) {
    return new SignIn(List.of(methods), "", Optional.empty());
  }

  JsonObject json() {
    JsonObject json = new JsonObject().put("methods", methods).put("context", context);
    at.ifPresent(instant -> json.put("atUnixMs", instant));
    return json;
  }

  static SignIn of(JsonObject json) {
    return new SignIn(
        json.texts("methods"), json.text("context"), json.optionalInstant("atUnixMs"));
  }
}
