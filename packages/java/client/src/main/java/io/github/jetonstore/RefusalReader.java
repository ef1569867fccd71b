package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.Optional;

/** Decodes refusals from JSON responses. */
final class RefusalReader {
  private RefusalReader() {}

  static Refusal read(JsonObject json) {
    Refusal.Code code = json.constant("code", Refusal.Code.class, "CODE_");
    String message = json.text("message");
    return switch (code) {
      case REVOKED, SUSPENDED, SESSION_DEAD -> decodeRevoked(code, message, json.object("revoked"));
      case EXPIRED, CODE_EXPIRED -> {
        JsonObject expired = json.object("expired");
        yield new Refusal.Expired(
            code,
            message,
            expired.optionalInstant("absoluteUnixMs"),
            expired.optionalInstant("idleUnixMs"));
      }
      case REUSED -> decodeReused(code, message, json.object("reused"));
      case VERSION_MISMATCH ->
          new Refusal.VersionMismatch(code, message, json.number("currentVersion"));
      case SPENT, INTEGRITY -> new Refusal.NotNewest(code, message, json.number("headGeneration"));
      case LIMIT_REACHED, CAP_REACHED ->
          new Refusal.LimitReached(code, message, json.text("limit"), json.number("limitMax"));
      case ALREADY, CODE_ALREADY -> {
        JsonObject already = json.object("already");
        yield new Refusal.Already(
            code, message, already.optionalInstant("atUnixMs"), already.hex("familyId"));
      }
      case ATTEMPTS_EXCEEDED ->
          new Refusal.AttemptsExceeded(code, message, json.duration("retryAfterMs"));
      case HELD -> {
        JsonObject held = json.object("held");
        yield new Refusal.Held(code, message, held.text("holder"), held.duration("remainingMs"));
      }
      default -> new Refusal.Other(code, message);
    };
  }

  private static Refusal decodeRevoked(Refusal.Code code, String message, JsonObject revoked) {
    return new Refusal.Revoked(
        code,
        message,
        revoked.constant("cause", RevocationCause.class, "CAUSE_"),
        revoked.number("position"),
        revoked.instant("atUnixMs"),
        revoked.text("reason"));
  }

  private static Refusal decodeReused(Refusal.Code code, String message, JsonObject reused) {
    return new Refusal.Reused(
        code,
        message,
        reused.has("ageMs") ? Optional.of(reused.duration("ageMs")) : Optional.empty(),
        reused.number("generationGap"),
        reused.optionalFlag("sameDevice"),
        reused.optionalFlag("sameIp"),
        reused.flag("revoked"));
  }
}
