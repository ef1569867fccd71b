package io.github.jetonstore.spring;

import io.github.jetonstore.Digest;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.OpaqueToken;
import io.github.jetonstore.RecordKey;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpSession;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.function.Consumer;
import org.springframework.security.authentication.RememberMeAuthenticationToken;
import org.springframework.security.core.Authentication;

/** Applies one request's logins and logouts to the {@link SessionRecords}. */
final class OwnedSession {
  private static final String ATTRIBUTE = OwnedSession.class.getName();

  private final SessionRecords records;
  private final List<Consumer<String>> loginListeners = new ArrayList<>();

  // The login that this request has found or saved, and its record. Both may be null.
  private Authentication actor;
  private String recordId;

  /** The record from before this request first changed the login, or null. */
  private String formerRecordId;

  private RecordKey restoringCookie;
  private HttpServletRequest request;

  private OwnedSession(SessionRecords records) {
    this.records = records;
  }

  static OwnedSession attach(HttpServletRequest request, SessionRecords records) {
    OwnedSession session = new OwnedSession(records);
    request.setAttribute(ATTRIBUTE, session);
    return session;
  }

  /**
   * Replaces the request with its latest wrapper, because a filter's wrapper may report a different
   * client address.
   */
  void setRequest(HttpServletRequest request) {
    this.request = request;
  }

  /** Returns the request's instance, which exists only if {@code jeton.owners} is set. */
  static Optional<OwnedSession> find(ServletRequest request) {
    return Optional.ofNullable((OwnedSession) request.getAttribute(ATTRIBUTE));
  }

  /**
   * Returns whether the login's record is still valid, and renews it. If the login began before
   * {@code jeton.owners} was set, it has no record yet, and this method creates one.
   *
   * @param position a position at which the login's user was not logged out
   */
  boolean verify(BrowserLogin login, long position) {
    HttpSession session = login.session();
    String id = login.recordId().orElse(null);
    if (id == null) {
      id = OpaqueToken.random().expose();
      if (!records.store(id, request, session, login.user(), position, null)) {
        return false;
      }
      login.complete(position, Optional.of(id));
    } else if (!records.renew(id, session)) {
      return false;
    }
    track(login, id);
    return true;
  }

  /** Notes the login with which the request begins. The id may be null. */
  void track(BrowserLogin login, String id) {
    actor = BrowserLogin.actor(login.authentication());
    recordId = id;
  }

  void onRestore(RecordKey cookie) {
    restoringCookie = cookie;
  }

  /**
   * Stores a record for a new login, and returns the record's id. If the request saves the same
   * login again, this method returns the existing id, even if that record has ended. Saving again
   * therefore can't undo a logout.
   */
  String onSave(HttpSession session, Authentication saved, long authenticatedAt) {
    if (!isSameLogin(saved)) {
      onChange();
      String id = OpaqueToken.random().expose();
      RecordKey cookie = actor == null ? restoringCookie : null;
      // Keep the id even if the cluster refuses the record. The next request then finds no record
      // for the id, and ends the login.
      if (records.store(id, request, session, saved.getName(), authenticatedAt, cookie)) {
        loginListeners.forEach(listener -> listener.accept(saved.getName()));
      }
      actor = saved;
      recordId = id;
    }
    return recordId;
  }

  private boolean isSameLogin(Authentication saved) {
    // If a user who was logged in by a remember-me cookie enters her password, treat that as a new
    // login, so that it no longer ends with the cookie.
    return recordId != null
        && actor.getName().equals(saved.getName())
        && (saved instanceof RememberMeAuthenticationToken
            || !(actor instanceof RememberMeAuthenticationToken));
  }

  /** Notes that the request replaces or removes the login. */
  void onChange() {
    if (formerRecordId == null) {
      formerRecordId = recordId;
    }
  }

  /** Returns whether the login has a record that has ended. */
  boolean hasEnded(HttpSession session) {
    return recordId != null && !records.renew(recordId, session);
  }

  /** Lets the next save create a new record, because the current one has ended. */
  void discardRecord() {
    onChange();
    recordId = null;
  }

  void onTimeoutChange(HttpSession session) {
    if (recordId != null) {
      records.renew(recordId, session);
    }
  }

  /**
   * Ends the sessions that a remember-me cookie has logged in, except this request's session.
   * Spring also deletes the cookie after a mistyped password, and that mistake must not log the
   * user out of her current session.
   */
  void onCookieEnd(Digest cookie) {
    records.endRestored(cookie, Optional.ofNullable(recordId));
  }

  /**
   * Adds a listener that is called with the user's name whenever the cluster has accepted a new
   * login. If the listener throws, the login fails.
   */
  void beforeLogin(Consumer<String> listener) {
    loginListeners.add(listener);
  }

  /**
   * Deletes the record of a login that the request has ended. If the request has only moved the
   * login to a new session, the record stays.
   *
   * @throws JetonException if the record can't be deleted
   */
  void finish(HttpServletRequest finished) {
    String former = formerRecordId;
    formerRecordId = null;
    if (former == null
        || BrowserLogin.find(finished)
            .flatMap(BrowserLogin::recordId)
            .equals(Optional.of(former))) {
      return;
    }
    records.end(former);
  }
}
