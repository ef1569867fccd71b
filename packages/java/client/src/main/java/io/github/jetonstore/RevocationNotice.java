package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.List;
import java.util.Optional;

/**
 * What one command revoked, suspended or resumed.
 *
 * @param position of the command
 * @param at when that was
 * @param until when all access tokens that it affects have expired. Empty: it has no such end
 * @param changes in their order. Only the one notice of an empty snapshot has none
 * @param snapshot whether it belongs to a snapshot of all that is in force. The first notice of a
 *     snapshot replaces all earlier ones
 * @param place to continue after this notice, also in another process, for 24 hours. It is {@code
 *     "snapshot"} in all notices of a snapshot except the last one
 */
public record RevocationNotice(
    long position,
    Instant at,
    Optional<Instant> until,
    List<RevocationChange> changes,
    Snapshot snapshot,
    String place) {

  /** Whether a notice belongs to a snapshot. */
  public enum Snapshot {
    /** It has just happened. */
    NONE,
    /** The first one of a snapshot. */
    FIRST,
    /** A further one. */
    MORE
  }

  static RevocationNotice of(JsonObject event, Snapshot snapshot, String place) {
    JsonObject at = event.object("at");
    return new RevocationNotice(
        at.number("position"),
        at.instant("atUnixMs"),
        event.optionalInstant("untilUnixMs"),
        event.objects("changes").stream().map(RevocationNotice::change).toList(),
        snapshot,
        place);
  }

  private static RevocationChange change(JsonObject json) {
    if (json.has("familyRevoked")) {
      JsonObject family = json.object("familyRevoked");
      return new RevocationChange.FamilyRevoked(
          family.hex("familyId"), family.constant("cause", RevocationCause.class, "CAUSE_"));
    }
    if (json.has("sessionEnded")) {
      return new RevocationChange.SessionEnded(json.text("sessionEnded"));
    }
    if (json.has("cutoff")) {
      JsonObject cutoff = json.object("cutoff");
      return new RevocationChange.Cutoff(
          cutoff.text("subject"),
          cutoff.text("client"),
          cutoff.text("device"),
          cutoff.text("session"),
          cutoff.listOfHex("exceptFamilyIds"),
          cutoff.texts("exceptSessions"));
    }
    if (json.has("reauthenticationOf")) {
      return new RevocationChange.ReauthenticationRequired(json.text("reauthenticationOf"));
    }
    if (json.has("accessTokenRevoked")) {
      JsonObject token = json.object("accessTokenRevoked");
      return new RevocationChange.AccessTokenRevoked(token.text("jti"), token.text("client"));
    }
    boolean resumed = json.has("resumed");
    Suspendable what = SuspendableFormat.read(json.object(resumed ? "resumed" : "suspended"));
    if (what == null) {
      return new RevocationChange.Unrecognized();
    }
    return resumed ? new RevocationChange.Resumed(what) : new RevocationChange.Suspended(what);
  }
}
