package io.github.jetonstore.keycloak;

import static io.github.jetonstore.keycloak.ServerCases.assertEqual;
import static io.github.jetonstore.keycloak.ServerCases.request;
import static io.github.jetonstore.keycloak.ServerCases.runConcurrently;
import static io.github.jetonstore.keycloak.ServerCases.shop;

import io.github.jetonstore.Family;
import io.github.jetonstore.FamilyFilter;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.RefusedException;
import io.github.jetonstore.RevokeWhere;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.function.BiConsumer;
import java.util.function.Function;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.keycloak.common.util.Time;
import org.keycloak.models.AuthenticatedClientSessionModel;
import org.keycloak.models.ClientModel;
import org.keycloak.models.FederatedIdentityModel;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.RealmModel;
import org.keycloak.models.SingleUseObjectProvider;
import org.keycloak.models.UserLoginFailureModel;
import org.keycloak.models.UserModel;
import org.keycloak.models.UserSessionModel;
import org.keycloak.models.UserSessionModel.SessionPersistenceState;
import org.keycloak.models.session.UserSessionPersisterProvider;
import org.keycloak.sessions.AuthenticationSessionModel;
import org.keycloak.sessions.CommonClientSessionModel.ExecutionStatus;
import org.keycloak.sessions.RootAuthenticationSessionModel;

/** Tests the contracts of Keycloak's session providers. */
final class ProviderCases {
  private static final int KEYS = 100;

  private static ClientModel client(KeycloakSession session, String name) {
    return shop(session).getClientByClientId(name);
  }

  private static UserModel user(KeycloakSession session, String name) {
    UserModel known = session.users().getUserByUsername(shop(session), name);
    return known == null ? session.users().addUser(shop(session), name) : known;
  }

  /** Logs a user in to the given OAuth clients, and returns the session's id. */
  private static String login(KeycloakSession session, String name, String... clients) {
    UserModel user = user(session, name);
    RealmModel realm = shop(session);
    UserSessionModel login =
        session
            .sessions()
            .createUserSession(
                null,
                realm,
                user,
                name,
                "127.0.0.1",
                "form",
                false,
                "idp." + name,
                "idp.user." + name,
                SessionPersistenceState.PERSISTENT);

    for (String client : clients) {
      session.sessions().createClientSession(realm, client(session, client), login);
    }
    return login.getId();
  }

  private static UserSessionModel find(KeycloakSession session, String id) {
    return session.sessions().getUserSession(shop(session), id);
  }

  void singleUseObjectIsRemovedByExactlyOneCaller(KeycloakSessionFactory factory) throws Exception {
    String prefix = UUID.randomUUID() + "/";
    request(
        factory,
        session -> {
          for (int key = 0; key < KEYS; key++) {
            session.singleUseObjects().put(prefix + key, 1_000, Map.of("key", "" + key));
          }
          return null;
        });

    List<List<Integer>> removedKeys =
        runConcurrently(
            () ->
                request(
                    factory,
                    session ->
                        IntStream.range(0, KEYS)
                            .filter(
                                key -> {
                                  Map<String, String> notes =
                                      session.singleUseObjects().remove(prefix + key);
                                  return notes != null && notes.equals(Map.of("key", "" + key));
                                })
                            .boxed()
                            .toList()));
    assertEqual(
        IntStream.range(0, KEYS).boxed().toList(),
        removedKeys.stream().flatMap(List::stream).sorted().toList());
  }

  void aRemovedKeyIsFreeAgain(KeycloakSessionFactory factory) {
    String key = UUID.randomUUID().toString();
    for (int time = 0; time < 2; time++) {
      request(
          factory,
          session -> {
            SingleUseObjectProvider objects = session.singleUseObjects();
            assertEqual(true, objects.putIfAbsent(key, 60));
            assertEqual(false, objects.putIfAbsent(key, 60));
            assertEqual(Map.of(), objects.get(key));
            assertEqual(true, objects.replace(key, Map.of("a", "b")));
            assertEqual(Map.of("a", "b"), objects.remove(key));
            assertEqual(false, objects.contains(key));
            assertEqual(false, objects.replace(key, Map.of()));
            return null;
          });
    }

    request(
        factory,
        session -> {
          assertEqual(true, session.revokedTokens().put(key, 60));
          assertEqual(false, session.revokedTokens().put(key, 60));
          assertEqual(true, session.revokedTokens().contains(key));
          assertEqual(false, session.revokedTokens().contains("another"));
          return null;
        });
  }

