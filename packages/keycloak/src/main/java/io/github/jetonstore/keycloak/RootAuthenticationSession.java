package io.github.jetonstore.keycloak;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.RevocationCause;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import org.keycloak.common.util.Base64Url;
import org.keycloak.common.util.SecretGenerator;
import org.keycloak.models.ClientModel;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.RealmModel;
import org.keycloak.sessions.AuthenticationSessionModel;
import org.keycloak.sessions.CommonClientSessionModel;
import org.keycloak.sessions.RootAuthenticationSessionModel;

/** Keycloak's model of a browser with a login in progress. */
final class RootAuthenticationSession implements RootAuthenticationSessionModel {
  /** Beyond this limit the oldest tabs are removed, as in Keycloak's own storage. */
  private static final int TABS_MAX = 300;

  private static final int TAB_ID_BYTES = 8;

  private final KeycloakSession session;
  private final JetonStore store;
  private final RealmModel realm;
  private final Document<RootAuthenticationData> document;

  RootAuthenticationSession(
      KeycloakSession session, RealmModel realm, Document<RootAuthenticationData> document) {
    this.session = session;
    this.realm = realm;
    this.store = JetonProviderFactory.store(session);
    this.document = document;
    List.copyOf(document.lastValue().tabs.keySet()).forEach(this::migrateLegacyTab);
  }

  /**
   * Moves a browser tab's login state into a separate record. Release 0.2.0 stored all tabs inside
   * the browser's record.
   */
  private void migrateLegacyTab(String id) {
    TabData tab = document.lastValue().tabs.get(id);
    tab.origin = document.origin();
    documentFor(id, tab).create(tab);
    document.change(
        data -> {
          if (data.tabs.remove(id) != null) {
            data.tabIds.add(id);
          }
        });
  }

  private Document<TabData> documentFor(String id, TabData tab) {
    tab.realm = realm.getId();
    tab.root = getId();
    tab.id = id;
    return store.documentFor(TabData.KIND, realm, key(id));
  }

  private String key(String tabId) {
    return getId() + "/" + tabId;
  }

  private List<Document<TabData>> tabs() {
    List<String> ids = document.lastValue().tabIds;
    if (ids.stream().anyMatch(id -> store.cached(TabData.KIND, realm, key(id)) == null)) {
      store.findAll(TabData.KIND, realm, TabData.ofRoot(getId()));
    }
    return ids.stream()
        .map(id -> store.cached(TabData.KIND, realm, key(id)))
        .filter(Objects::nonNull)
        .toList();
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
  public int getTimestamp() {
    return document.lastValue().timestamp;
  }

  @Override
  public void setTimestamp(int timestamp) {
    document.change(data -> data.timestamp = timestamp);
  }

  @Override
  public Map<String, AuthenticationSessionModel> getAuthenticationSessions() {
    Map<String, AuthenticationSessionModel> tabs = new HashMap<>();
    for (Document<TabData> tab : tabs()) {
      ClientModel client = realm.getClientById(tab.lastValue().client);
      if (client != null) {
        tabs.put(tab.lastValue().id, new AuthenticationTab(session, this, client, tab));
      }
    }
    return tabs;
  }

  @Override
  public AuthenticationSessionModel getAuthenticationSession(ClientModel client, String tabId) {
    boolean isListed = client != null && document.lastValue().tabIds.contains(tabId);
    Document<TabData> tab = isListed ? store.findMonotonic(TabData.KIND, realm, key(tabId)) : null;
    if (tab == null || !tab.value().client.equals(client.getId())) {
      return null;
    }

    if (isRevoked(tab.value(), client)) {
      // Remove this browser tab's login state, which makes Keycloak restart the login.
      removeTab(tabId);
      return null;
    }
    return current(new AuthenticationTab(session, this, client, tab));
  }

  /**
   * Returns whether the login in this browser tab was revoked after its user had been
   * authenticated.
   */
  private boolean isRevoked(TabData tab, ClientModel client) {
    if (tab.user == null || isLogout(tab)) {
      return false;
    }
    AccessClaims user = AccessClaims.of(tab.user, ClientNames.of(client)).withPosition(tab.origin);

    // Check the user both without and with the sid. The cluster reports only one cause per check,
    // so an earlier session that ended under this sid could hide a revocation of the user.
    for (Access access :
        Login.check(store.monotonicReader(), List.of(user, user.withSession(getId())))) {
      if (access instanceof Access.Denied denial && denial.cause() == RevocationCause.SUSPENSION) {
        throw StoreErrors.denied(session, denial, tab.user);
      }

      if (access instanceof Access.Denied denial && denial.position() > tab.origin) {
        return true;
      }
    }
    return false;
  }

  @Override
  public AuthenticationSessionModel createAuthenticationSession(ClientModel client) {
    while (document.value() != null && document.value().tabIds.size() >= TABS_MAX) {
      removeTab(document.value().tabIds.get(0));
    }
    String id = Base64Url.encode(SecretGenerator.getInstance().randomBytes(TAB_ID_BYTES));
    TabData tab = new TabData();
    tab.client = client.getId();
    tab.timestamp = Entity.now();

    // Recreate the record that the browser's tabs share, if it is missing. Another tab may have
    // removed it on completing its login.
    document.create(AuthenticationSessions.data(realm, getId()));
    document.change(data -> data.tabIds.add(id));
    setTimestamp(tab.timestamp);
    return current(
        new AuthenticationTab(session, this, client, documentFor(id, tab).createUnique(tab)));
  }

  /** Sets the request's current tab, which Keycloak's pages and error messages need. */
  private AuthenticationTab current(AuthenticationTab tab) {
    session.getContext().setAuthenticationSession(tab);
    return tab;
  }

  @Override
  public void removeAuthenticationSessionByTabId(String tabId) {
    removeTab(tabId);
    document.removeIf(data -> data.tabIds.isEmpty());
  }

  private void removeTab(String id) {
    document.change(data -> data.tabIds.remove(id));
    store.documentFor(TabData.KIND, realm, key(id)).remove();
  }

  /** Removes the tabs that have authenticated this user, except those that are logging her out. */
  void removeLoginsOf(String user) {
    tabs().stream()
        .map(Document::lastValue)
        .filter(tab -> user.equals(tab.user) && !isLogout(tab))
        .forEach(tab -> removeTab(tab.id));
  }

  private static boolean isLogout(TabData tab) {
    return CommonClientSessionModel.Action.LOGGING_OUT.name().equals(tab.action);
  }

  void removeTabs() {
    List.copyOf(document.lastValue().tabIds).forEach(this::removeTab);
  }

  @Override
  public void restartSession(RealmModel realm) {
    removeTabs();
    setTimestamp(Entity.now());
  }
}
