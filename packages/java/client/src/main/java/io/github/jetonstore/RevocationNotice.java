package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Instant;
import java.util.List;
import java.util.Optional;

/**
 * The revocations, suspensions and resumptions made by one command.
 *
 * @param position the command's position
 * @param at the command's time
 * @param until the time by which all affected access tokens have expired, if there is one
 * @param changes the changes in order. The list is empty only for an empty snapshot
 * @param snapshot whether it belongs to a snapshot of all that is in force. The first notice of a
 *     snapshot replaces all earlier ones
 * @param place the cursor from which {@link Tenant#watch(String)} resumes, in any process, for 24
 *     hours. It is {@code "snapshot"} in all notices of a snapshot except the last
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
    /** The notice is not part of a snapshot. */
    NONE,
    /** The first notice of a snapshot. */
    FIRST,
    /** The notice is part of a snapshot, but is not the snapshot's first notice. */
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
