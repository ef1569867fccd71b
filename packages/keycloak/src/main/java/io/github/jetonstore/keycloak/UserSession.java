package io.github.jetonstore.keycloak;

import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import org.keycloak.models.AuthenticatedClientSessionModel;
import org.keycloak.models.ClientModel;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserModel;
import org.keycloak.models.UserSessionModel;

/** Keycloak's model of a user's login. */
final class UserSession implements UserSessionModel {
  private final Login login;
  private final Document<UserSessionData> document;
  private final RealmModel realm;
  private final SessionPersistenceState persistence;
  private UserModel user;

  UserSession(Login login, RealmModel realm, UserModel user, SessionPersistenceState persistence) {
    this.login = login;
    this.document = login.document();
    this.realm = realm;
    this.user = user;
    this.persistence = persistence;
  }

  Login login() {
    return login;
  }

  @Override
  public String getId() {
    return document.lastValue().id;
  }

  @Override
  public RealmModel getRealm() {
    return realm;
  }

  @Override
  public String getBrokerSessionId() {
    return document.lastValue().brokerSession;
  }

  @Override
  public String getBrokerUserId() {
    return document.lastValue().brokerUser;
  }

  @Override
  public UserModel getUser() {
    return user;
  }

  @Override
  public String getLoginUsername() {
    String name = document.lastValue().loginUsername;
    return name == null ? user.getUsername() : name;
  }

  @Override
  public String getIpAddress() {
    return document.lastValue().ipAddress;
  }

  @Override
  public String getAuthMethod() {
    return document.lastValue().authMethod;
  }

  @Override
  public boolean isRememberMe() {
    return document.lastValue().rememberMe;
  }

  @Override
  public int getStarted() {
    return document.lastValue().started;
  }

  @Override
  public int getLastSessionRefresh() {
    return document.lastValue().lastRefresh;
  }

  @Override
  public void setLastSessionRefresh(int seconds) {
    if (seconds > getLastSessionRefresh()) {
      document.change(data -> data.lastRefresh = Math.max(data.lastRefresh, seconds));
    }
  }

  @Override
  public boolean isOffline() {
    return document.lastValue().offline;
  }

  @Override
  public Map<String, AuthenticatedClientSessionModel> getAuthenticatedClientSessions() {
    Map<String, AuthenticatedClientSessionModel> sessions = new HashMap<>();
    for (String id : document.lastValue().clients.keySet()) {
      ClientModel client = login.client(id);
      if (client != null) {
        sessions.put(id, new ClientSession(this, login, client));
      }
    }
    return Map.copyOf(sessions);
  }

  @Override
  public AuthenticatedClientSessionModel getAuthenticatedClientSessionByClient(String clientUuid) {
    ClientModel client = login.client(clientUuid);
    return client == null ? null : new ClientSession(this, login, client);
  }

  @Override
  public void removeAuthenticatedClientSessions(Collection<String> removedClientUuids) {
    removedClientUuids.forEach(client -> login.detach(client, "the client has left the session"));
  }

  @Override
  public String getNote(String name) {
    return document.lastValue().notes.get(name);
  }

  @Override
  public void setNote(String name, String value) {
    document.change(data -> Notes.set(data.notes, name, value));
  }

  @Override
  public void removeNote(String name) {
    setNote(name, null);
  }

  @Override
  public Map<String, String> getNotes() {
    return Map.copyOf(document.lastValue().notes);
  }

  @Override
  public State getState() {
    return document.lastValue().state;
  }

  @Override
  public void setState(State state) {
    document.change(data -> data.state = state);
  }

  @Override
  public SessionPersistenceState getPersistenceState() {
    return persistence;
  }

  @Override
  public void restartSession(
      RealmModel realm,
      UserModel user,
      String loginUsername,
      String ipAddress,
      String authMethod,
      boolean rememberMe,
      String brokerSessionId,
      String brokerUserId) {
    this.user = user;
    String userId = user.getId();
    int now = Entity.now();
    long origin = login.requestOrigin();
    document.change(
        data -> {
          data.user = userId;
          data.loginUsername = loginUsername;
          data.ipAddress = ipAddress;
          data.authMethod = authMethod;
          data.rememberMe = rememberMe;
          data.brokerSession = brokerSessionId;
          data.brokerUser = brokerUserId;
          data.started = now;
          data.lastRefresh = now;
          data.origin = origin;
          data.mirror = null;
          data.state = null;
          data.notes.clear();
          data.clients.clear();
        });
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof UserSessionModel session && session.getId().equals(getId());
  }

  @Override
  public int hashCode() {
    return getId().hashCode();
  }
}
