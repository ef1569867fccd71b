package io.github.jetonstore.spring;

import io.github.jetonstore.JetonException;
import io.github.jetonstore.OwnRevocation;
import io.github.jetonstore.spring.LoginCheck.Status;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpSession;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.BiFunction;
import java.util.function.LongConsumer;
import java.util.function.Supplier;
import org.springframework.security.authentication.RememberMeAuthenticationToken;
import org.springframework.security.core.Authentication;
import org.springframework.security.core.context.SecurityContext;
import org.springframework.web.util.WebUtils;

/**
 * Guards one request's access to the login in its web session. The request reads a login only after
 * the guard has checked it for revocations, even if a parallel request has just stored it. Each
 * login that the request saves gets a cluster position from before its credentials were checked, so
 * that a revocation in the meantime also ends the login.
 */
final class LoginGuard {
  /**
   * Stands in for an unknown position. Every revocation is later, and so applies to a login that
   * has this position.
   */
  static final long OLDEST_POSITION = 1;

  private static final String ATTRIBUTE = LoginGuard.class.getName();

  private final BiFunction<HttpServletRequest, BrowserLogin, LoginCheck> checker;
  private final Optional<OwnedSession> owned;
  private final Instant requestStartedAt = Instant.now();
  private final ReentrantLock lock = new ReentrantLock();

  /**
   * For each user whose login the request has found in the session, the position to store if the
   * request saves a login of that user.
   */
  private final Map<String, Long> positions = new HashMap<>();

  /**
   * The users whose login this request saw in the session before a parallel request replaced it
   * with another user's login. This request must not save a login of these users, because that
   * would overwrite the newer login.
   */
  private final Set<String> replacedUsers = new HashSet<>();

  /**
   * The users whose login comes from the session or a remember-me cookie, and whom this request has
   * not logged in again. The request's own logout ends such a login, even if a filter saves it.
   */
  private final Set<String> continuedUsers = new HashSet<>();

  /**
   * The times of credentials that other requests have checked, perhaps by a clock that is ahead.
   */
  private final Set<Instant> storedFactors = new HashSet<>();

  /** Each stores a cookie that this request has set again, with a later position. */
  private final List<LongConsumer> cookieRenewals = new ArrayList<>();

  /** Null until the request makes a revocation. */
  private OwnRevocations ownRevocations;

  /** The user whom this request has logged in, or null. */
  private String newUser;

  private HttpServletRequest request;
  private boolean isBeforeSpringSecurity = true;

  /**
   * The cluster's position at this request's first check, or null before that check. It applies to
   * the users who are not in {@link #positions}.
   */
  private Supplier<Long> firstPosition;

  /** The login that the request has last checked or saved, or null. */
  private BrowserLogin known;

  private boolean hidesLogin;

  /** The error of a call to the cluster without which this request must not succeed, or null. */
  private volatile JetonException failedCall;

  private LoginGuard(
      BiFunction<HttpServletRequest, BrowserLogin, LoginCheck> checker,
      Optional<OwnedSession> owned) {
    this.checker = checker;
    this.owned = owned;
  }

  /**
   * Returns the request's guard, and creates it at the first call.
   *
   * @param checker checks a login, which may be null, and removes it if it has ended
   */
  static LoginGuard attach(
      HttpServletRequest request,
      BiFunction<HttpServletRequest, BrowserLogin, LoginCheck> checker,
      Optional<SessionRecords> records) {
    LoginGuard guard = (LoginGuard) request.getAttribute(ATTRIBUTE);
    if (guard == null) {
      guard = new LoginGuard(checker, records.map(all -> OwnedSession.attach(request, all)));
      request.setAttribute(ATTRIBUTE, guard);
    }
    guard.request = request;
    guard.owned.ifPresent(session -> session.setRequest(request));
    return guard;
  }

  /** Returns the position after which revocations apply to what this thread stores for a user. */
  static Optional<Long> currentPosition(String user) {
    return currentPosition(user, "");
  }

  /** Like {@link #currentPosition(String)}, for what also belongs to an OAuth client. */
  static Optional<Long> currentPosition(String user, String client) {
    return current()
        .filter(guard -> guard.firstPosition != null)
        .map(guard -> guard.positionFor(user, client));
  }

  private static Optional<LoginGuard> current() {
    return CurrentRequest.get().map(request -> (LoginGuard) request.getAttribute(ATTRIBUTE));
  }

