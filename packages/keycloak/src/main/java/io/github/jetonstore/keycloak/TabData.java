package io.github.jetonstore.keycloak;

import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.keycloak.models.RealmModel;
import org.keycloak.models.utils.SessionExpiration;
import org.keycloak.sessions.CommonClientSessionModel.ExecutionStatus;

/** One tab of a browser that is logging in. */
final class TabData extends Entity {
  static final Kind<TabData> KIND = new Kind<>("keycloak:tab", TabData.class);

  public String root;
  public String id;
  public String client;
  public int timestamp;
  public String redirectUri;
  public String action;
  public String protocol;
  public String user;

  /**
   * The cluster's position from before the user's credentials were checked. A revocation after this
   * position also ends the login in progress.
   */
  public long origin;

  public Map<String, ExecutionStatus> executions = new HashMap<>();
  public Set<String> requiredActions = new HashSet<>();
  public Set<String> clientScopes = new HashSet<>();
  public Map<String, String> authNotes = new HashMap<>();
  public Map<String, String> clientNotes = new HashMap<>();
  public Map<String, String> userSessionNotes = new HashMap<>();

  static String ofRoot(String root) {
    return "root:" + root;
  }

  @Override
  List<String> indexKeys() {
    return user == null
        ? List.of(ofRealm(realm), ofRoot(root))
        : List.of(ofRealm(realm), ofRoot(root), UserSessionData.ofUser(realm, user));
  }

  @Override
  long end(RealmModel realm) {
    return SessionExpiration.getAuthSessionExpiration(realm, now());
  }
}
