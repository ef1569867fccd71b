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
import org.keycloak.models.AuthenticatedClientSessionModel;
import org.keycloak.models.OfflineUserSessionModel;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserSessionModel;

/** The stored form of a user session and its client sessions. */
final class UserSessionData extends Entity {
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

  /** The position after which revocations apply, or 0 if release 0.2.0 stored the session. */
  public long origin;

  /** The corresponding Jeton session, or null for an offline session. */
  public Mirror mirror;

  /** When the newest token of any ended client session was issued, in Unix seconds. */
  public int endedTokensAt;

  /** The stored form of a client session. */
  @JsonIgnoreProperties(ignoreUnknown = true)
  static final class Client {
    /**
     * Keycloak tracks reuse with session notes for each chain, which is a refresh token and its
     * successors. A migrated session keeps the notes of only this many chains.
     */
    private static final int CHAINS_MAX = 100;

    public String redirectUri;
    public String action;
    public String protocol;
    public int timestamp;
    public Map<String, String> notes = new HashMap<>();

    /** The position after which revocations apply, or 0 to use the login's origin. */
    public long origin;

    /** The corresponding Jeton family. */
    public Mirror mirror;

    /**
     * The latest refresh time among the reuse-tracking notes that were deleted, in Unix seconds.
     * Tokens issued up to this time may have been spent without a remaining note.
     */
    public int forgottenAt;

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

    /** Initializes the client session to start now. */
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
   * Converts a session from Keycloak's database or from release 0.2.0: sets its origin position,
   * and deletes excess reuse-tracking notes.
   */
  void adopt(long origin) {
    this.origin = origin;
    clients.values().forEach(Client::forgetOldChains);
  }

  /**
   * Returns the time after which a new client session can start without making the tokens of an
   * ended one valid again. Keycloak accepts tokens that are up to a second older than their
   * session.
   */
  long safeRestartTime() {
    return endedTokensAt + 2L;
  }

  /** Returns whether this is an offline session whose last client was detached. */
  boolean isEmptyOfflineSession() {
    return offline && clients.isEmpty() && endedTokensAt > 0;
  }

  void detach(String client) {
    Client ended = clients.remove(client);
    endedTokensAt = Math.max(endedTokensAt, ended == null ? 0 : ended.timestamp);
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

  /** Lets concurrent logins in two tabs share this session, if they are for the same user. */
  @Override
  boolean canSubstituteFor(Entity other) {
    return super.canSubstituteFor(other) && user.equals(((UserSessionData) other).user);
  }

  @Override
  long end(RealmModel realm) {
    return Timeouts.of(this, realm).end();
  }
}
