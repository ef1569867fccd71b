package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Hashes;
import java.time.Instant;
import java.util.Locale;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/**
 * Claims of an access token whose signature and expiry you have checked. A missing claim matches
 * nothing: give all that the token has. A view needs each, and is exact only with the position.
 *
 * @param id {@code jti}. Empty: none
 * @param subject {@code sub}. Empty: none
 * @param client {@code client_id}. Empty: none
 * @param device the device that it was issued to. Empty: none
 * @param session {@code sid}. Empty: none
 * @param familyId the family of refresh tokens that it was issued with. Empty: none
 * @param position {@code jpos}: the position of the answer that it was issued with
 * @param issuedAt {@code iat}
 */
public record AccessClaims(
    String id,
    String subject,
    String client,
    String device,
    String session,
    String familyId,
    OptionalLong position,
    Optional<Instant> issuedAt) {

  private static final int ID_BYTES_MAX = 256;
  private static final Pattern FAMILY_ID = Pattern.compile("(\\p{XDigit}{32})?");

  /** A control character, or half of a surrogate pair. */
  private static final Pattern UNUSABLE = Pattern.compile("[\\p{Cc}\\p{Cs}]");

  /** Rejects an unusable claim, which no revocation would match. */
  public AccessClaims {
    if (!Stream.of(id, subject, client, device, session, familyId).allMatch(AccessClaims::isId)) {
      throw new IllegalArgumentException("a claim is null, too long, or has an invalid character");
    }
    if (position.orElse(0) < 0 || !FAMILY_ID.matcher(familyId).matches()) {
      throw new IllegalArgumentException("the claims have a negative position, or no family's id");
    }
    familyId = familyId.toLowerCase(Locale.ROOT);
  }

  /** Of a user and a client. */
  public static AccessClaims of(String subject, String client) {
    return new AccessClaims(
        "", subject, client, "", "", "", OptionalLong.empty(), Optional.empty());
  }

  /** With its {@code jti}. */
  public AccessClaims withId(String id) {
    return new AccessClaims(id, subject, client, device, session, familyId, position, issuedAt);
  }

  /** With its device. */
  public AccessClaims withDevice(String device) {
    return new AccessClaims(id, subject, client, device, session, familyId, position, issuedAt);
  }

  /** With its {@code sid}. */
  public AccessClaims withSession(String session) {
    return new AccessClaims(id, subject, client, device, session, familyId, position, issuedAt);
  }

  /** With its family. */
  public AccessClaims withFamily(String familyId) {
    return new AccessClaims(id, subject, client, device, session, familyId, position, issuedAt);
  }

  /** With its {@code jpos}. */
  public AccessClaims withPosition(long position) {
    return new AccessClaims(
        id, subject, client, device, session, familyId, OptionalLong.of(position), issuedAt);
  }

  /** With its {@code iat}. */
  public AccessClaims withIssuedAt(Instant issuedAt) {
    Optional<Instant> at = Optional.of(JsonObject.given("issuedAt", issuedAt));
    return new AccessClaims(id, subject, client, device, session, familyId, position, at);
  }

  private static boolean isId(String claim) {
    return claim != null
        && Hashes.utf8(claim).length <= ID_BYTES_MAX
        && !UNUSABLE.matcher(claim).find();
  }

  JsonObject json() {
    JsonObject json =
        new JsonObject()
            .put("jti", id)
            .put("subject", subject)
            .put("client", client)
            .put("device", device)
            .put("session", session)
            .putHex("familyId", familyId);
    position.ifPresent(value -> json.put("position", value));
    issuedAt.ifPresent(value -> json.put("issuedAtUnixMs", value));
    return json;
  }
}
