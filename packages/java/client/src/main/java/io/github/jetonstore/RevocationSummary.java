package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.List;
import java.util.Optional;

/**
 * The result of a revocation by criteria. The answer's position is both the revocation's id and the
 * point from which it applies.
 *
 * @param matched the numbers of revoked items, or empty if counting timed out
 * @param predicate whether a sweep will mark the revoked items. The revocation doesn't wait for it
 * @param keptFamilyIds excepted families that stay active
 * @param keptSessions excepted sessions that stay active
 */
public record RevocationSummary(
    Optional<Matched> matched,
    boolean predicate,
    List<String> keptFamilyIds,
    List<String> keptSessions) {

  /**
   * The numbers of items that a revocation matches.
   *
   * @param families the number of families
   * @param sessions the number of sessions
   * @param exact false if the number of families is an estimate, and the number of sessions a lower
   *     bound
   * @param records the number of records
   * @param redisKeys the number of Redis keys
   * @param othersExact false if the numbers of records and Redis keys are lower bounds
   */
  public record Matched(
      long families,
      long sessions,
      boolean exact,
      long records,
      long redisKeys,
      boolean othersExact) {
    /**
     * Creates a count with no records and no Redis keys.
     *
     * @param families the number of families
     * @param sessions the number of sessions
     * @param exact false if the number of families is an estimate, and the number of sessions a
     *     lower bound
     */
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
