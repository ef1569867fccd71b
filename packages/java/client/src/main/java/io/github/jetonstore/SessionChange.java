package io.github.jetonstore;

import java.util.Map;

/**
 * An update of a session, which also resets its idle timeout. Fields that you don't set keep their
 * values.
 */
public final class SessionChange extends Request<SessionChange> {

  /**
   * Creates an empty update of a session.
   *
   * @param session the session's id ({@code sid})
   */
  public SessionChange(String session) {
    with("session", session);
  }

  /**
   * Applies the update only if the session still has the given version. This is required to change
   * attributes or the payload.
   *
   * @param version the version as it was read, for conditional updates
   * @return this object, for chaining
   */
  public SessionChange ifVersion(long version) {
    return with("version", version);
  }

  /**
   * Replaces all attributes.
   *
   * @param attributes the application-defined names and values
   * @return this object, for chaining
   */
  public SessionChange attributes(Map<String, String> attributes) {
    return withMember("attributes", "values", attributes);
  }

  /**
   * Replaces the payload.
   *
   * @param payload the application's data, at most 64 KiB
   * @return this object, for chaining
   */
  public SessionChange payload(byte[] payload) {
    return with("payload", payload);
  }

  /**
   * Adds a client that has no refresh token, so that {@link SessionEnd#clients} includes it.
   *
   * @param client the OAuth client's id
   * @return this object, for chaining
   */
  public SessionChange client(String client) {
    return with("client", client);
  }

  /**
   * Records a new authentication of the user.
   *
   * @param signIn the authentication's methods and time
   * @return this object, for chaining
   */
  public SessionChange signIn(SignIn signIn) {
    return with("proof", signIn.json());
  }
}
