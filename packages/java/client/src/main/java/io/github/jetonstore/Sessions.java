package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.util.stream.Stream;

/** Starts, reads and ends single sign-on sessions. */
public final class Sessions {
  private final Scope scope;

  Sessions(Scope scope) {
    this.scope = scope;
  }

  /**
   * Starts a session.
   *
   * @param session the session to start
   * @return its expiry times, or a refusal with {@code ALREADY_EXISTS}, {@code REVOKED} or {@code
   *     SUSPENDED}. {@link Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<SessionEnds> create(NewSession session) {
    return scope.perform(Step.createSession(session));
  }

  /**
   * Reads a session, even if it has {@linkplain Session#ended ended}.
   *
   * @param session the session's id ({@code sid})
   * @return the session, or a refusal with {@code NOT_FOUND}. {@link Answer} lists the codes common
   *     to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Session> get(String session) {
    return scope.read(
        "SessionService/GetSession",
        new JsonObject().put("session", session),
        json -> Session.of(Step.outcome(json, "session")));
  }

  /**
   * Resets a session's idle timeout.
   *
   * @param session the session's id ({@code sid})
   * @return the session's version, or a refusal with {@code NOT_FOUND}, {@code REVOKED} (also
   *     during a suspension) or {@code EXPIRED}. {@link Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Long> touch(String session) {
    return touch(new SessionChange(session));
  }

  /**
   * Updates a session, and resets its idle timeout.
   *
   * @param change the update to apply
   * @return the new version, or a refusal with {@code NOT_FOUND}, {@code REVOKED} (also during a
   *     suspension), {@code EXPIRED}, {@code VERSION_MISMATCH} or {@code LIMIT_REACHED}. {@link
   *     Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Long> touch(SessionChange change) {
    return scope.perform(Step.touchSession(change));
  }

  /**
   * Ends a session and everything that is bound to it, on every node.
   *
   * @param session the session's id ({@code sid})
   * @param reason your explanation, which the cluster returns when it later refuses an affected
   *     token or session. May be empty
   * @return the result with the clients to notify, or a refusal with {@code TENANT_UNKNOWN}, {@code
   *     NAME_REUSED} or {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<SessionEnd> end(String session, String reason) {
    return scope.perform(Step.endSession(session, reason));
  }

  /**
   * Ends a session and everything bound to it, without recording a reason.
   *
   * @param session the session's id ({@code sid})
   * @return the result with the clients to notify, or a refusal with {@code TENANT_UNKNOWN}, {@code
   *     NAME_REUSED} or {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<SessionEnd> end(String session) {
    return end(session, "");
  }

  /**
   * {@return all active sessions of a user}
   *
   * @param subject the user's id ({@code sub})
   * @throws RefusedException with {@code TENANT_UNKNOWN} if the tenant doesn't exist
   * @throws JetonException if the request fails or times out
   */
  public Stream<Session> list(String subject) {
    return Page.all(next -> page(subject, next));
  }

  /**
   * Fetches one page of a user's active sessions.
   *
   * @param subject the user's id ({@code sub})
   * @param next the previous page's {@link Page#next}, or empty for the first page
   * @return the page, or a refusal with {@code TENANT_UNKNOWN}
   * @throws JetonException if the request fails or times out
   */
  public Answer<Page<Session>> page(String subject, String next) {
    JsonObject request = new JsonObject().put("subject", subject).put("pageToken", next);
    return scope.read("SessionService/ListSessions", request, Page.of("sessions", Session::of));
  }

  /**
   * {@return the distinct clients of a session} They are available until 24 hours after the session
   * ends.
   *
   * @param session the session's id ({@code sid})
   * @throws RefusedException with {@code NOT_FOUND} if the session is unknown, or {@code
   *     TENANT_UNKNOWN}
   * @throws JetonException if the request fails or times out
   */
  public Stream<String> clients(String session) {
    return Page.all(next -> clients(session, next));
  }

  /**
   * Fetches one page of a session's clients.
   *
   * @param session the session's id ({@code sid})
   * @param next {@link Page#next}, {@link SessionEnd#next}, or empty for the first page
   * @return the page, or a refusal with {@code NOT_FOUND}. {@link Answer} lists the codes common to
   *     all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Page<String>> clients(String session, String next) {
    return scope.read(
        "SessionService/ListSessionClients",
        new JsonObject().put("session", session).put("pageToken", next),
        json -> Page.of(json, json.object("page").texts("clients")));
  }
}
