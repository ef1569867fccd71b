package io.github.jetonstore.keycloak;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.Family;
import io.github.jetonstore.FamilyFilter;
import io.github.jetonstore.RevocationCause;
import io.github.jetonstore.RevokeWhere;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.TreeSet;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.keycloak.cluster.ClusterProvider;
import org.keycloak.common.util.SecretGenerator;
import org.keycloak.models.AuthenticatedClientSessionModel;
import org.keycloak.models.ClientModel;
import org.keycloak.models.FederatedIdentityModel;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserModel;
import org.keycloak.models.UserSessionModel;
import org.keycloak.models.UserSessionModel.SessionPersistenceState;
import org.keycloak.models.UserSessionProvider;
import org.keycloak.models.UserSessionProviderFactory;

/** Provides Keycloak with online and offline user sessions. */
@SuppressWarnings("removal") // Keycloak still requires a deprecated method
public final class UserSessions implements UserSessionProvider {
  private final KeycloakSession session;
  private final JetonStore store;
  private final Logins logins;
  private final Migration migration = JetonStoreFactory.running().migration();

  /**
   * The logins that are never stored and exist only during this request, by id. They are kept
   * apart, because in a token exchange such a login has the same id as a stored login.
   */
  private final Map<String, UserSession> transients = new HashMap<>();

  private UserSessions(KeycloakSession session) {
    this.session = session;
    this.store = JetonProviderFactory.store(session);
    this.logins = new Logins(session);
  }

  /** Creates the provider, and deletes the sessions of removed users. */
  public static final class Factory extends JetonProviderFactory<UserSessions>
      implements UserSessionProviderFactory<UserSessions> {
    @Override
    public UserSessions create(KeycloakSession session) {
      return new UserSessions(session);
    }

    @Override
    public void postInit(KeycloakSessionFactory factory) {
      factory.register(
          event -> {
            if (event instanceof UserModel.UserRemovedEvent removed) {
              create(removed.getKeycloakSession()).onUserRemoved(removed);
            }
          });
    }
  }

  private void onUserRemoved(UserModel.UserRemovedEvent event) {
    removeAll(event.getRealm(), event.getUser(), "the user was removed");
  }

  private void removeAll(RealmModel realm, UserModel user, String reason) {
    Migration.database(session).onUserRemoved(realm, user);
    String index = UserSessionData.ofUser(realm.getId(), user.getId());
    logins.removeAll(index, new RevokeWhere().subject(user.getId()), reason);
  }

  // Operations on one user session

  @Override
  public UserSessionModel createUserSession(
      String id,
      RealmModel realm,
      UserModel user,
      String loginUsername,
      String ipAddress,
      String authMethod,
      boolean rememberMe,
      String brokerSessionId,
      String brokerUserId,
      SessionPersistenceState persistence) {
    UserSessionData data = new UserSessionData();
    data.id = id == null ? SecretGenerator.SECURE_ID_GENERATOR.get() : id;
    data.realm = realm.getId();
    data.user = user.getId();
    data.loginUsername = loginUsername;
    data.ipAddress = ipAddress;
    data.authMethod = authMethod;
    data.rememberMe = rememberMe;
    data.brokerSession = brokerSessionId;
    data.brokerUser = brokerUserId;
    data.offlineClients = new TreeSet<>();
    data.started = Entity.now();
    data.lastRefresh = data.started;
    if (persistence == SessionPersistenceState.TRANSIENT) {
      transients.put(
          data.id, new UserSession(transientLogin(realm, data), realm, user, persistence));
      return transients.get(data.id);
    }
    data.id = logins.availableSid(realm, data.id);
    return new UserSession(logins.create(realm, data), realm, user, persistence);
  }

  private Login transientLogin(RealmModel realm, UserSessionData data) {
    return new Login(
        store, realm, new Document<>(null, null, Logins.ONLINE, realm, null).create(data));
  }

  @Override
  public UserSessionModel getUserSession(RealmModel realm, String id) {
    return find(realm, id, false);
  }

  @Override
  public UserSessionModel getOfflineUserSession(RealmModel realm, String userSessionId) {
    return find(realm, userSessionId, true);
  }

