package io.github.jetonstore.keycloak;

import java.util.Objects;
import java.util.stream.Stream;
import org.keycloak.common.util.SecretGenerator;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.ModelException;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserModel;
import org.keycloak.sessions.AuthenticationSessionProvider;
import org.keycloak.sessions.AuthenticationSessionProviderFactory;
import org.keycloak.sessions.RootAuthenticationSessionModel;

/** Stores logins in progress. A login that begins and ends within one request is never stored. */
public final class AuthenticationSessions implements AuthenticationSessionProvider {
  static final Kind<RootAuthenticationData> ROOTS =
      new Kind<>("keycloak:login", RootAuthenticationData.class);

  private final KeycloakSession session;
  private final JetonStore store;

  private AuthenticationSessions(KeycloakSession session) {
    this.session = session;
    this.store = JetonProviderFactory.store(session);
  }

  /** Creates the provider for each Keycloak session. */
  public static final class Factory extends JetonProviderFactory<AuthenticationSessions>
      implements AuthenticationSessionProviderFactory<AuthenticationSessions> {
    @Override
    public AuthenticationSessions create(KeycloakSession session) {
      return new AuthenticationSessions(session);
    }
  }

  @Override
  public RootAuthenticationSessionModel createRootAuthenticationSession(RealmModel realm) {
    String id = SecretGenerator.SECURE_ID_GENERATOR.get();
    store.beginLogin();
    return new RootAuthenticationSession(
        session, realm, store.documentFor(ROOTS, realm, id).createUnique(data(realm, id)));
  }

  @Override
  public RootAuthenticationSessionModel createRootAuthenticationSession(
      RealmModel realm, String id) {
    if (id == null) {
      return createRootAuthenticationSession(realm);
    }
    RootAuthenticationSessionModel active = getRootAuthenticationSession(realm, id);
    return active == null
        ? new RootAuthenticationSession(
            session, realm, store.documentFor(ROOTS, realm, id).create(data(realm, id)))
        : active;
  }

  static RootAuthenticationData data(RealmModel realm, String id) {
    RootAuthenticationData data = new RootAuthenticationData();
    data.realm = realm.getId();
    data.id = id;
    data.timestamp = Entity.now();
    return data;
  }

  @Override
  public RootAuthenticationSessionModel getRootAuthenticationSession(RealmModel realm, String id) {
    Document<RootAuthenticationData> found = id == null ? null : store.find(ROOTS, realm, id);
    if (found == null) {
      return null;
    }
    found.removeIf(data -> data.end(realm) < Entity.now());
    return found.value() == null ? null : new RootAuthenticationSession(session, realm, found);
  }

  /**
   * Returns a user's logins in progress. Keycloak 26.8 calls this method when the user is disabled,
   * in order to end those logins.
   */
  public Stream<RootAuthenticationSessionModel> getRootAuthenticationSessionsByAuthenticatedUser(
      RealmModel realm, UserModel user) {
    return store
        .findAll(TabData.KIND, realm, UserSessionData.ofUser(realm.getId(), user.getId()))
        .stream()
        .map(tab -> tab.lastValue().root)
        .distinct()
        .map(id -> getRootAuthenticationSession(realm, id))
        .filter(Objects::nonNull);
  }

  @Override
  public void removeRootAuthenticationSession(
      RealmModel realm, RootAuthenticationSessionModel authenticationSession) {
    if (!authenticationSession.getRealm().getId().equals(realm.getId())) {
      throw new ModelException("this login belongs to another realm");
    }
    Document<RootAuthenticationData> found =
        store.find(ROOTS, realm, authenticationSession.getId());
    if (found != null) {
      new RootAuthenticationSession(session, realm, found).removeTabs();
      found.remove();
    }
  }

  @Override
  public void onRealmRemoved(RealmModel realm) {
    store.removeAll(ROOTS, Entity.ofRealm(realm.getId()));
    store.removeAll(TabData.KIND, Entity.ofRealm(realm.getId()));
  }

  @Override
  public void close() {}
}