  void concurrentLoginFailuresAreAllCounted(KeycloakSessionFactory factory) throws Exception {
    String user = UUID.randomUUID().toString();
    int failuresPerThread = 5;
    runConcurrently(
        () -> {
          for (int failure = 0; failure < failuresPerThread; failure++) {
            request(
                factory,
                session -> {
                  session
                      .loginFailures()
                      .addUserLoginFailure(shop(session), user)
                      .incrementFailures();
                  return null;
                });
          }
          return null;
        });

    request(
        factory,
        session -> {
          UserLoginFailureModel failures =
              session.loginFailures().getUserLoginFailure(shop(session), user);
          assertEqual(ServerCases.THREADS * failuresPerThread, failures.getNumFailures());
          failures.incrementSecondaryAuthFailures();
          failures.clearFailures();
          assertEqual(0, failures.getNumFailures());
          assertEqual(1, failures.getNumSecondaryAuthFailures());
          session.loginFailures().removeUserLoginFailure(shop(session), user);
          assertEqual(null, session.loginFailures().getUserLoginFailure(shop(session), user));
          return null;
        });

    request(
        factory,
        session -> {
          assertEqual(null, session.loginFailures().getUserLoginFailure(shop(session), user));
          return null;
        });
  }

  void tabsOfABrowserLogInTogether(KeycloakSessionFactory factory) throws Exception {
    String id =
        request(
            factory,
            session ->
                session
                    .authenticationSessions()
                    .createRootAuthenticationSession(shop(session))
                    .getId());
    List<String> tabs =
        runConcurrently(
            () ->
                request(
                    factory,
                    session -> {
                      AuthenticationSessionModel tab =
                          root(session, id).createAuthenticationSession(client(session, "web"));
                      tab.setAuthNote("tab", tab.getTabId());
                      tab.setExecutionStatus("password", ExecutionStatus.SUCCESS);
                      tab.setAuthenticatedUser(user(session, "alice"));
                      tab.setClientScopes(Set.of("openid"));
                      return tab.getTabId();
                    }));
    request(
        factory,
        session -> {
          assertEqual(Set.copyOf(tabs), root(session, id).getAuthenticationSessions().keySet());
          for (String tab : tabs) {
            AuthenticationSessionModel found =
                root(session, id).getAuthenticationSession(client(session, "web"), tab);
            assertEqual(tab, found.getAuthNote("tab"));
            assertEqual(Map.of("password", ExecutionStatus.SUCCESS), found.getExecutionStatus());
            assertEqual("alice", found.getAuthenticatedUser().getUsername());
            assertEqual(Set.of("openid"), found.getClientScopes());
            assertEqual(
                null, root(session, id).getAuthenticationSession(client(session, "wiki"), tab));
          }
          assertEqual(
              List.of(id),
              ((AuthenticationSessions) session.authenticationSessions())
                  .getRootAuthenticationSessionsByAuthenticatedUser(
                      shop(session), user(session, "alice"))
                  .map(RootAuthenticationSessionModel::getId)
                  .filter(id::equals)
                  .toList());
          root(session, id).restartSession(shop(session));
          return null;
        });

    request(
        factory,
        session -> {
          assertEqual(Map.of(), root(session, id).getAuthenticationSessions());
          String last =
              root(session, id).createAuthenticationSession(client(session, "web")).getTabId();
          root(session, id).removeAuthenticationSessionByTabId(last);
          assertEqual(null, root(session, id));
          return null;
        });

    request(
        factory,
        session -> {
          assertEqual(null, root(session, id));
          return null;
        });
  }

  private static RootAuthenticationSessionModel root(KeycloakSession session, String id) {
    return session.authenticationSessions().getRootAuthenticationSession(shop(session), id);
  }

  void sessionsExpireByRealmTimeouts(KeycloakSessionFactory factory) {
    String login = request(factory, session -> login(session, "alice", "web"));
    String root =
        request(
            factory,
            session ->
                session
                    .authenticationSessions()
                    .createRootAuthenticationSession(shop(session))
                    .getId());
    int idle = request(factory, session -> shop(session).getSsoSessionIdleTimeout());

    try {
      Time.setOffset(idle - 60);
      assertEqual(true, request(factory, session -> find(session, login) != null));
      Time.setOffset(idle + 60);
      assertEqual(true, request(factory, session -> find(session, login) == null));
      assertEqual(true, request(factory, session -> root(session, root) == null));
    } finally {
      Time.setOffset(0);
    }
  }

