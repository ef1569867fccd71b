package io.github.jetonstore.keycloak;

import static org.keycloak.models.AuthenticatedClientSessionModel.REFRESH_TOKEN_LAST_REFRESH_PREFIX;
import static org.keycloak.models.AuthenticatedClientSessionModel.REFRESH_TOKEN_PREFIX;
import static org.keycloak.models.AuthenticatedClientSessionModel.REFRESH_TOKEN_USE_PREFIX;
import static org.keycloak.models.AuthenticatedClientSessionModel.STARTED_AT_NOTE;
import static org.keycloak.models.AuthenticatedClientSessionModel.USER_SESSION_REMEMBER_ME_NOTE;
import static org.keycloak.models.AuthenticatedClientSessionModel.USER_SESSION_STARTED_AT_NOTE;

import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import io.github.jetonstore.NewRecord;
import io.github.jetonstore.Roots;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeSet;
import java.util.stream.Stream;
import org.keycloak.models.AuthenticatedClientSessionModel;
import org.keycloak.models.OfflineUserSessionModel;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserSessionModel;

/** The stored form of a user session and its client sessions. */
final class UserSessionData extends Entity {
  /** How far the clock of another Keycloak server may be ahead, in seconds. */
  static final int CLOCK_SKEW_MAX_S = 1;

  /**
   * The minimum number of seconds between the issue of a token and the start of a new session, so
   * that Keycloak rejects the older token for that session.
   */
  static final int RESTART_DELAY_S = 2;

  public String id;
  public boolean offline;
  public String user;
  public String loginUsername;
  public String ipAddress;
  public String authMethod;
  public boolean rememberMe;
  public String brokerSession;
  public String brokerUser;
  public int started;
  public int lastRefresh;
  public UserSessionModel.State state;
  public Map<String, String> notes = new HashMap<>();
  public Map<String, Client> clients = new HashMap<>();

  /**
   * The session's origin position: only revocations after it end the session. It is 0 if release
   * 0.2.0 stored the session.
   */
  public long origin;

  /**
   * The Jeton session that represents this Keycloak session. Null if an earlier release has stored
   * none.
   */
  public Mirror mirror;

  /**
   * The latest time at which a token may have been issued for a client session that has since
   * ended, in Unix seconds.
   */
  public int endedTokensAt;

  /**
   * The OAuth clients that have ever had an offline session under this user session's sid. The user
   * session remembers them, because an offline session's record ends with its tokens. Null if they
   * are unknown, because Keycloak's database or a release before 0.4.0 stored the session.
   */
  public TreeSet<String> offlineClients;

  /**
   * The session's expiry under the timeouts at its last write, in Unix seconds. The record outlasts
   * that time, so without this field a raised timeout would make an expired session valid again. It
   * has the maximum value if the session is new, or a release before 0.4.0 stored it.
   */
  public long storedEnd = Long.MAX_VALUE;

  /** The stored form of a client session. */
  @JsonIgnoreProperties(ignoreUnknown = true)
  static final class Client {
    /**
     * The maximum number of refresh token chains whose reuse data a migrated client session keeps.
     * A chain is an initial refresh token and its successors. Keycloak stores session notes for
     * each chain to detect reuse.
     */
    private static final int CHAINS_MAX = 100;

    /**
     * The note with the IP address from which the user logged in at this OAuth client. Keycloak
     * copies the note from the login in progress, and on to an offline session.
     */
    static final String ADDRESS_NOTE = "jeton_address";

    public String redirectUri;
    public String action;
    public String protocol;
    public int timestamp;
    public Map<String, String> notes = new HashMap<>();

    /**
     * The client session's origin position: only revocations after it end the client session. If it
     * is 0, the origin of the user session applies.
     */
    public long origin;

    /** Whether the OAuth client has ever refreshed its tokens. */
    public boolean isRefreshed;

    /** The Jeton family that represents this Keycloak client session. */
    public Mirror mirror;

    /**
     * For refresh tokens issued up to this time, it may be unknown whether they are spent, because
     * the session notes that recorded their use were deleted. The value is the latest refresh time
     * in the deleted notes, in Unix seconds.
     */
    public int forgottenAt;

    /** The client session's expiry at its last write. See {@link UserSessionData#storedEnd}. */
    public long storedEnd = Long.MAX_VALUE;

    @SuppressWarnings("removal") // Keycloak still uses the timestamp
    static Client of(AuthenticatedClientSessionModel session) {
      Client client = new Client();
      client.redirectUri = session.getRedirectUri();
      client.action = session.getAction();
      client.protocol = session.getProtocol();
      client.timestamp = session.getTimestamp();
      client.notes.putAll(session.getNotes());
      return client;
    }

    /** Sets the client session's start time to the current time, and sets its origin position. */
    Client begin(UserSessionModel login, long origin) {
      this.origin = origin;
      timestamp = now();
      notes.put(STARTED_AT_NOTE, String.valueOf(timestamp));
      notes.put(USER_SESSION_STARTED_AT_NOTE, String.valueOf(login.getStarted()));
      if (login.isRememberMe()) {
        notes.put(USER_SESSION_REMEMBER_ME_NOTE, "true");
      }
      return this;
    }

    long origin(UserSessionData login) {
      return origin == 0 ? login.origin : origin;
    }

    /** Returns the address of this login, which can differ from that of its user session. */
    String ipAddress(UserSessionData login) {
      return notes.getOrDefault(ADDRESS_NOTE, login.ipAddress);
    }

