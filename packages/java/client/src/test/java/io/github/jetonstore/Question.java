package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Hashes;
import java.time.Duration;
import java.time.Instant;
import java.util.function.Consumer;
import java.util.function.LongConsumer;

/** A request to the {@link Driver}. Arguments are passed on unchanged, including null. */
record Question(JsonObject json) {
  /** Thrown for an argument that Java's types can't express. */
  static final class Untypable extends RuntimeException {
    private static final long serialVersionUID = 1L;
  }

  boolean has(String field) {
    return json.members().containsKey(field);
  }

  private <T> T fieldAs(String field, Class<T> type) {
    Object value = json.members().get(field);
    if (value != null && !type.isInstance(value)) {
      throw new Untypable();
    }
    return type.cast(value);
  }

  String text(String field) {
    return fieldAs(field, String.class);
  }

  long number(String field) {
    if (fieldAs(field, Long.class) == null) {
      throw new Untypable();
    }
    return fieldAs(field, Long.class);
  }

  byte[] bytes(String field) {
    return Hashes.utf8(text(field));
  }

  RecordKey key(String field) {
    return RecordKey.of(text("kind"), text(field));
  }

  void withText(String field, Consumer<String> setter) {
    if (has(field)) {
      setter.accept(text(field));
    }
  }

  void withNumber(String field, LongConsumer setter) {
    if (has(field)) {
      setter.accept(number(field));
    }
  }

  void withDuration(String field, Consumer<Duration> setter) {
    withNumber(field, ms -> setter.accept(Duration.ofMillis(ms)));
  }

  Roots roots() {
    Question roots = new Question(json.object("roots"));
    return roots.has("subject") ? Roots.NONE.withSubject(roots.text("subject")) : Roots.NONE;
  }

  FamilyFilter filter() {
    FamilyFilter filter = new FamilyFilter();
    withText("subject", filter::subject);
    withText("client", filter::client);
    return filter;
  }

  AccessClaims claims() {
    Question fields = new Question(json.object("claims"));
    AccessClaims claims =
        AccessClaims.of(fields.claim("subject"), fields.claim("client"))
            .withId(fields.claim("jti"))
            .withDevice(fields.claim("device"))
            .withSession(fields.claim("session"))
            .withFamily(fields.claim("family"));
    if (fields.has("position")) {
      claims = claims.withPosition(fields.number("position"));
    }

    if (fields.has("issued_at_ms")) {
      claims = claims.withIssuedAt(Instant.ofEpochMilli(fields.number("issued_at_ms")));
    }
    return claims;
  }

  private String claim(String name) {
    return has(name) ? text(name) : "";
  }

  /** Parses the request's fields as the tokens of an upstream server. */
  UpstreamTokens tokens() {
    Instant end = json.has("expires_in") ? Instant.now().plusSeconds(number("expires_in")) : null;
    return UpstreamTokens.of(text("access_token"), end, text("refresh_token"));
  }
}