  void raisedTimeoutsExtendOnlyActiveSessions(KeycloakSessionFactory factory) {
    String expired = request(factory, session -> login(session, "alice", "web"));
    String withExpiredClient = request(factory, session -> login(session, "alice", "web"));
    int idleS = request(factory, session -> shop(session).getSsoSessionIdleTimeout());
    SealedRecords records =
        request(factory, session -> JetonProviderFactory.store(session).records());
    Function<String, Integer> countClients =
        id ->
            request(factory, session -> find(session, id).getAuthenticatedClientSessions().size());

    try {
      Time.setOffset(idleS / 2);
      String active = request(factory, session -> login(session, "alice", "web"));
      request(
          factory,
          session -> {
            find(session, withExpiredClient).setLastSessionRefresh(Entity.now());
            return null;
          });

      Time.setOffset(idleS + 1);
      setIdleTimeout(factory, 3 * idleS);
      assertEqual(null, request(factory, session -> find(session, expired)));
      assertEqual(0, countClients.apply(withExpiredClient));

      new TimeoutSweep(factory, records).run();
      Time.setOffset(2 * idleS);
      assertEqual(1, countClients.apply(active));
    } finally {
      Time.setOffset(0);
      setIdleTimeout(factory, idleS);
    }
  }

  private static void setIdleTimeout(KeycloakSessionFactory factory, int idleS) {
    request(
        factory,
        session -> {
          shop(session).setSsoSessionIdleTimeout(idleS);
          return null;
        });
  }

  void sessionsAreFoundAndChanged(KeycloakSessionFactory factory) throws Exception {
    String name = "user-" + UUID.randomUUID();
    String one = request(factory, session -> login(session, name, "web", "wiki"));
    String other = request(factory, session -> login(session, name, "web"));
    runConcurrently(
        () ->
            request(
                factory,
                session -> {
                  find(session, one).setNote(UUID.randomUUID().toString(), "a note");
                  return null;
                }));
    request(
        factory,
        session -> {
          RealmModel realm = shop(session);
          UserModel user = user(session, name);
          UserSessionModel found = find(session, one);
          assertEqual(ServerCases.THREADS, found.getNotes().size());
          assertEqual(name, found.getUser().getUsername());
          Set<String> clients =
              Set.of(client(session, "web").getId(), client(session, "wiki").getId());
          assertEqual(clients, found.getAuthenticatedClientSessions().keySet());
          assertEqual(
              Set.of(one, other),
              Set.copyOf(
                  session
                      .sessions()
                      .getUserSessionsStream(realm, user)
                      .map(UserSessionModel::getId)
                      .toList()));
          assertEqual(
              2L,
              session
                  .sessions()
                  .getUserSessionByBrokerUserIdStream(realm, "idp.user." + name)
                  .count());
          assertEqual(
              true,
              session.sessions().getUserSessionByBrokerSessionId(realm, "idp." + name) != null);
          assertEqual(
              List.of(one),
              session
                  .sessions()
                  .readOnlyStreamUserSessions(realm, client(session, "wiki"), -1, -1)
                  .filter(model -> model.getUser().equals(user))
                  .map(UserSessionModel::getId)
                  .toList());
          AuthenticatedClientSessionModel wiki =
              found.getAuthenticatedClientSessionByClient(client(session, "wiki").getId());
          wiki.setNote("a", "b");
          wiki.detachFromUserSession();
          found
              .getAuthenticatedClientSessionByClient(client(session, "web").getId())
              .setAction("go");
          return null;
        });

    request(
        factory,
        session -> {
          UserSessionModel found = find(session, one);
          String web = client(session, "web").getId();
          assertEqual(Set.of(web), found.getAuthenticatedClientSessions().keySet());
          AuthenticatedClientSessionModel model = found.getAuthenticatedClientSessionByClient(web);
          assertEqual("go", model.getAction());
          found.restartSession(
              shop(session), user(session, "bob"), "bob", "127.0.0.2", "form", true, null, null);
          model.restartClientSession();
          return null;
        });

    request(
        factory,
        session -> {
          UserSessionModel found = find(session, one);
          assertEqual("bob", found.getUser().getUsername());
          assertEqual(Map.of(), found.getNotes());
          assertEqual(1, found.getAuthenticatedClientSessions().size());
          session.sessions().removeUserSession(shop(session), found);
          assertEqual(null, find(session, one));
          session.sessions().removeUserSessions(shop(session), user(session, name));
          return null;
        });
    assertEqual(true, request(factory, session -> find(session, one) == null));
    assertEqual(true, request(factory, session -> find(session, other) == null));
  }

