package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.Map;

/** A family of refresh tokens to create: one authorization of a user for a client. */
public final class NewFamily extends Request<NewFamily> {

  /**
   * Creates a request for a family with the tenant's default settings.
   *
   * @param subject the user's id ({@code sub})
   * @param client the OAuth client's id
   */
  public NewFamily(String subject, String client) {
    with("subject", subject).with("client", client);
  }

  /**
   * Sets the device that the family is issued to.
   *
   * @param device the device's id
   * @return this object, for chaining
   */
  public NewFamily device(String device) {
    return with("device", device);
  }

  /**
   * Binds the tokens to a DPoP key (RFC 9449).
   *
   * @param jkt the key's JWK thumbprint
   * @return this object, for chaining
   */
  public NewFamily jkt(String jkt) {
    return withMember("binding", "jkt", jkt);
  }

  /**
   * Binds the tokens to a client certificate (RFC 8705).
   *
   * @param thumbprint the certificate's SHA-256 thumbprint
   * @return this object, for chaining
   */
  public NewFamily certificateThumbprint(String thumbprint) {
    return withMember("binding", "x5tS256", thumbprint);
  }

  /**
   * Records the IP address that the login came from.
   *
   * @param ip the IP address
   * @return this object, for chaining
   */
  public NewFamily ip(String ip) {
    return with("ip", ip);
  }

  /**
   * Sets up to 16 attributes, with names of at most 64 bytes and values of at most 256 bytes.
   *
   * @param attributes the application-defined names and values
   * @return this object, for chaining
   */
  public NewFamily attributes(Map<String, String> attributes) {
    return with("attributes", attributes);
  }

  /**
   * Attaches application data to the family.
   *
   * @param payload the application's data, at most 64 KiB
   * @return this object, for chaining
   */
  public NewFamily payload(byte[] payload) {
    return with("payload", payload);
  }

  /**
   * Sets the absolute lifetime. The default is the tenant's maximum.
   *
   * @param lifetime the time until the expiry, at most 400 days
   * @return this object, for chaining
   */
  public NewFamily lifetime(Duration lifetime) {
    return with("lifetimeMs", lifetime);
  }

  /**
   * Sets the idle timeout. The default is the tenant's setting.
   *
   * @param idle how long the family lasts without a refresh
   * @return this object, for chaining
   */
  public NewFamily idle(Duration idle) {
    return with("idleMs", idle);
  }

  /**
   * Sets the grace period, up to 1 h. This overrides the tenant's default grace, including its
   * {@code grace_until_used} setting.
   *
   * @param grace how long a spent token can still be exchanged for its successor
   * @return this object, for chaining
   */
  public NewFamily grace(Duration grace) {
    return with("graceMs", grace);
  }

  /**
   * Lets the most recently spent token be presented again until its successor is first used,
   * however long that takes.
   *
   * <p>A family also gets this behaviour if the tenant's setting {@code grace_until_used} is on. To
   * override that setting with a fixed grace period, call {@link #grace} and not this method.
   *
   * @return this object, for chaining
   */
  public NewFamily graceUntilUsed() {
    return with("graceUntilUsed", true);
  }

  /**
   * Sets the cluster's position at the time when the user authenticated. Every matching revocation
   * after that position takes effect, even one that was made before this request.
   *
   * @param position the {@link Tenant#position} that you read before checking the password
   * @return this object, for chaining
   */
  public NewFamily authenticatedAt(long position) {
    return with("authenticatedAtPosition", position);
  }

  /**
   * Limits the number of active families, including this one.
   *
   * @param cap the limit and its policy
   * @return this object, for chaining
   */
  public NewFamily cap(FamilyCap cap) {
    return with("cap", cap.json());
  }

  /**
   * Binds the family to a session, so that ending the session also ends the family.
   *
   * @param session the session's id ({@code sid})
   * @return this object, for chaining
   */
  public NewFamily session(String session) {
    return with("session", session);
  }

  /**
   * Consumes an authorization code atomically with the creation of the family.
   *
   * @param code the code to consume
   * @return this object, for chaining
   */
  public NewFamily code(Consumption code) {
    return with("code", code.json().copy());
  }

  /**
   * Sets the grant that the family belongs to. The default is the code's grant.
   *
   * @param grant the grant's id
   * @return this object, for chaining
   */
  public NewFamily grant(String grant) {
    return with("grant", grant);
  }

  /**
   * Sets the parent family in a token exchange (RFC 8693). Ending the parent also ends this family.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @return this object, for chaining
   * @throws IllegalArgumentException if the id is not hexadecimal
   */
  public NewFamily parent(String familyId) {
    return withHex("parentFamilyId", familyId);
  }

  /**
   * Sets the family's id, which must never have been used. The default is random.
   *
   * @param familyId the family's id, as 32 hexadecimal digits
   * @return this object, for chaining
   * @throws IllegalArgumentException if the id is not hexadecimal
   */
  public NewFamily id(String familyId) {
    return withHex("familyId", familyId);
  }

  /** Returns the request body, with a random family id unless one was set. */
  JsonObject toJsonWithId() {
    return new JsonObject().put("familyId", RandomBytes.generate(16)).putAll(json());
  }
}