    int started(UserSessionData login) {
      String started = notes.get(STARTED_AT_NOTE);
      return started == null ? login.started : Integer.parseInt(started);
    }

    private void forgetOldChains() {
      String prefix = REFRESH_TOKEN_LAST_REFRESH_PREFIX;
      List<String> old =
          notes.keySet().stream()
              .filter(name -> name.startsWith(prefix))
              .sorted(Comparator.comparingInt(name -> -Integer.parseInt(notes.get(name))))
              .skip(CHAINS_MAX)
              .map(name -> name.substring(prefix.length()))
              .toList();

      for (String chain : old) {
        forgottenAt = Math.max(forgottenAt, Integer.parseInt(notes.remove(prefix + chain)));
        notes.remove(REFRESH_TOKEN_PREFIX + chain);
        notes.remove(REFRESH_TOKEN_USE_PREFIX + chain);
      }
    }
  }

  /**
   * Upgrades a session that was stored by Keycloak's database or by release 0.2.0. Sets its origin
   * position, and limits the number of session notes in which Keycloak has tracked the reuse of
   * refresh tokens.
   */
  void adopt(long origin) {
    this.origin = origin;
    clients.values().forEach(Client::forgetOldChains);
  }

  /**
   * Returns the earliest safe start time for a new client session. Keycloak accepts tokens that are
   * up to a second older than their session, so an earlier start would make the tokens of an ended
   * client session valid again.
   */
  long safeRestartTime() {
    return (long) endedTokensAt + RESTART_DELAY_S;
  }

  /** Returns the replaced Jeton sessions to which families of this login are still bound. */
  List<Mirror> formerSessions() {
    return clients.values().stream()
        .filter(client -> client.mirror != null && client.mirror.formerSession != null)
        .map(client -> client.mirror.formerSession)
        .toList();
  }

  /** Returns the ids of the Jeton sessions that this login uses, except for its sid. */
  List<String> continuations() {
    return Stream.concat(Stream.ofNullable(mirror), formerSessions().stream())
        .map(session -> session.id)
        .filter(session -> !session.equals(id))
        .distinct()
        .toList();
  }

  /** Returns whether Keycloak has begun or completed the session's logout. */
  boolean isLoggedOut() {
    return state != null && state != UserSessionModel.State.LOGGED_IN;
  }

  /** Returns whether this is an offline session whose last client was detached. */
  boolean isEmptyOfflineSession() {
    return offline && clients.isEmpty() && endedTokensAt > 0;
  }

  /**
   * Removes a client session that ended at {@code endedAt}, in Unix seconds, and records the latest
   * time at which it may have issued a token. The session's timestamp alone doesn't give that time,
   * because Keycloak updates the timestamp only for refresh tokens.
   */
  void detach(String client, long endedAt) {
    Client ended = clients.remove(client);
    if (ended != null) {
      int lastTokenAt = (int) Math.min(endedAt, now()) + CLOCK_SKEW_MAX_S;
      endedTokensAt = Math.max(endedTokensAt, Math.max(lastTokenAt, ended.timestamp));
    }
  }

  /** Returns a copy of another session, without its clients. */
  static UserSessionData of(UserSessionModel session, boolean offline) {
    UserSessionData data = new UserSessionData();
    data.realm = session.getRealm().getId();
    data.id = session.getId();
    data.offline = offline;
    data.user =
        session instanceof OfflineUserSessionModel stored
            ? stored.getUserId()
            : session.getUser().getId();
    data.loginUsername = session.getLoginUsername();
    data.ipAddress = session.getIpAddress();
    data.authMethod = session.getAuthMethod();
    data.rememberMe = session.isRememberMe();
    data.brokerSession = session.getBrokerSessionId();
    data.brokerUser = session.getBrokerUserId();
    data.started = session.getStarted();
    data.lastRefresh = session.getLastSessionRefresh();
    data.state = session.getState();
    if (session.getNotes() != null) {
      data.notes.putAll(session.getNotes());
    }
    return data;
  }

  @Override
  List<String> indexKeys() {
    List<String> keys = new ArrayList<>(super.indexKeys());
    keys.add(ofUser(realm, user));
    if (brokerSession != null) {
      keys.add(ofBrokerSession(realm, brokerSession));
    }
    if (brokerUser != null) {
      keys.add(ofBrokerUser(realm, brokerUser));
    }
    return keys;
  }

  static String ofUser(String realm, String user) {
    return "user:" + realm + ":" + user;
  }

  static String ofBrokerSession(String realm, String brokerSession) {
    return "broker session:" + realm + ":" + brokerSession;
  }

  static String ofBrokerUser(String realm, String brokerUser) {
    return "broker user:" + realm + ":" + brokerUser;
  }

  @Override
  void bind(NewRecord record) {
    record
        .roots(Roots.NONE.withSubject(user).withSession(mirror == null ? "" : mirror.id))
        .authenticatedAt(origin);
  }

  @Override
  boolean hasOriginAfter(long position) {
    return origin > position;
  }

  /**
   * Returns whether a request that tried to create the session {@code other} may use this existing
   * session instead. That lets two browser tabs log in at once, if both log in the same user.
   */
  @Override
  boolean canSubstituteFor(Entity other) {
    return super.canSubstituteFor(other) && user.equals(((UserSessionData) other).user);
  }

  /** Returns whether the session has expired under the current timeouts, or the stored ones. */
  boolean isTimedOut(RealmModel realm) {
    return Math.min(end(realm), storedEnd) <= now();
  }

  @Override
  long end(RealmModel realm) {
    return Timeouts.of(this, realm).end();
  }
}