  @Override
  public UserSessionModel getUserSessionWithPredicate(
      RealmModel realm, String id, boolean offline, Predicate<UserSessionModel> predicate) {
    UserSession found = find(realm, id, offline);
    return found != null && predicate.test(found) ? found : null;
  }

  private UserSession find(RealmModel realm, String id, boolean offline) {
    if (id == null) {
      return null;
    }
    if (!offline && transients.containsKey(id) && store.cached(Logins.ONLINE, realm, id) == null) {
      return transients.get(id);
    }
    return model(realm, logins.find(realm, id, offline));
  }

  /** Returns the login's model, or null if the login is null or its user was removed. */
  private UserSession model(RealmModel realm, Login login) {
    UserModel user =
        login == null
            ? null
            : session.users().getUserById(realm, login.document().lastValue().user);
    return user == null
        ? null
        : new UserSession(login, realm, user, SessionPersistenceState.PERSISTENT);
  }

  private static boolean isTransient(UserSessionModel model) {
    return model.getPersistenceState() == SessionPersistenceState.TRANSIENT;
  }

  @Override
  public void removeUserSession(RealmModel realm, UserSessionModel session) {
    if (isTransient(session)) {
      transients.remove(session.getId());
    } else {
      logins.remove(realm, session.getId(), false);
    }
  }

  @Override
  public void removeOfflineUserSession(RealmModel realm, UserSessionModel userSession) {
    logins.remove(realm, userSession.getId(), true);
  }

  @Override
  public UserSessionModel createOfflineUserSession(UserSessionModel userSession) {
    UserSessionData data = UserSessionData.of(userSession, true);
    data.started = Entity.now();
    data.lastRefresh = data.started;
    return new UserSession(
        logins.create(userSession.getRealm(), data),
        userSession.getRealm(),
        userSession.getUser(),
        SessionPersistenceState.PERSISTENT);
  }

  // Operations on client sessions

  @Override
  public AuthenticatedClientSessionModel createClientSession(
      RealmModel realm, ClientModel client, UserSessionModel userSession) {
    // Always attach the client session to the online login. If an offline session is needed,
    // Keycloak copies the client session there itself.
    return attach(userSession, false, client, new UserSessionData.Client());
  }

  /** Adds a client session. The login is found by its id, because Keycloak may wrap the model. */
  private ClientSession attach(
      UserSessionModel model, boolean offline, ClientModel client, UserSessionData.Client content) {
    UserSession owner =
        isTransient(model)
            ? transients.get(model.getId())
            : find(model.getRealm(), model.getId(), offline);
    if (!isTransient(model)
        && check(model.getUser(), ClientNames.of(client)) instanceof Access.Denied denial) {
      throw StoreErrors.denied(session, denial, model.getUser().getId());
    }

    Login login =
        owner == null
            ? transientLogin(model.getRealm(), UserSessionData.of(model, offline))
            : owner.login();
    return new ClientSession(model, login, client).begin(content);
  }

  private Access check(UserModel user, String client) {
    AccessClaims claims = AccessClaims.of(user.getId(), client).withPosition(store.origin());
    return store.monotonicReader().access().check(claims).orElseThrow();
  }

  @Override
  public AuthenticatedClientSessionModel getClientSession(
      UserSessionModel userSession, ClientModel client, boolean offline) {
    UserSessionModel owner =
        userSession.isOffline() == offline
            ? userSession
            : find(userSession.getRealm(), userSession.getId(), offline);
    return owner == null ? null : owner.getAuthenticatedClientSessionByClient(client.getId());
  }

  @Override
  public AuthenticatedClientSessionModel createOfflineClientSession(
      AuthenticatedClientSessionModel clientSession, UserSessionModel offlineUserSession) {
    // RefreshTokens has normally done this wait already. Wait here, too, in case another refresh
    // token provider issues the tokens.
    awaitSafeOfflineRestart(clientSession);
    Login online = logins.find(clientSession.getRealm(), offlineUserSession.getId(), false);
    if (online != null) {
      online.addOfflineClient(clientSession.getClient().getId());
    }
    return attach(
        offlineUserSession,
        true,
        clientSession.getClient(),
        UserSessionData.Client.of(clientSession));
  }

