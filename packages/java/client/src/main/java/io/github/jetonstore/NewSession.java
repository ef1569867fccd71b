package io.github.jetonstore;

import java.time.Duration;
import java.util.Map;

/** A single sign-on session to start. */
public final class NewSession extends Request<NewSession> {

  /**
   * Creates a request to start a user's session.
   *
   * @param session a session id ({@code sid}) that can't be guessed
   * @param subject the user's id ({@code sub})
   */
  public NewSession(String session, String subject) {
    with("session", session).with("subject", subject);
  }

  /**
   * Sets the device on which the user signed in.
   *
   * @param device the device's id
   * @return this object, for chaining
   */
  public NewSession device(String device) {
    return with("device", device);
  }

  /**
   * Sets up to 16 attributes.
   *
   * @param attributes the application-defined names and values
   * @return this object, for chaining
   */
  public NewSession attributes(Map<String, String> attributes) {
    return with("attributes", attributes);
  }

  /**
   * Attaches application data to the session.
   *
   * @param payload the application's data, at most 64 KiB
   * @return this object, for chaining
   */
  public NewSession payload(byte[] payload) {
    return with("payload", payload);
  }

  /**
   * Sets the absolute lifetime. The default is the tenant's maximum.
   *
   * @param lifetime the time until the expiry, at most 400 days
   * @return this object, for chaining
   */
  public NewSession lifetime(Duration lifetime) {
    return with("lifetimeMs", lifetime);
  }

  /**
   * Sets the idle timeout. The default is the tenant's setting.
   *
   * @param idle how long the session lasts without being touched
   * @return this object, for chaining
   */
  public NewSession idle(Duration idle) {
    return with("idleMs", idle);
  }

  /**
   * Sets the cluster's position at the time when the user authenticated. Every matching revocation
   * after that position takes effect, even one that was made before this request.
   *
   * @param position the {@link Tenant#position} that you read before checking the password
   * @return this object, for chaining
   */
  public NewSession authenticatedAt(long position) {
    return with("authenticatedAtPosition", position);
  }

  /**
   * Records how the user authenticated.
   *
   * @param signIn the authentication's methods and time
   * @return this object, for chaining
   */
  public NewSession signIn(SignIn signIn) {
    return with("proof", signIn.json());
  }
}