  void transientSessionsAreNeverStored(KeycloakSessionFactory factory) {
    String id =
        request(
            factory,
            session -> {
              UserSessionModel login =
                  session
                      .sessions()
                      .createUserSession(
                          null,
                          shop(session),
                          user(session, "alice"),
                          "alice",
                          "127.0.0.1",
                          "client_auth",
                          false,
                          null,
                          null,
                          SessionPersistenceState.TRANSIENT);
              session.sessions().createClientSession(shop(session), client(session, "web"), login);
              assertEqual(1, find(session, login.getId()).getAuthenticatedClientSessions().size());
              return login.getId();
            });
    assertEqual(true, request(factory, session -> find(session, id) == null));
  }

  void offlineSessionOutlivesOnlineSession(KeycloakSessionFactory factory) {
    String name = "user-" + UUID.randomUUID();
    String id = request(factory, session -> login(session, name, "web"));
    request(
        factory,
        session -> {
          UserSessionModel online = find(session, id);
          UserSessionModel offline = session.sessions().createOfflineUserSession(online);
          session
              .sessions()
              .createOfflineClientSession(
                  online.getAuthenticatedClientSessionByClient(client(session, "web").getId()),
                  offline);
          session.sessions().removeUserSession(shop(session), online);
          return null;
        });

    request(
        factory,
        session -> {
          RealmModel realm = shop(session);
          assertEqual(null, find(session, id));
          UserSessionModel offline = session.sessions().getOfflineUserSession(realm, id);
          assertEqual(true, offline.isOffline());
          assertEqual(1, offline.getAuthenticatedClientSessions().size());
          assertEqual(
              1L,
              session.sessions().getOfflineUserSessionsStream(realm, user(session, name)).count());
          session.users().removeUser(realm, user(session, name));
          return null;
        });

    assertEqual(
        true,
        request(
            factory,
            session -> session.sessions().getOfflineUserSession(shop(session), id) == null));
  }

  void updateDoesNotUndoRevocation(KeycloakSessionFactory factory) {
    String id = request(factory, session -> login(session, "user-" + UUID.randomUUID()));
    assertStaysRevoked(factory, id, (session, read) -> read.setNote("a", "b"));
  }

  void offlineSessionDoesNotUndoRevocation(KeycloakSessionFactory factory) {
    String id = request(factory, session -> login(session, "user-" + UUID.randomUUID()));
    assertStaysRevoked(
        factory, id, (session, read) -> session.sessions().createOfflineUserSession(read));
  }

  void migrationDoesNotUndoRevocation(KeycloakSessionFactory factory) {
    String id =
        request(
            factory,
            session -> {
              UserSessionModel login = find(session, login(session, "user-" + UUID.randomUUID()));
              session.sessions().removeUserSession(shop(session), login);
              session
                  .getProvider(UserSessionPersisterProvider.class)
                  .createUserSession(login, false);
              return login.getId();
            });
    assertStaysRevoked(factory, id, (session, read) -> {});
  }

  void brokerLogoutFindsUnmigratedSession(KeycloakSessionFactory factory) {
    String name = "user-" + UUID.randomUUID();
    String id =
        request(
            factory,
            session -> {
              UserSessionModel login = find(session, login(session, name));
              var link = new FederatedIdentityModel("idp.user", name, name);
              session.users().addFederatedIdentity(shop(session), login.getUser(), link);
              session.sessions().removeUserSession(shop(session), login);
              Migration.database(session).createUserSession(login, false);
              return login.getId();
            });
    List<String> found =
        request(
            factory,
            session ->
                session
                    .sessions()
                    .getUserSessionByBrokerUserIdStream(shop(session), "idp.user." + name)
                    .map(UserSessionModel::getId)
                    .toList());
    assertEqual(List.of(id), found);
  }

