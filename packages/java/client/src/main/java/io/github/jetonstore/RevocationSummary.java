package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.List;
import java.util.Optional;

/**
 * A revocation by criteria, in force since the answer's position, which is also its id.
 *
 * @param matched how much it has revoked. Empty: it could not be counted in time
 * @param predicate whether a sweep will mark what was revoked. It is in force without it
 * @param keptFamilyIds excepted families that stay active
 * @param keptSessions excepted sessions that stay active
 */
public record RevocationSummary(
    Optional<Matched> matched,
    boolean predicate,
    List<String> keptFamilyIds,
    List<String> keptSessions) {

  /**
   * How much matches.
   *
   * @param exact if not, families are an estimate, and sessions a minimum
   * @param othersExact if not, records and keys of the Redis protocol are minimums
   */
  public record Matched(
      long families,
      long sessions,
      boolean exact,
      long records,
      long redisKeys,
      boolean othersExact) {
    /** A count without records and keys. */
    public Matched(long families, long sessions, boolean exact) {
      this(families, sessions, exact, 0, 0, true);
    }

    static Matched of(JsonObject json) {
      return new Matched(
          json.number("families"),
          json.number("sessions"),
          json.flag("exact"),
          json.number("records"),
          json.number("redisKeys"),
          json.flag("othersExact"));
    }
  }

  static RevocationSummary of(JsonObject json) {
    return new RevocationSummary(
        json.optionalObject("matched").map(Matched::of),
        json.flag("predicate"),
        json.listOfHex("keptFamilyIds"),
        json.texts("keptSessions"));
  }
}
