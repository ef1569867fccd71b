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
  private static final System.Logger LOG = System.getLogger("jeton");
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

  /** Sets the request as the filters so far have wrapped it, which may change its address. */
  void setRequest(HttpServletRequest request) {
    this.request = request;
  }

  /** Returns empty unless {@code jeton.owners} is set. */
  static Optional<OwnedSession> find(ServletRequest request) {
    return Optional.ofNullable((OwnedSession) request.getAttribute(ATTRIBUTE));
  }

  /**
   * Returns false if the login's record has ended. A login from before the setting gets its record
   * now.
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
   * Stores a new login, and returns its record's id. A login that is saved again keeps its record,
   * which may have ended.
   */
  String onSave(HttpSession session, Authentication saved, long authenticatedAt) {
    if (!isSameLogin(saved)) {
      onChange();
      String id = OpaqueToken.random().expose();
      RecordKey cookie = actor == null ? restoringCookie : null;
      // After a refusal, the id has no record, so the next request ends the login.
      if (records.store(id, request, session, saved.getName(), authenticatedAt, cookie)) {
        loginListeners.forEach(listener -> listener.accept(saved.getName()));
      }
      actor = saved;
      recordId = id;
    }
    return recordId;
  }

  private boolean isSameLogin(Authentication saved) {
    // A remembered user who enters her password no longer depends on the cookie.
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

  void onTimeoutChange(HttpSession session) {
    if (recordId != null) {
      records.renew(recordId, session);
    }
  }

  /**
   * Ends a cookie's other sessions. This one stays: a mistyped password deletes the cookie, too.
   */
  void onCookieEnd(Digest cookie) {
    records.endRestored(cookie, Optional.ofNullable(recordId));
  }

  /**
   * Adds a listener that receives the user of each accepted login. If it throws, the login fails.
   */
  void beforeLogin(Consumer<String> listener) {
    loginListeners.add(listener);
  }

  /**
   * Deletes the record of a login that the request has ended, and not just moved to a new session.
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
    try {
      records.end(former);
    } catch (JetonException e) {
      LOG.log(System.Logger.Level.WARNING, "The record of an ended web session was not deleted", e);
    }
  }
}
