package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.Map;

/** A family of refresh tokens to create: one authorization of a user for a client. */
public final class NewFamily extends Request<NewFamily> {

  /** The user who granted the authorization ({@code sub}), and the client that it is issued to. */
  public NewFamily(String subject, String client) {
    with("subject", subject).with("client", client);
  }

  /** The device that it is issued to. */
  public NewFamily device(String device) {
    return with("device", device);
  }

  /** Binds the tokens to a DPoP key: its thumbprint (RFC 9449). */
  public NewFamily jkt(String jkt) {
    return withMember("binding", "jkt", jkt);
  }

  /** Binds the tokens to a certificate: its thumbprint (RFC 8705). */
  public NewFamily certificateThumbprint(String thumbprint) {
    return withMember("binding", "x5tS256", thumbprint);
  }

  /** The address that the request came from. */
  public NewFamily ip(String ip) {
    return with("ip", ip);
  }

  /**
   * Attributes for your own use: at most 16, names of at most 64 and values of at most 256 bytes.
   */
  public NewFamily attributes(Map<String, String> attributes) {
    return with("attributes", attributes);
  }

  /** Your own data: at most 64 KiB. */
  public NewFamily payload(byte[] payload) {
    return with("payload", payload);
  }

  /** When it ends in any case: at most 400 days. Default: the tenant's maximum. */
  public NewFamily lifetime(Duration lifetime) {
    return with("lifetimeMs", lifetime);
  }

  /** When it ends if its token isn't exchanged. Default: the tenant's. */
  public NewFamily idle(Duration idle) {
    return with("idleMs", idle);
  }

  /**
   * How long a spent token can still be exchanged for its successor: at most 1 h. Default: the
   * tenant's.
   */
  public NewFamily grace(Duration grace) {
    return with("graceMs", grace);
  }

  /** The direct predecessor has grace until its successor is first used, however late. */
  public NewFamily graceUntilUsed() {
    return with("graceUntilUsed", true);
  }

  /**
   * The {@link Tenant#position} that you read when you checked the password: later revocations
   * apply.
   */
  public NewFamily authenticatedAt(long position) {
    return with("authenticatedAtPosition", position);
  }

  /** How many families may be active, this one included. */
  public NewFamily cap(FamilyCap cap) {
    return with("cap", cap.json());
  }

  /** The session that it is bound to, and ends with at the latest. */
  public NewFamily session(String session) {
    return with("session", session);
  }

  /**
   * The code that it is made from: both happen, consuming the code and creating the family, or
   * neither.
   */
  public NewFamily code(Consumption code) {
    return with("code", code.json().copy());
  }

  /** The grant that it belongs to. Default: the code's. */
  public NewFamily grant(String grant) {
    return with("grant", grant);
  }

  /**
   * The family whose token is exchanged for this one (RFC 8693): this one ends with it at the
   * latest.
   */
  public NewFamily parent(String familyId) {
    return withHex("parentFamilyId", familyId);
  }

  /** Its id: 16 bytes in hexadecimal digits that were never used. Default: random. */
  public NewFamily id(String familyId) {
    return withHex("familyId", familyId);
  }

  /** The request for one family: with a random id, unless it was given one. */
  JsonObject identified() {
    return new JsonObject().put("familyId", RandomBytes.draw(16)).putAll(json());
  }
}
