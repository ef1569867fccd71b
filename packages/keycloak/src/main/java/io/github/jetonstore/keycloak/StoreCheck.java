package io.github.jetonstore.keycloak;

import io.github.jetonstore.JetonClient;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.Pepper;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.RefusedException;
import io.github.jetonstore.Revocations;
import io.github.jetonstore.Tenant;
import java.util.List;
import java.util.Objects;
import java.util.stream.Stream;
import org.jboss.logging.Logger;
import org.keycloak.models.KeycloakSessionFactory;

/** Checks that this server can use the cluster, at startup and then periodically. */
final class StoreCheck {
  private static final Logger LOG = Logger.getLogger(StoreCheck.class);

  /**
   * The lowest cluster level that this extension accepts. It is the level of release 0.2.0, the
   * first release in which a delayed write can't undo a revocation.
   */
  private static final int LEVEL_MIN = 12;

  private final JetonClient client;
  private final Tenant tenant;
  private final Settings settings;
  private final Keyring keyring;
  private volatile String problem = "the cluster has not answered yet";
  private volatile boolean isFeatureLevelVerified;
  private volatile boolean isTenantMissing;

  StoreCheck(JetonClient client, Tenant tenant, Settings settings, Keyring keyring) {
    this.client = client;
    this.tenant = tenant;
    this.settings = settings;
    this.keyring = keyring;
  }

  /** Returns why the server can't serve logins, or null if it can. */
  String problem() {
    return problem;
  }

  /** Returns whether the last check found that the tenant doesn't exist. */
  boolean isTenantMissing() {
    return isTenantMissing;
  }

  /** Runs the check. Returns false if it finds a permanent problem. */
  boolean run(KeycloakSessionFactory keycloak) {
    try {
      if (!isFeatureLevelVerified) {
        checkLevel();
        isFeatureLevelVerified = true;
      }

      keyring.load(() -> oldestSecret(keycloak));
      isTenantMissing = false;
      report(null);
      return true;
    } catch (JetonException e) {
      String create = "the tenant doesn't exist: run \"jeton tenant create " + tenant.name() + "\"";
      isTenantMissing = e.reason().equals("TENANT_UNKNOWN");
      report(isTenantMissing ? create : e.getMessage());
      return isTenantMissing || e.retriable();
    } catch (RuntimeException e) {
      isTenantMissing = false;
      report(Objects.toString(e.getMessage(), e.toString()));
      return e instanceof RefusedException refused
          && refused.refusal().code() == Refusal.Code.SUSPENDED;
    }
  }

  private void report(String newProblem) {
    if (newProblem == null && problem != null) {
      LOG.infof("Sessions are stored in Jeton, in the tenant %s", tenant.name());
    } else if (newProblem != null && !newProblem.equals(problem)) {
      LOG.warnf("This server is not ready, because it can't use Jeton: %s", newProblem);
    }
    problem = newProblem;
  }

  private void checkLevel() {
    // Perform a linearizable read first, so that the node reports an up-to-date feature level.
    tenant.position();
    long level = client.level();
    if (level < LEVEL_MIN) {
      throw new IllegalStateException(
          "the cluster has level " + level + ": upgrade all nodes to release 0.2.0 or later");
    }
  }

  /**
   * Determines with which of the configured secrets release 0.2.0 stored its records, by trying
   * each secret. That release did not yet record its secrets in a {@link Keyring}.
   */
  private String oldestSecret(KeycloakSessionFactory keycloak) {
    List<String> realms = Jobs.realms(keycloak);
    for (String secret : settings.secrets()) {
      if (realms.stream().anyMatch(realm -> hasRecords(Pepper.of(secret), realm))) {
        return secret;
      }
    }

    // If the tenant has records but no configured secret finds any, the secret is probably wrong.
    // Check last that there is still no keyring, because the count may include a keyring record
    // that another server has just stored.
    if (!settings.sharesTenant()
        && tenant.revocations().count(Revocations.wholeTenant()).orElseThrow().records() > 0
        && !keyring.isStored()) {
      throw new IllegalStateException(
          "the tenant has records, but this secret finds no session among them, so they may be"
              + " sealed with another secret: correct the secret, or, if it is right, start once"
              + " with "
              + Settings.PREFIX
              + "shared-tenant=true");
    }
    return settings.secrets().get(0);
  }

  private boolean hasRecords(Pepper secret, String realm) {
    return Stream.of(
            Logins.ONLINE, Logins.OFFLINE, AuthenticationSessions.ROOTS, LoginFailures.KIND)
        .map(kind -> new RecordKey(kind.name(), secret.digest(Entity.ofRealm(realm))))
        .anyMatch(index -> tenant.records().find(index).findAny().isPresent());
  }
}
