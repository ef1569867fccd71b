package io.github.jetonstore;

import java.util.Map;

/** A change to a session. What isn't named stays. It also restarts the idle lifetime. */
public final class SessionChange extends Request<SessionChange> {

  /** The session's id. */
  public SessionChange(String session) {
    with("session", session);
  }

  /** Only if it is still at the version that was read. Attributes and payload need this. */
  public SessionChange ifVersion(long version) {
    return with("version", version);
  }

  /** New attributes, in place of all old ones. */
  public SessionChange attributes(Map<String, String> attributes) {
    return withMember("attributes", "values", attributes);
  }

  /** New data of your own. */
  public SessionChange payload(byte[] payload) {
    return with("payload", payload);
  }

  /** A client without a refresh token, so that the session's end names it, too. */
  public SessionChange client(String client) {
    return with("client", client);
  }

  /** How the user has signed in now. */
  public SessionChange signIn(SignIn signIn) {
    return with("proof", signIn.json());
  }
}
