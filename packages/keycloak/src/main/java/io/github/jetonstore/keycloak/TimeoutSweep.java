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
 * Applies changed timeouts of a realm to the logins that nobody uses, and gives those of release
 * 0.2.0 their mirrors. A record notes the timeouts once all logins have them, so a sweep that a
 * crash has stopped begins again.
 */
final class TimeoutSweep {
  /** Shorter than the slack, so that a longer timeout reaches a login before its record expires. */
  static final Duration EVERY = Duration.ofSeconds(Entity.SLACK_S / 3);

  private static final String KIND = "keycloak:timeouts";

  private final KeycloakSessionFactory keycloak;
  private final SealedRecords records;
  private final Map<String, String> swept = new HashMap<>();

  TimeoutSweep(KeycloakSessionFactory keycloak, SealedRecords records) {
    this.keycloak = keycloak;
    this.records = records;
  }

  void run() {
    List<String> realms = Jobs.realms(keycloak);
    swept.keySet().retainAll(realms);
    for (String id : realms) {
      Jobs.inRealm(keycloak, id, (job, realm) -> RealmExpiration.fromRealm(realm).toString())
          .filter(timeouts -> !timeouts.equals(swept.get(id)))
          .ifPresent(timeouts -> sweep(id, timeouts));
    }
  }

  private void sweep(String realmId, String timeouts) {
    RecordKey note = records.key(KIND, realmId);
    if (records.get(note).filter(it -> records.open(it, String.class).equals(timeouts)).isEmpty()) {
      long failures = sweep(realmId, Logins.ONLINE) + sweep(realmId, Logins.OFFLINE);
      if (failures > 0) {
        return;
      }
      records
          .all()
          .put(records.create(note, timeouts, SealedRecords.LIFETIME_MAX.toSeconds()))
          .orElseThrow();
    }
    swept.put(realmId, timeouts);
  }

  /** Returns how many logins have failed. None of them keeps the others from their timeouts. */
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

  /** Returns the login if it is stored again. */
  private Login update(KeycloakSession job, RealmModel realm, StoredRecord stored) {
    UserSessionData data = records.open(stored, UserSessionData.class);
    long slack = stored.expiresAt().orElseThrow().getEpochSecond() - data.end(realm);
    if (data.origin > 0 && Math.abs(slack - Entity.SLACK_S) < Entity.SLACK_S / 2) {
      return null;
    }
    Login login = new Logins(job).find(realm, data.id, data.offline);
    if (login != null) {
      login.document().force();
    }
    return login;
  }
}
