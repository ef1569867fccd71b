package io.github.jetonstore.keycloak;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.keycloak.models.RealmModel;
import org.keycloak.models.utils.SessionExpiration;

/** A browser that is logging in. Each of its tabs has a record of its own. */
final class RootAuthenticationData extends Entity {
  public String id;
  public int timestamp;

  /** The ids of the active tabs, oldest first. */
  public List<String> tabIds = new ArrayList<>();

  /** The tabs as release 0.2.0 stored them, inside this record. */
  public Map<String, TabData> tabs = new HashMap<>();

  @Override
  long end(RealmModel realm) {
    return SessionExpiration.getAuthSessionExpiration(realm, timestamp);
  }
}
