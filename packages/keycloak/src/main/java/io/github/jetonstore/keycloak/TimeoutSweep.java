package io.github.jetonstore.keycloak;

import io.github.jetonstore.RecordKey;
import io.github.jetonstore.StoredRecord;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.jboss.logging.Logger;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.RealmModel;
import org.keycloak.models.utils.RealmExpiration;

/**
 * Applies a realm's changed timeouts to idle logins. It also creates the Jeton sessions and
 * families that logins from release 0.2.0 lack. The timeouts are recorded as applied only after all
 * logins are updated, so an interrupted sweep starts over.
 */
final class TimeoutSweep {
  /**
   * The interval at which changed realm timeouts are applied to stored logins. An unused login
   * still expires by its old timeouts until the sweep reaches it.
   */
  static final Duration SWEEP_INTERVAL = Duration.ofSeconds(20);

  private static final String KIND = "keycloak:timeouts";

  private final KeycloakSessionFactory keycloak;
  private final SealedRecords records;
  private final Map<String, String> appliedTimeouts = new HashMap<>();

  TimeoutSweep(KeycloakSessionFactory keycloak, SealedRecords records) {
    this.keycloak = keycloak;
    this.records = records;
  }

  void run() {
    List<String> realms = Jobs.realms(keycloak);
    appliedTimeouts.keySet().retainAll(realms);
    for (String id : realms) {
      Jobs.inRealm(keycloak, id, (job, realm) -> RealmExpiration.fromRealm(realm).toString())
          .filter(timeouts -> !timeouts.equals(appliedTimeouts.get(id)))
          .ifPresent(timeouts -> sweep(id, timeouts));
    }
  }

  private void sweep(String realmId, String timeouts) {
    RecordKey markerKey = records.key(KIND, realmId);
    if (records
        .get(markerKey)
        .filter(marker -> records.open(marker, String.class).equals(timeouts))
        .isEmpty()) {
      long failures = sweep(realmId, Logins.ONLINE) + sweep(realmId, Logins.OFFLINE);
      if (failures > 0) {
        return;
      }

      records
          .all()
          .put(records.create(markerKey, timeouts, SealedRecords.LIFETIME_MAX.toSeconds()))
          .orElseThrow();
    }
    appliedTimeouts.put(realmId, timeouts);
  }

  /** Updates all logins of a kind, continuing after failures. Returns the number of failures. */
  private long sweep(String realmId, Kind<UserSessionData> kind) {
    long failures = 0;
    Iterable<StoredRecord> all =
        () -> records.all().find(records.key(kind.name(), Entity.ofRealm(realmId))).iterator();
    for (StoredRecord stored : all) {
      try {
        Jobs.inRealm(keycloak, realmId, (job, realm) -> update(job, realm, stored));
      } catch (RuntimeException e) {
        if (failures++ == 0) {
          Logger.getLogger(TimeoutSweep.class)
              .warnf("A session of the realm %s can't get its timeouts yet: %s", realmId, e);
        }
      }
    }
    return failures;
  }

  /**
   * Applies the timeouts to one login. Returns the login if its record will be rewritten, and null
   * otherwise.
   */
  private Login update(KeycloakSession job, RealmModel realm, StoredRecord stored) {
    UserSessionData data = records.open(stored, UserSessionData.class);
    if (data.storedEnd == data.end(realm)) {
      return null;
    }

    Login login = new Logins(job).find(realm, data.id, data.offline);
    if (login != null) {
      login.document().force();
    }
    return login;
  }
}
