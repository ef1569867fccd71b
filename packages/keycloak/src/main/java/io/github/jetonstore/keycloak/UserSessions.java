package io.github.jetonstore.keycloak;

import java.time.Instant;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.keycloak.cluster.ClusterProvider;
import org.keycloak.common.util.SecretGenerator;
import org.keycloak.models.AuthenticatedClientSessionModel;
import org.keycloak.models.ClientModel;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserModel;
import org.keycloak.models.UserSessionModel;
import org.keycloak.models.UserSessionModel.SessionPersistenceState;
import org.keycloak.models.UserSessionProvider;
import org.keycloak.models.UserSessionProviderFactory;
import org.keycloak.models.session.UserSessionPersisterProvider;

/**
 * Users' logins, online and offline, each in one record with its clients.
 *
 * <p>Sessions from before the installation are in Keycloak's database. Each of them moves when it
 * is used for the first time.
 */
@SuppressWarnings("removal") // Keycloak still demands one of them
public final class UserSessions implements UserSessionProvider {
  private static final Kind<UserSessionData> ONLINE =
      new Kind<>("keycloak:session", UserSessionData.class);
  private static final Kind<UserSessionData> OFFLINE =
      new Kind<>("keycloak:offline", UserSessionData.class);

  private final KeycloakSession session;
  private final JetonStore store;

  private UserSessions(KeycloakSession session) {
    this.session = session;
    this.store = JetonProviderFactory.store(session);
  }

  /** Makes the provider, and removes the sessions of removed users. */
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

  private static Kind<UserSessionData> kind(boolean offline) {
    return offline ? OFFLINE : ONLINE;
  }

  /** Sessions that Keycloak stored itself before the installation. */
  private UserSessionPersisterProvider former() {
    return session.getProvider(UserSessionPersisterProvider.class);
  }

  private void onUserRemoved(UserModel.UserRemovedEvent event) {
    String index = UserSessionData.ofUser(event.getRealm().getId(), event.getUser().getId());
    store.removeAll(ONLINE, index);
    store.removeAll(OFFLINE, index);
    former().onUserRemoved(event.getRealm(), event.getUser());
  }

