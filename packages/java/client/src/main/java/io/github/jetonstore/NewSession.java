package io.github.jetonstore;

import java.time.Duration;
import java.util.Map;

/** A single sign-on session to start. */
public final class NewSession extends Request<NewSession> {

  /** Its id ({@code sid}), which you choose so that nobody can guess it, and who signed in. */
  public NewSession(String session, String subject) {
    with("session", session).with("subject", subject);
  }

  /** The device. */
  public NewSession device(String device) {
    return with("device", device);
  }

  /** Attributes for your own use: at most 16. */
  public NewSession attributes(Map<String, String> attributes) {
    return with("attributes", attributes);
  }

  /** Your own data: at most 64 KiB. */
  public NewSession payload(byte[] payload) {
    return with("payload", payload);
  }

  /** When it ends in any case: at most 400 days. Default: the tenant's maximum. */
  public NewSession lifetime(Duration lifetime) {
    return with("lifetimeMs", lifetime);
  }

  /** When it ends if it isn't touched. Default: the tenant's. */
  public NewSession idle(Duration idle) {
    return with("idleMs", idle);
  }

  /** The {@link Tenant#position} that you read when you checked the password. */
  public NewSession authenticatedAt(long position) {
    return with("authenticatedAtPosition", position);
  }

  /** How the user has signed in. */
  public NewSession signIn(SignIn signIn) {
    return with("proof", signIn.json());
  }
}
