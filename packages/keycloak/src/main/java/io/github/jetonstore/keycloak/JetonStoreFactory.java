package io.github.jetonstore.keycloak;

import io.github.jetonstore.JetonClient;
import io.github.jetonstore.Tenant;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import org.jboss.logging.Logger;
import org.keycloak.Config;
import org.keycloak.common.Profile;
import org.keycloak.common.Version;
import org.keycloak.common.util.Environment;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.utils.PostMigrationEvent;
import org.keycloak.provider.ProviderFactory;

/** Owns the server's connection to the cluster, and its background tasks. */
public final class JetonStoreFactory implements ProviderFactory<JetonStore> {
  /** The tested Keycloak release. Keycloak changes its SPIs in most minor releases. */
  private static final String TESTED_RELEASE = "26.7.";

  private static final Logger LOG = Logger.getLogger(JetonStoreFactory.class);
  private static final Duration POLL_INTERVAL = Duration.ofSeconds(1);

  /** How long startup waits for the session migration. This is enough for most installations. */
  private static final long START_DELAY_MAX_S = 30;

  private static volatile JetonStoreFactory running;

  private final ExecutorService background =
      Executors.newCachedThreadPool(
          task -> {
            Thread thread = new Thread(task, "jeton");
            thread.setDaemon(true);
            return thread;
          });

  private final AtomicBoolean isChecked = new AtomicBoolean();
  private Settings settings;
  private JetonClient client;
  private SealedRecords records;
  private StoreCheck check;
  private Migration migration;
  private LifetimeLimit lifetimeLimit;

  /** Returns the factory of this server, or null if the server has not started yet. */
  static JetonStoreFactory running() {
    return running;
  }

  Settings settings() {
    return settings;
  }

  StoreCheck check() {
    return check;
  }

  Migration migration() {
    return migration;
  }

  LifetimeLimit lifetimeLimit() {
    return lifetimeLimit;
  }

  Executor background() {
    return background;
  }

  @Override
  public String getId() {
    return "store";
  }

  @Override
  public void init(Config.Scope config) {
    if (!Version.VERSION.startsWith(TESTED_RELEASE)
        && !Settings.flag(config, "any-release", false)) {
      throw new IllegalStateException(
          "jeton-keycloak was tested with Keycloak "
              + TESTED_RELEASE
              + "x, not with "
              + Version.VERSION
              + ": use the jar for this release, or try it with "
              + Settings.PREFIX
              + "any-release=true");
    }

    if (Profile.isFeatureEnabled(Profile.Feature.TRANSIENT_USERS)) {
      throw new IllegalStateException(
          "jeton-keycloak can't store sessions of transient users: disable the feature"
              + " transient-users");
    }

    settings = Settings.of(config);
    client = Settings.connect(config);
    Tenant tenant = client.tenant(settings.tenant()).strict();
    Keyring keyring = new Keyring(tenant.records(), settings.secrets());
    records = new SealedRecords(tenant, keyring);
    check = new StoreCheck(client, tenant, settings, keyring);
    migration = new Migration(records, settings.importsSessions());
    lifetimeLimit = new LifetimeLimit(tenant);
    running = this;
  }

  @Override
  public void postInit(KeycloakSessionFactory keycloak) {
    keycloak.register(
        event -> {
          if (event instanceof PostMigrationEvent && !Environment.isNonServerMode()) {
            start(keycloak);
          }
        });
  }

  private void start(KeycloakSessionFactory keycloak) {
    checkOnce(keycloak);
    CompletableFuture<Void> firstSweep = new CompletableFuture<>();
    TimeoutSweep timeouts = new TimeoutSweep(keycloak, records);
    Runnable sweep =
        () -> {
          lifetimeLimit.raise();
          migration.sweep(keycloak);
          timeouts.run();
          firstSweep.complete(null);
        };
    RevocationWatcher watcher =
        new RevocationWatcher(
            keycloak, records, new BackchannelLogouts(keycloak, records, background));
    repeat("The check of Jeton", POLL_INTERVAL, () -> check.run(keycloak));
    repeat("The sweep of sessions", TimeoutSweep.SWEEP_INTERVAL, skipUnlessReady(sweep));
    repeat("The watch of revocations", POLL_INTERVAL, skipUnlessReady(watcher::watch));
    if (check.problem() == null) {
      firstSweep.completeOnTimeout(null, START_DELAY_MAX_S, TimeUnit.SECONDS).join();
    }
  }

  /**
   * Runs the startup check of the cluster, and throws if it finds a permanent problem. If the
   * cluster is unreachable or lacks the tenant, Keycloak starts, but reports that it is not ready.
   */
  private void checkOnce(KeycloakSessionFactory keycloak) {
    if (!isChecked.get() && !isChecked.getAndSet(true) && !check.run(keycloak)) {
      throw new IllegalStateException("jeton-keycloak can't use Jeton: " + check.problem());
    }
  }

  private Runnable skipUnlessReady(Runnable task) {
    return () -> {
      if (check.problem() == null) {
        task.run();
      }
    };
  }

  /** Runs a task periodically until the server stops. */
  private void repeat(String name, Duration interval, Runnable task) {
    background.execute(
        () -> {
          while (!background.isShutdown()) {
            try {
              task.run();
            } catch (RuntimeException e) {
              Logger.Level level = background.isShutdown() ? Logger.Level.DEBUG : Logger.Level.WARN;
              LOG.logf(level, "%s has failed, and will be repeated: %s", name, e);
            }
            LockSupport.parkNanos(interval.toNanos());
          }
        });
  }

  @Override
  public JetonStore create(KeycloakSession session) {
    // The startup check may not have run yet: an import that replaces a realm already uses the
    // store before the server starts, to remove the realm's sessions.
    checkOnce(session.getKeycloakSessionFactory());
    if (check.isTenantMissing()) {
      // A script may create the tenant and log in before the next periodic check.
      check.run(session.getKeycloakSessionFactory());
    }
    JetonStore store = new JetonStore(records, new Route(session)::onlyEndsLogins);
    session.getTransactionManager().enlistPrepare(store);
    return store;
  }

  @Override
  public void close() {
    background.shutdownNow();
    if (client != null) {
      client.close();
    }
  }
}