  /**
   * Asserts that a request in progress can't undo a revocation. The request reads the session, the
   * user is revoked, and the request then runs {@code finishRequest} and commits.
   */
  private static void assertStaysRevoked(
      KeycloakSessionFactory factory,
      String id,
      BiConsumer<KeycloakSession, UserSessionModel> finishRequest) {
    try {
      request(
          factory,
          session -> {
            UserSessionModel read = find(session, id);
            RevokeWhere user = new RevokeWhere().subject(read.getUser().getId());
            JetonProviderFactory.store(session)
                .records()
                .tenant()
                .revocations()
                .revoke(user)
                .orElseThrow();
            finishRequest.accept(session, read);
            return null;
          });
    } catch (RefusedException e) {
      assertEqual(Refusal.Code.REVOKED, e.refusal().code());
    }

    request(
        factory,
        session -> {
          assertEqual(null, find(session, id));
          assertEqual(null, session.sessions().getOfflineUserSession(shop(session), id));
          return null;
        });
  }

  /** Returns the active families of a user. */
  private static List<Family> families(KeycloakSessionFactory factory, String name) {
    return request(
        factory,
        session ->
            JetonProviderFactory.store(session)
                .records()
                .tenant()
                .families()
                .list(new FamilyFilter().subject(user(session, name).getId()))
                .toList());
  }

  @SuppressWarnings("removal") // Keycloak still sets the timestamp
  void offlineSessionOutlivesMaximumFamilyLifetime(KeycloakSessionFactory factory) {
    String name = "user-" + UUID.randomUUID();
    String id =
        request(
            factory,
            session -> {
              UserSessionModel online = find(session, login(session, name, "web"));
              UserSessionModel offline = session.sessions().createOfflineUserSession(online);
              online
                  .getAuthenticatedClientSessions()
                  .values()
                  .forEach(model -> session.sessions().createOfflineClientSession(model, offline));
              session.sessions().removeUserSession(shop(session), online);
              return online.getId();
            });
    Function<KeycloakSession, UserSessionModel> offline =
        session -> session.sessions().getOfflineUserSession(shop(session), id);
    Set<String> familyIds = new HashSet<>();

    try {
      for (int day = 28; day < 550; day += 28) {
        Time.setOffset(day * 86_400);
        request(
            factory,
            offline.andThen(
                login -> {
                  login.setLastSessionRefresh(Entity.now());
                  login
                      .getAuthenticatedClientSessions()
                      .values()
                      .forEach(model -> model.setTimestamp(Entity.now()));
                  return null;
                }));
        assertEqual(1, families(factory, name).size());

        familyIds.add(families(factory, name).get(0).id());
      }
      // The login has outlasted the 400 days that a family can last, so its family must have been
      // replaced exactly once.
      assertEqual(2, familyIds.size());

      Family last = families(factory, name).get(0);
      assertEqual(true, last.generation() > 0);
      request(
          factory,
          session ->
              JetonProviderFactory.store(session).records().tenant().families().revoke(last.id()));
      assertEqual(null, request(factory, offline));
    } finally {
      Time.setOffset(0);
    }
  }

  void loginSupportsMoreClientsThanFitInOneTransaction(KeycloakSessionFactory factory) {
    String name = "user-" + UUID.randomUUID();
    String[] clients = IntStream.range(0, 40).mapToObj(at -> name + at).toArray(String[]::new);
    request(factory, session -> Stream.of(clients).map(shop(session)::addClient).toList());
    String id = request(factory, session -> login(session, name, clients));
    assertEqual(
        40, request(factory, session -> find(session, id).getAuthenticatedClientSessions().size()));
    assertEqual(40, families(factory, name).size());
    logOut(factory, id);
    assertEqual(List.of(), families(factory, name));
  }

  void anEndedSidIsNotUsedAgain(KeycloakSessionFactory factory) throws Exception {
    String ended = request(factory, session -> login(session, "alice", "web"));
    logOut(factory, ended);
    List<String> ids =
        runConcurrently(
            () ->
                request(
                    factory,
                    session ->
                        session
                            .sessions()
                            .createUserSession(
                                ended,
                                shop(session),
                                user(session, "alice"),
                                "alice",
                                "not an address",
                                "form",
                                false,
                                null,
                                null,
                                SessionPersistenceState.PERSISTENT)
                            .getId()));
    assertEqual(1, Set.copyOf(ids).size());
    assertEqual(null, request(factory, session -> find(session, ended)));
    assertEqual(ids.get(0), request(factory, session -> find(session, ids.get(0)).getId()));
  }

  private static void logOut(KeycloakSessionFactory factory, String id) {
    request(
        factory,
        session -> {
          session.sessions().removeUserSession(shop(session), find(session, id));
          return null;
        });
  }
}
