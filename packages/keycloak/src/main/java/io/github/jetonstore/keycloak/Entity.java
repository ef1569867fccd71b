package io.github.jetonstore.keycloak;

import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import io.github.jetonstore.NewRecord;
import java.util.List;
import org.keycloak.common.util.Time;
import org.keycloak.models.RealmModel;

/** Something that requests read and change. Its public fields are what is stored, as JSON. */
@JsonIgnoreProperties(ignoreUnknown = true)
abstract class Entity {
  /** How long the cluster keeps it after its end, because the clocks of servers differ. */
  static final long SLACK_S = 60;

  public String realm;

  /** What else it is found by. */
  List<String> indexKeys() {
    return List.of(ofRealm(realm));
  }

  /** Whether only revocations after a later position than this apply to it. */
  boolean isYoungerThan(long position) {
    return false;
  }

  /** Names what its record ends with. */
  void bind(NewRecord record) {}

  /** Whether a request that wanted to create {@code other} can use this one instead. */
  boolean replaces(Entity other) {
    return realm.equals(other.realm);
  }

  /** When it ends by the realm's settings, in seconds since 1970. */
  abstract long end(RealmModel realm);

  /** Keycloak's time, which its tests can shift, in seconds since 1970. */
  static int now() {
    return Math.toIntExact(Time.currentTimeSeconds());
  }

  static String ofRealm(String realm) {
    return "realm:" + realm;
  }
}