  // One session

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
    data.started = Entity.now();
    data.lastRefresh = data.started;
    Document.Origin origin =
        persistence == SessionPersistenceState.TRANSIENT
            ? Document.Origin.TRANSIENT
            : Document.Origin.CREATED;
    return new UserSession(store.create(ONLINE, data.id, data, origin), realm, user, persistence);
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
    Document<UserSessionData> document = store.find(kind(offline), id);
    return model(realm, document == null ? moved(realm, id, offline) : document);
  }

  /** Moves a session from Keycloak's database, if it is there. */
  private Document<UserSessionData> moved(RealmModel realm, String id, boolean offline) {
    UserSessionModel former =
        store.importsSessions() ? former().loadUserSession(realm, id, offline) : null;
    if (former == null || former.getUser() == null || isRevoked(former)) {
      return null;
    }
    UserSessionData data = UserSessionData.of(former, offline);
    former
        .getAuthenticatedClientSessions()
        .forEach(
            (client, its) ->
                data.clients.put(client, UserSessionData.Client.of(its, its.getTimestamp())));
    former().removeUserSession(id, offline);
    return store.copy(kind(offline), id, data);
  }

  /** Whether a revocation has ended a session that is still in Keycloak's database. */
  private boolean isRevoked(UserSessionModel former) {
    return store.isRevoked(former.getUser().getId(), Instant.ofEpochSecond(former.getStarted()));
  }

  /** Null: it has expired, or belongs to another realm or a removed user. */
  private UserSession model(RealmModel realm, Document<UserSessionData> document) {
    UserSessionData data = document == null ? null : document.value();
    if (data == null || !data.realm.equals(realm.getId()) || data.end(realm) <= Entity.now()) {
      return null;
    }
    UserModel user = session.users().getUserById(realm, data.user);
    return user == null
        ? null
        : new UserSession(document, realm, user, SessionPersistenceState.PERSISTENT);
  }

  @Override
  public void removeUserSession(RealmModel realm, UserSessionModel session) {
    remove(session, false);
  }

  @Override
  public void removeOfflineUserSession(RealmModel realm, UserSessionModel userSession) {
    remove(userSession, true);
  }

  private void remove(UserSessionModel session, boolean offline) {
    if (store.importsSessions()) {
      // It may still be there: if its move was rolled back, or in a replica that was behind.
      former().removeUserSession(session.getId(), offline);
    }
    Document<UserSessionData> document = store.find(kind(offline), session.getId());
    if (document != null) {
      document.remove();
    }
  }

  @Override
  public UserSessionModel createOfflineUserSession(UserSessionModel userSession) {
    UserSessionData data = UserSessionData.of(userSession, true);
    data.started = Entity.now();
    data.lastRefresh = data.started;
    return new UserSession(
        store.copy(OFFLINE, data.id, data),
        userSession.getRealm(),
        userSession.getUser(),
        SessionPersistenceState.PERSISTENT);
  }

  // Its clients

  @Override
  public AuthenticatedClientSessionModel createClientSession(
      RealmModel realm, ClientModel client, UserSessionModel userSession) {
    return new ClientSession(userSession, online(userSession), client).restart();
  }

  /**
   * Where the client's part of a session is created. Keycloak copies it to the offline session
   * itself, with {@link #createOfflineClientSession}.
   */
  private Document<UserSessionData> online(UserSessionModel userSession) {
    if (!userSession.isOffline()) {
      return ((UserSession) userSession).document();
    }
    Document<UserSessionData> online = store.find(ONLINE, userSession.getId());
    return online == null
        ? store.create(
            ONLINE,
            userSession.getId(),
            UserSessionData.of(userSession, false),
            Document.Origin.TRANSIENT)
        : online;
  }

  @Override
  public AuthenticatedClientSessionModel getClientSession(
      UserSessionModel userSession, ClientModel client, boolean offline) {
    UserSessionModel place =
        userSession.isOffline() == offline
            ? userSession
            : find(userSession.getRealm(), userSession.getId(), offline);
    return place == null ? null : place.getAuthenticatedClientSessionByClient(client.getId());
  }

  @Override
  public AuthenticatedClientSessionModel createOfflineClientSession(
      AuthenticatedClientSessionModel clientSession, UserSessionModel offlineUserSession) {
    Document<UserSessionData> document = ((UserSession) offlineUserSession).document();
    int now = Entity.now();
    UserSessionData.Client data = UserSessionData.Client.of(clientSession, now);
    data.notes.put(AuthenticatedClientSessionModel.STARTED_AT_NOTE, String.valueOf(now));
    data.notes.put(
        AuthenticatedClientSessionModel.USER_SESSION_STARTED_AT_NOTE,
        String.valueOf(offlineUserSession.getStarted()));
    String id = clientSession.getClient().getId();
    byte[] copy = Json.write(data);
    document.change(
        session -> session.clients.put(id, Json.read(copy, UserSessionData.Client.class)));
    return new ClientSession(offlineUserSession, document, clientSession.getClient());
  }

  // Many sessions

  private Stream<UserSessionModel> findAll(RealmModel realm, String index, boolean offline) {
    return store.findAll(kind(offline), index).stream()
        .map(document -> (UserSessionModel) model(realm, document))
        .filter(Objects::nonNull);
  }

  private Stream<UserSessionModel> ofUser(RealmModel realm, UserModel user, boolean offline) {
    if (store.importsSessions()) {
      List<String> former =
          former()
              .loadUserSessionsStream(realm, user, offline, 0, null)
              .map(UserSessionModel::getId)
              .toList();
      former.forEach(id -> find(realm, id, offline));
    }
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
    return findAll(realm, UserSessionData.ofBrokerUser(realm.getId(), brokerUserId), false);
  }

  @Override
  public Stream<UserSessionModel> getOfflineUserSessionByBrokerUserIdStream(
      RealmModel realm, String brokerUserId) {
    return findAll(realm, UserSessionData.ofBrokerUser(realm.getId(), brokerUserId), true);
  }

  @Override
  public UserSessionModel getUserSessionByBrokerSessionId(
      RealmModel realm, String brokerSessionId) {
    UserSessionModel former =
        store.importsSessions()
            ? former().loadUserSessionsStreamByBrokerSessionId(realm, brokerSessionId, false)
            : null;
    if (former != null) {
      return find(realm, former.getId(), false);
    }
    return findAll(realm, UserSessionData.ofBrokerSession(realm.getId(), brokerSessionId), false)
        .findFirst()
        .orElse(null);
  }

  @Override
  public Stream<UserSessionModel> readOnlyStreamUserSessions(RealmModel realm) {
    return all(realm, false);
  }

  @Override
  public Stream<UserSessionModel> readOnlyStreamOfflineUserSessions(RealmModel realm) {
    return all(realm, true);
  }

  private Stream<UserSessionModel> all(RealmModel realm, boolean offline) {
    Stream<UserSessionModel> here =
        store.stream(kind(offline), Entity.ofRealm(realm.getId()))
            .map(document -> (UserSessionModel) model(realm, document))
            .filter(Objects::nonNull);
    return store.importsSessions()
        ? Stream.concat(here, former().readOnlyUserSessionStream(realm, offline))
        : here;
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
    return all(realm, offline)
        .filter(found -> found.getAuthenticatedClientSessionByClient(client.getId()) != null)
        .skip(Math.max(0, skip))
        .limit(maxResults < 0 ? Long.MAX_VALUE : maxResults);
  }

  @Override
  public long getActiveUserSessions(RealmModel realm, ClientModel client) {
    return ofClient(realm, client, false, -1, -1).count();
  }

  @Override
  public long getOfflineSessionsCount(RealmModel realm, ClientModel client) {
    return ofClient(realm, client, true, -1, -1).count();
  }

  @Override
  public Map<String, Long> getActiveClientSessionStats(RealmModel realm, boolean offline) {
    Map<String, Long> sessions = new HashMap<>();
    all(realm, offline)
        .flatMap(found -> found.getAuthenticatedClientSessions().keySet().stream())
        .forEach(client -> sessions.merge(client, 1L, Long::sum));
    return sessions;
  }

  @Override
  public void removeUserSessions(RealmModel realm, UserModel user) {
    getUserSessionsStream(realm, user).forEach(found -> removeUserSession(realm, found));
  }

  @Override
  public void removeUserSessions(RealmModel realm) {
    store.removeAll(ONLINE, Entity.ofRealm(realm.getId()));
    former().removeUserSessions(realm, false);
  }

  @Override
  public void onRealmRemoved(RealmModel realm) {
    store.removeAll(ONLINE, Entity.ofRealm(realm.getId()));
    store.removeAll(OFFLINE, Entity.ofRealm(realm.getId()));
    former().onRealmRemoved(realm);
  }

  /** Here, a client's part of a session isn't shown any more once the client is gone. */
  @Override
  public void onClientRemoved(RealmModel realm, ClientModel client) {
    former().onClientRemoved(realm, client);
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
