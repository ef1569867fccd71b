package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Hashes;
import java.time.Duration;
import java.time.Instant;
import java.util.function.Consumer;
import java.util.function.LongConsumer;

/** A question for the {@link Driver}. It hands out each argument as it came, null included. */
record Question(JsonObject json) {
  /** No Java program could pass this argument. */
  static final class Untypable extends RuntimeException {
    private static final long serialVersionUID = 1L;
  }

  boolean names(String field) {
    return json.members().containsKey(field);
  }

  private <T> T typed(String field, Class<T> type) {
    Object value = json.members().get(field);
    if (value != null && !type.isInstance(value)) {
      throw new Untypable();
    }
    return type.cast(value);
  }

  String text(String field) {
    return typed(field, String.class);
  }

  long number(String field) {
    if (typed(field, Long.class) == null) {
      throw new Untypable();
    }
    return typed(field, Long.class);
  }

  byte[] bytes(String field) {
    return Hashes.utf8(text(field));
  }

  RecordKey key(String field) {
    return RecordKey.of(text("kind"), text(field));
  }

  void withText(String field, Consumer<String> setter) {
    if (names(field)) {
      setter.accept(text(field));
    }
  }

  void withNumber(String field, LongConsumer setter) {
    if (names(field)) {
      setter.accept(number(field));
    }
  }

  void withDuration(String field, Consumer<Duration> setter) {
    withNumber(field, ms -> setter.accept(Duration.ofMillis(ms)));
  }

  Roots roots() {
    Question roots = new Question(json.object("roots"));
    return roots.names("subject") ? Roots.NONE.withSubject(roots.text("subject")) : Roots.NONE;
  }

  FamilyFilter filter() {
    FamilyFilter filter = new FamilyFilter();
    withText("subject", filter::subject);
    withText("client", filter::client);
    return filter;
  }

  AccessClaims claims() {
    Question given = new Question(json.object("claims"));
    AccessClaims claims =
        AccessClaims.of(given.claim("subject"), given.claim("client"))
            .withId(given.claim("jti"))
            .withDevice(given.claim("device"))
            .withSession(given.claim("session"))
            .withFamily(given.claim("family"));
    if (given.names("position")) {
      claims = claims.withPosition(given.number("position"));
    }
    if (given.names("issued_at_ms")) {
      claims = claims.withIssuedAt(Instant.ofEpochMilli(given.number("issued_at_ms")));
    }
    return claims;
  }

  private String claim(String name) {
    return names(name) ? text(name) : "";
  }

  /** The members of a token endpoint's response. */
  UpstreamTokens tokens() {
    Instant end = json.has("expires_in") ? Instant.now().plusSeconds(number("expires_in")) : null;
    return UpstreamTokens.of(text("access_token"), end, text("refresh_token"));
  }
}