  /**
   * Waits until an online client session can be copied to an offline session without making the
   * tokens of an ended offline session valid again. Returns whether this call has waited.
   */
  boolean awaitSafeOfflineRestart(AuthenticatedClientSessionModel clientSession) {
    RealmModel realm = clientSession.getRealm();
    UserSessionModel parent = clientSession.getUserSession();
    Login online = parent.isOffline() ? null : logins.find(realm, parent.getId(), false);
    return online != null
        && online.awaitSafeOfflineRestart(
            clientSession.getClient().getId(), () -> logins.find(realm, parent.getId(), true));
  }

  // Listings and bulk removals

  private Stream<UserSessionModel> models(RealmModel realm, Stream<Login> found) {
    return found.map(login -> (UserSessionModel) model(realm, login)).filter(Objects::nonNull);
  }

  private Stream<UserSessionModel> findAll(RealmModel realm, String index, boolean offline) {
    return models(realm, logins.findAll(realm, index, offline));
  }

  private Stream<UserSessionModel> ofUser(RealmModel realm, UserModel user, boolean offline) {
    // An administrator's "Sign out" sets the user's not-before time to now, and then ends the
    // sessions that this method returns. A suspended user's sessions are not returned and would
    // survive, so detect that case and remove them here.
    if (Math.abs(Entity.now() - session.users().getNotBeforeOfUser(realm, user)) <= 1
        && check(user, "") instanceof Access.Denied denial
        && denial.cause() == RevocationCause.SUSPENSION) {
      removeAll(realm, user, LoginMirrors.SUSPENDED_LOGOUT);
    }
    migration.move(session, rows -> rows.loadUserSessionsStream(realm, user, offline, 0, null));
    return findAll(realm, UserSessionData.ofUser(realm.getId(), user.getId()), offline);
  }

  @Override
  public Stream<UserSessionModel> getUserSessionsStream(RealmModel realm, UserModel user) {
    return ofUser(realm, user, false);
  }

  @Override
  public Stream<UserSessionModel> getOfflineUserSessionsStream(RealmModel realm, UserModel user) {
    return ofUser(realm, user, true);
  }

  @Override
  public Stream<UserSessionModel> getUserSessionByBrokerUserIdStream(
      RealmModel realm, String brokerUserId) {
    return ofBrokerUser(realm, brokerUserId, false);
  }

  @Override
  public Stream<UserSessionModel> getOfflineUserSessionByBrokerUserIdStream(
      RealmModel realm, String brokerUserId) {
    return ofBrokerUser(realm, brokerUserId, true);
  }

  /**
   * Finds the sessions of a user who logged in through an external identity provider. {@code id} is
   * the provider's alias, a dot, and the user's id at that provider. Both parts may contain dots,
   * so every dot is tried as the separator.
   */
  private Stream<UserSessionModel> ofBrokerUser(RealmModel realm, String id, boolean offline) {
    for (int dot = id.indexOf('.'); dot >= 0; dot = id.indexOf('.', dot + 1)) {
      var link = new FederatedIdentityModel(id.substring(0, dot), id.substring(dot + 1), null);
      UserModel user = session.users().getUserByFederatedIdentity(realm, link);
      if (user != null) {
        migration.move(session, rows -> rows.loadUserSessionsStream(realm, user, offline, 0, null));
      }
    }
    return findAll(realm, UserSessionData.ofBrokerUser(realm.getId(), id), offline);
  }

  @Override
  public UserSessionModel getUserSessionByBrokerSessionId(
      RealmModel realm, String brokerSessionId) {
    migration.move(
        session,
        rows ->
            Stream.ofNullable(
                rows.loadUserSessionsStreamByBrokerSessionId(realm, brokerSessionId, false)));
    return findAll(realm, UserSessionData.ofBrokerSession(realm.getId(), brokerSessionId), false)
        .findFirst()
        .orElse(null);
  }

