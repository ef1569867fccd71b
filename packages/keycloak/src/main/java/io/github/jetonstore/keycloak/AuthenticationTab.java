package io.github.jetonstore.keycloak;

import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Function;
import org.keycloak.models.ClientModel;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserModel;
import org.keycloak.sessions.AuthenticationSessionModel;
import org.keycloak.sessions.CommonClientSessionModel.ExecutionStatus;

/** Keycloak's model of one browser tab with a login in progress. */
final class AuthenticationTab implements AuthenticationSessionModel {
  private final KeycloakSession session;
  private final RootAuthenticationSession parent;
  private final ClientModel client;
  private final Document<TabData> document;

  AuthenticationTab(
      KeycloakSession session,
      RootAuthenticationSession parent,
      ClientModel client,
      Document<TabData> document) {
    this.session = session;
    this.parent = parent;
    this.client = client;
    this.document = document;
  }

  /**
   * Returns the login data of this browser tab. If the tab was removed, returns the data that it
   * had before.
   */
  private TabData data() {
    return document.lastValue();
  }

  /** Returns the position from before this tab authenticated the user, or 0 if it has not. */
  long originOf(String user) {
    return user.equals(data().user) ? data().origin : 0;
  }

  private void change(Consumer<TabData> change) {
    document.change(change);
  }

  /** Sets a note, or removes it. */
  private void setNote(Function<TabData, Map<String, String>> notes, String name, String value) {
    if (name != null) {
      change(tab -> Notes.set(notes.apply(tab), name, value));
    }
  }

  @Override
  public String getTabId() {
    return data().id;
  }

  @Override
  public RootAuthenticationSession getParentSession() {
    return parent;
  }

  @Override
  public RealmModel getRealm() {
    return parent.getRealm();
  }

  @Override
  public ClientModel getClient() {
    return client;
  }

  @Override
  public String getRedirectUri() {
    return data().redirectUri;
  }

  @Override
  public void setRedirectUri(String uri) {
    change(tab -> tab.redirectUri = uri);
  }

  @Override
  public String getAction() {
    return data().action;
  }

  @Override
  public void setAction(String action) {
    change(tab -> tab.action = action);
  }

  @Override
  public String getProtocol() {
    return data().protocol;
  }

  @Override
  public void setProtocol(String method) {
    change(tab -> tab.protocol = method);
  }

  @Override
  public UserModel getAuthenticatedUser() {
    String user = data().user;
    return user == null ? null : session.users().getUserById(getRealm(), user);
  }

  @Override
  public void setAuthenticatedUser(UserModel user) {
    String userId = user == null ? null : user.getId();
    if (Objects.equals(userId, data().user)) {
      return;
    }

    // Reading the origin position needs a call to the cluster. Skip it for a service account, so
    // that service accounts can usually get their tokens without any such call.
    boolean isPerson = user != null && user.getServiceAccountClientLink() == null;
    long origin = isPerson ? JetonProviderFactory.store(session).origin() : 0;
    change(
        tab -> {
          tab.user = userId;
          tab.origin = origin;
        });
    if (isPerson) {
      setClientNote(UserSessionData.Client.ADDRESS_NOTE, remoteAddress());
    }
  }

  /** Returns the IP address of the current request, or null if there is no request. */
  private String remoteAddress() {
    try {
      return LoginMirrors.validAddress(session.getContext().getConnection().getRemoteHost());
    } catch (RuntimeException backgroundJobHasNoRequest) {
      return null;
    }
  }

  @Override
  public Map<String, ExecutionStatus> getExecutionStatus() {
    return Map.copyOf(data().executions);
  }

  @Override
  public void setExecutionStatus(String authenticator, ExecutionStatus status) {
    change(tab -> tab.executions.put(authenticator, status));
  }

  @Override
  public void clearExecutionStatus() {
    change(tab -> tab.executions.clear());
  }

  @Override
  public Set<String> getRequiredActions() {
    return Set.copyOf(data().requiredActions);
  }

  @Override
  public void addRequiredAction(String action) {
    change(tab -> tab.requiredActions.add(action));
  }

  @Override
  public void removeRequiredAction(String action) {
    change(tab -> tab.requiredActions.remove(action));
  }

  @Override
  public void addRequiredAction(UserModel.RequiredAction action) {
    addRequiredAction(action.name());
  }

  @Override
  public void removeRequiredAction(UserModel.RequiredAction action) {
    removeRequiredAction(action.name());
  }

  @Override
  public void setUserSessionNote(String name, String value) {
    setNote(tab -> tab.userSessionNotes, name, value);
  }

  @Override
  public Map<String, String> getUserSessionNotes() {
    return Map.copyOf(data().userSessionNotes);
  }

  @Override
  public void clearUserSessionNotes() {
    change(tab -> tab.userSessionNotes.clear());
  }

  @Override
  public String getAuthNote(String name) {
    return data().authNotes.get(name);
  }

  @Override
  public void setAuthNote(String name, String value) {
    setNote(tab -> tab.authNotes, name, value);
  }

  @Override
  public void removeAuthNote(String name) {
    setAuthNote(name, null);
  }

  @Override
  public void clearAuthNotes() {
    change(tab -> tab.authNotes.clear());
  }

  @Override
  public String getClientNote(String name) {
    return data().clientNotes.get(name);
  }

  @Override
  public void setClientNote(String name, String value) {
    setNote(tab -> tab.clientNotes, name, value);
  }

  @Override
  public void removeClientNote(String name) {
    setClientNote(name, null);
  }

  @Override
  public Map<String, String> getClientNotes() {
    return Map.copyOf(data().clientNotes);
  }

  @Override
  public void clearClientNotes() {
    change(tab -> tab.clientNotes.clear());
  }

  @Override
  public Set<String> getClientScopes() {
    return Set.copyOf(data().clientScopes);
  }

  @Override
  public void setClientScopes(Set<String> clientScopes) {
    Set<String> scopes = Set.copyOf(clientScopes);
    change(
        tab -> {
          tab.clientScopes.clear();
          tab.clientScopes.addAll(scopes);
        });
  }
}
