package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.stream.Stream;

/** Starts, reads and ends single sign-on sessions. */
public final class Sessions {
  private final Scope scope;

  Sessions(Scope scope) {
    this.scope = scope;
  }

  /** Starts a session. */
  public Answer<SessionEnds> create(NewSession session) {
    return scope.perform(Step.createSession(session));
  }

  /** A session, also after its end: see {@link Session#ended}. */
  public Answer<Session> get(String session) {
    return scope.read(
        "SessionService/GetSession",
        new JsonObject().put("session", session),
        json -> Session.of(Step.outcome(json, "session")));
  }

  /** Restarts the idle lifetime. Returns the session's version. */
  public Answer<Long> touch(String session) {
    return touch(new SessionChange(session));
  }

  /** Changes a session. Returns its new version. */
  public Answer<Long> touch(SessionChange change) {
    return scope.perform(Step.touchSession(change));
  }

  /** Ends a session and everything that is bound to it, on every node. */
  public Answer<SessionEnd> end(String session, String reason) {
    return scope.perform(Step.endSession(session, reason));
  }

  /** The same without a reason. */
  public Answer<SessionEnd> end(String session) {
    return end(session, "");
  }

  /** All active sessions of a user. */
  public Stream<Session> list(String subject) {
    return Page.all(next -> page(subject, next));
  }

  /** One page of {@link #list}. {@code next}: from the page before, empty for the first one. */
  public Answer<Page<Session>> page(String subject, String next) {
    JsonObject request = new JsonObject().put("subject", subject).put("pageToken", next);
    return scope.read("SessionService/ListSessions", request, Page.of("sessions", Session::of));
  }

  /** The clients of a session, each once, until 24 hours after its end. */
  public Stream<String> clients(String session) {
    return Page.all(next -> clients(session, next));
  }

  /** One page of them. {@code next}: from the page before, or from {@link SessionEnd#next}. */
  public Answer<Page<String>> clients(String session, String next) {
    return scope.read(
        "SessionService/ListSessionClients",
        new JsonObject().put("session", session).put("pageToken", next),
        json -> Page.of(json, json.object("page").texts("clients")));
  }
}