  /** Passes each revocation that a request makes to that request's guard. */
  static void listenForRevocations(JetonOAuth2AuthorizationService authorizations) {
    authorizations
        .tenant()
        .revocations()
        .addListener(
            revocation ->
                ofRunningRequest()
                    .ifPresent(guard -> guard.onRevocation(authorizations, revocation)));
  }

  /** A background task may have inherited a request that the container has since recycled. */
  private static Optional<LoginGuard> ofRunningRequest() {
    try {
      return current();
    } catch (IllegalStateException recycled) {
      return Optional.empty();
    }
  }

  private void onRevocation(
      JetonOAuth2AuthorizationService authorizations, OwnRevocation revocation) {
    lock.lock();
    try {
      if (ownRevocations == null) {
        ownRevocations =
            new OwnRevocations(authorizations.tenant(), authorizations.address(), requestStartedAt);
      }
      ownRevocations.add(revocation);
      if (newUser != null) {
        BrowserLogin.find(known.session()).ifPresent(login -> renew(login.session()));
      }
    } finally {
      lock.unlock();
    }
  }

  /**
   * Stores the request's new login again, because Spring calls a success handler only after it has
   * saved the login. A revocation in that handler would otherwise end it.
   */
  private void renew(HttpSession session) {
    long position = positionFor(newUser, "");
    synchronized (WebUtils.getSessionMutex(session)) {
      BrowserLogin login = BrowserLogin.find(session).orElse(null);
      if (login == null || !login.user().equals(newUser)) {
        return;
      }
      if (login.isBefore(position)) {
        store(session, login.context());
        cookieRenewals.forEach(renewal -> renewal.accept(position));
      } else if (login.isSameAs(known)) {
        // The revocation may have matched the record of this session's earlier login.
        store(session, login.context());
      }
    }
  }

  /** Registers how to store a user's new cookie again, in case the request then revokes her. */
  static void onNewCookie(String user, LongConsumer renewal) {
    current()
        .filter(guard -> user.equals(guard.newUser))
        .ifPresent(guard -> guard.cookieRenewals.add(renewal));
  }

  /** Notes that the request has replaced the session or its id, as Spring does for each login. */
  void onSessionReplaced() {
    continuedUsers.clear();
    cookieRenewals.clear();
  }

  Optional<OwnedSession> owned() {
    return owned;
  }

  /**
   * Returns whether this thread is running the guard's own code. The session wrapper then gives
   * direct access to the session, instead of calling the guard again.
   */
  boolean isCalling() {
    return lock.isHeldByCurrentThread();
  }

  /** Checks the login, or reads the position for a new one, before Spring Security runs. */
  void checkNow() {
    lock.lock();
    try {
      isBeforeSpringSecurity = false;
      check(BrowserLogin.find(request).orElse(null));
    } finally {
      lock.unlock();
    }
  }

  /** Returns the session's security context, or null if its login has ended or is suspended. */
  Object read(HttpSession session) {
    lock.lock();
    try {
      BrowserLogin login = findChecked(session);
      if (login == null) {
        // A parallel request may be saving a login, so wait for the session's mutex and look again.
        // Otherwise this request would be redirected to the login page. The parallel request has
        // already changed the session's id, so that redirect would give the browser a new session,
        // without the login.
        synchronized (WebUtils.getSessionMutex(session)) {
          login = findChecked(session);
        }
      }
      if (login == null) {
        return BrowserLogin.contextWithoutLogin(session);
      }
      return hidesLogin ? null : login.context();
    } finally {
      lock.unlock();
    }
  }

  /** Stores a security context that has a user. */
  void save(HttpSession session, SecurityContext context) {
    lock.lock();
    try {
      // After a double click on the login button, the second request waits here until the first has
      // stored its login. The second request then reuses that login instead of creating another.
      synchronized (WebUtils.getSessionMutex(session)) {
        findChecked(session);
        store(session, context);
      }
    } finally {
      lock.unlock();
    }
  }