  @Override
  public Stream<UserSessionModel> readOnlyStreamUserSessions(RealmModel realm) {
    return streamRealmSessions(realm, false);
  }

  @Override
  public Stream<UserSessionModel> readOnlyStreamOfflineUserSessions(RealmModel realm) {
    return streamRealmSessions(realm, true);
  }

  private Stream<UserSessionModel> streamRealmSessions(RealmModel realm, boolean offline) {
    String index = Entity.ofRealm(realm.getId());
    return models(realm, logins.readOnly(realm, store.stream(Logins.kind(offline), realm, index)));
  }

  @Override
  public Stream<UserSessionModel> readOnlyStreamUserSessions(
      RealmModel realm, ClientModel client, int skip, int maxResults) {
    return ofClient(realm, client, false, skip, maxResults);
  }

  @Override
  public Stream<UserSessionModel> readOnlyStreamOfflineUserSessions(
      RealmModel realm, ClientModel client, int skip, int maxResults) {
    return ofClient(realm, client, true, skip, maxResults);
  }

  private Stream<UserSessionModel> ofClient(
      RealmModel realm, ClientModel client, boolean offline, int skip, int maxResults) {
    Stream<Document<UserSessionData>> documents =
        families(realm, client, offline)
            .map(family -> family.attributes().get(LoginMirrors.SID))
            .distinct()
            .flatMap(id -> store.peek(Logins.kind(offline), realm, id).stream());
    return models(realm, logins.readOnly(realm, documents))
        .filter(found -> found.getAuthenticatedClientSessionByClient(client.getId()) != null)
        .skip(Math.max(0, skip))
        .limit(maxResults < 0 ? Long.MAX_VALUE : maxResults);
  }

  private Stream<Family> families(RealmModel realm, ClientModel client, boolean offline) {
    Map<String, String> attributes =
        Map.of(LoginMirrors.REALM, realm.getId(), LoginMirrors.OFFLINE, "" + offline);
    return store
        .monotonicReader()
        .families()
        .list(new FamilyFilter().client(ClientNames.of(client)).attributes(attributes));
  }

  @Override
  public long getActiveUserSessions(RealmModel realm, ClientModel client) {
    return families(realm, client, false).count();
  }

  @Override
  public long getOfflineSessionsCount(RealmModel realm, ClientModel client) {
    return families(realm, client, true).count();
  }

  @Override
  public Map<String, Long> getActiveClientSessionStats(RealmModel realm, boolean offline) {
    Map<String, Long> sessions = new HashMap<>();
    realm
        .getClientsStream()
        .forEach(client -> sessions.put(client.getId(), families(realm, client, offline).count()));
    sessions.values().removeIf(count -> count == 0);
    return sessions;
  }

  @Override
  public void removeUserSessions(RealmModel realm, UserModel user) {
    getUserSessionsStream(realm, user).forEach(found -> removeUserSession(realm, found));
  }

  @Override
  public void removeUserSessions(RealmModel realm) {
    Migration.database(session).removeUserSessions(realm);
    logins.removeAll(
        Entity.ofRealm(realm.getId()), inRealm(realm), "the realm's sessions were ended");
  }

  @Override
  public void onRealmRemoved(RealmModel realm) {
    removeUserSessions(realm);
  }

  @Override
  public void onClientRemoved(RealmModel realm, ClientModel client) {
    Migration.database(session).onClientRemoved(realm, client);
    // Skip the revocation if the removed client has no families, because the revocation would start
    // a needless background sweep in the cluster.
    if (Stream.of(false, true)
        .anyMatch(offline -> families(realm, client, offline).findAny().isPresent())) {
      logins.revoke(inRealm(realm).client(ClientNames.of(client)), "the client was removed");
    }
  }

  private static RevokeWhere inRealm(RealmModel realm) {
    return new RevokeWhere().attributes(Map.of(LoginMirrors.REALM, realm.getId()));
  }

  @Override
  public int getStartupTime(RealmModel realm) {
    return session.getProvider(ClusterProvider.class).getClusterStartupTime();
  }

  @Override
  public KeycloakSession getKeycloakSession() {
    return session;
  }

  @Override
  public void close() {}
}
