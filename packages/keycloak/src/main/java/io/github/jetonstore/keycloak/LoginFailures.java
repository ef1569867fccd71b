package io.github.jetonstore.keycloak;

import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserLoginFailureModel;
import org.keycloak.models.UserLoginFailureProvider;
import org.keycloak.models.UserLoginFailureProviderFactory;
import org.keycloak.models.UserModel;

/** Counts failed login attempts, without losing concurrent updates. */
public final class LoginFailures implements UserLoginFailureProvider {
  static final Kind<LoginFailureData> KIND =
      new Kind<>("keycloak:failures", LoginFailureData.class);

  private final JetonStore store;

  private LoginFailures(JetonStore store) {
    this.store = store;
  }

  /** Creates the provider, and deletes the counters of removed users and realms. */
  public static final class Factory extends JetonProviderFactory<LoginFailures>
      implements UserLoginFailureProviderFactory<LoginFailures> {
    @Override
    public LoginFailures create(KeycloakSession session) {
      return new LoginFailures(store(session));
    }

    @Override
    public void postInit(KeycloakSessionFactory factory) {
      factory.register(
          event -> {
            if (event instanceof UserModel.UserRemovedEvent removed) {
              create(removed.getKeycloakSession())
                  .removeUserLoginFailure(removed.getRealm(), removed.getUser().getId());
            } else if (event instanceof RealmModel.RealmRemovedEvent removed) {
              create(removed.getKeycloakSession()).removeAllUserLoginFailures(removed.getRealm());
            }
          });
    }
  }

  private static String id(RealmModel realm, String userId) {
    return realm.getId() + ":" + userId;
  }

  @Override
  public UserLoginFailureModel getUserLoginFailure(RealmModel realm, String userId) {
    Document<LoginFailureData> document = store.find(KIND, realm, id(realm, userId));
    return document == null ? null : new LoginFailure(id(realm, userId), document);
  }

  @Override
  public UserLoginFailureModel addUserLoginFailure(RealmModel realm, String userId) {
    UserLoginFailureModel known = getUserLoginFailure(realm, userId);
    if (known != null) {
      return known;
    }
    LoginFailureData data = new LoginFailureData();
    data.realm = realm.getId();
    data.user = userId;
    String id = id(realm, userId);
    return new LoginFailure(id, store.documentFor(KIND, realm, id).create(data));
  }

  @Override
  public void removeUserLoginFailure(RealmModel realm, String userId) {
    Document<LoginFailureData> document = store.find(KIND, realm, id(realm, userId));
    if (document != null) {
      document.remove();
    }
  }

  @Override
  public void removeAllUserLoginFailures(RealmModel realm) {
    store.removeAll(KIND, Entity.ofRealm(realm.getId()));
  }

  @Override
  public void close() {}
}