  private void store(HttpSession session, SecurityContext context) {
    Authentication actor = BrowserLogin.actor(context.getAuthentication());
    String user = actor.getName();
    if (replacedUsers.contains(user)) {
      return;
    }
    if (actor instanceof RememberMeAuthenticationToken || isFromEarlierRequest(actor)) {
      continuedUsers.add(user);
    } else if (hasNewFactor(actor)) {
      continuedUsers.remove(user);
    }
    newUser = continuedUsers.contains(user) ? null : user;

    Optional<Long> position =
        isFromEarlierRequest(actor) ? Optional.empty() : Optional.of(positionFor(user, ""));
    if (newUser != null && position.filter(at -> skipsOwnRevocation(user, at)).isPresent()) {
      owned.ifPresent(OwnedSession::discardRecord);
    } else if (newUser != null && hasNewFactor(actor)) {
      owned.filter(login -> login.hasEnded(session)).ifPresent(OwnedSession::discardRecord);
    }
    Optional<String> recordId =
        position.flatMap(at -> owned.map(login -> login.onSave(session, actor, at)));
    known = new BrowserLogin(session, context, context.getAuthentication(), position, recordId);
    hidesLogin = false;
    known.store();
  }

  /**
   * Makes the request fail before its response is sent, even if Spring or the application catches
   * the exception of the failed call.
   */
  static void failRequest(HttpServletRequest request, JetonException failure) {
    if (request.getAttribute(ATTRIBUTE) instanceof LoginGuard guard) {
      guard.failedCall = failure;
    }
  }

  /**
   * Deletes the record of a login that the request has ended.
   *
   * @throws JetonException if this deletion or an earlier call of the request has failed, so that
   *     the response must not report success
   */
  void flush(HttpServletRequest current) {
    lock.lock();
    try {
      if (failedCall != null) {
        throw failedCall;
      }
      owned.ifPresent(session -> session.finish(current));
    } catch (JetonException e) {
      failedCall = e;
      throw e;
    } finally {
      lock.unlock();
    }
  }

  /**
   * Calls {@link #flush} as the request leaves a filter. A failure is thrown only once, so that the
   * outer filters don't report it again.
   */
  void finish(HttpServletRequest finished) {
    try {
      flush(finished);
    } finally {
      failedCall = null;
    }
  }

  /**
   * Returns whether a filter ahead of Spring Security is saving a login that was authenticated
   * before this request began. Such a login must not get this request's position, or it would
   * escape the revocations in between. It is checked by its authentication time instead.
   */
  private boolean isFromEarlierRequest(Authentication actor) {
    return isBeforeSpringSecurity
        && !positions.containsKey(actor.getName())
        && BrowserLogin.firstFactorTime(actor).filter(requestStartedAt::isAfter).isPresent();
  }

  /** Returns whether this request has checked one of the user's credentials. */
  private boolean hasNewFactor(Authentication actor) {
    return BrowserLogin.factorTimes(actor)
        .anyMatch(time -> time.isAfter(requestStartedAt) && !storedFactors.contains(time));
  }

  /** Returns whether a new position is past an own revocation that the known login precedes. */
  private boolean skipsOwnRevocation(String user, long position) {
    return known != null && known.isBefore(position) && position > startFor(user);
  }

  private long positionFor(String user, String client) {
    long position = startFor(user);
    if (ownRevocations == null) {
      return position;
    }
    if (!continuedUsers.contains(user)) {
      position = ownRevocations.skipLogouts(position, user);
    }
    return ownRevocations.skipPartial(position, user, client);
  }

  private long startFor(String user) {
    return Optional.ofNullable(positions.get(user)).orElseGet(firstPosition);
  }

  /** Returns the session's login after it has been checked, or null. */
  private BrowserLogin findChecked(HttpSession session) {
    while (true) {
      BrowserLogin login = BrowserLogin.find(session).orElse(null);
      if (firstPosition != null && (login == null || login.isSameAs(known))) {
        return login;
      }
      check(login);
    }
  }

  private void check(BrowserLogin login) {
    LoginCheck result = checker.apply(request, login);
    if (firstPosition == null) {
      firstPosition = result.position();
    }
    if (login == null) {
      return;
    }
    if (known != null && !hidesLogin) {
      replacedUsers.add(known.user());
    }
    replacedUsers.remove(login.user());
    known = login;
    hidesLogin = result.status() == Status.HIDDEN || result.status() == Status.ENDED;
    if (result.status() != Status.ENDED) {
      // Advance the position only if the check has confirmed that the login is active. An
      // unconfirmed login may have been revoked, and saving it with a newer position would undo the
      // revocation.
      long position =
          result.status() == Status.ACTIVE
              ? result.position().get()
              : login.authenticatedAt().orElse(OLDEST_POSITION);
      login.users().forEach(user -> positions.put(user, position));
      continuedUsers.addAll(login.users());
      BrowserLogin.factorTimes(login.authentication()).forEach(storedFactors::add);
    }
  }
}
