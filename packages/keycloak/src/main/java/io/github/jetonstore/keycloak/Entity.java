package io.github.jetonstore.keycloak;

import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import io.github.jetonstore.NewRecord;
import java.util.List;
import org.keycloak.common.util.Time;
import org.keycloak.models.RealmModel;

/** The base class of stored objects. Public fields are stored as JSON. */
@JsonIgnoreProperties(ignoreUnknown = true)
abstract class Entity {
  /** How long the cluster keeps an expired entity, to allow for clock skew between servers. */
  static final long EXPIRY_MARGIN_S = 60;

  public String realm;

  /** Returns the secondary keys by which the entity can be found. */
  List<String> indexKeys() {
    return List.of(ofRealm(realm));
  }

  /**
   * Returns whether the entity's origin position, after which revocations apply to it, is later
   * than {@code position}.
   */
  boolean hasOriginAfter(long position) {
    return false;
  }

  /** Sets the roots whose revocation ends the entity's record. */
  void bind(NewRecord record) {}

  /**
   * Returns whether a request that tried to create {@code other} can use this existing entity
   * instead.
   */
  boolean canSubstituteFor(Entity other) {
    return realm.equals(other.realm);
  }

  /** Returns the expiry under the realm's settings, in Unix seconds. */
  abstract long end(RealmModel realm);

  /** Returns Keycloak's time, which its tests can shift, in seconds since 1970. */
  static int now() {
    return Math.toIntExact(Time.currentTimeSeconds());
  }

  static String ofRealm(String realm) {
    return "realm:" + realm;
  }
}
