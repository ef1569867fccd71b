package io.github.jetonstore.keycloak;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.RefusedException;
import io.github.jetonstore.RevocationCause;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Function;
import java.util.stream.Stream;
import org.jboss.logging.Logger;
import org.keycloak.connections.jpa.JpaConnectionProvider;
import org.keycloak.models.AuthenticatedClientSessionModel;
import org.keycloak.models.KeycloakSession;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.ModelDuplicateException;
import org.keycloak.models.RealmModel;
import org.keycloak.models.UserSessionModel;
import org.keycloak.models.session.UserSessionPersisterProvider;
import org.keycloak.models.utils.KeycloakModelUtils;

/**
 * Migrates sessions from Keycloak's database to the cluster, in a background sweep or on demand.
 *
 * <p>Each session is stored together with a marker which records that it was migrated. Only the
 * sweep deletes the session's database row. If a crash leaves the row behind, the marker prevents
 * the session from being migrated twice.
 */
final class Migration {
  private static final Logger LOG = Logger.getLogger(Migration.class);
  private static final Kind<Mark> MARKER_KIND = new Kind<>("keycloak:moved", Mark.class);
  private static final int PAGE_SIZE = 100;

  private final SealedRecords records;
  private final boolean importsSessions;
  private volatile boolean isPending = true;

  /** A marker which records that a session was migrated. */
  static final class Mark extends Entity {
    @Override
    List<String> indexKeys() {
      return List.of();
    }

    @Override
    boolean canSubstituteFor(Entity other) {
      return false;
    }

    @Override
    long end(RealmModel realm) {
      return Long.MAX_VALUE / 2;
    }
  }

  Migration(SealedRecords records, boolean importsSessions) {
    this.records = records;
    this.importsSessions = importsSessions;
  }

  /** Returns the provider for the sessions in Keycloak's database. */
  static UserSessionPersisterProvider database(KeycloakSession session) {
    return session.getProvider(UserSessionPersisterProvider.class);
  }

  /**
   * Returns whether Keycloak's database may still contain sessions that have not been migrated to
   * Jeton.
   */
  boolean isPending() {
    return isPending;
  }

  /** Migrates the sessions that a query finds, and returns whether there were any. */
  boolean move(
      KeycloakSession session,
      Function<UserSessionPersisterProvider, Stream<UserSessionModel>> query) {
    List<UserSessionModel> rows =
        importsSessions ? query.apply(database(session)).toList() : List.of();
    for (UserSessionModel row : rows) {
      isPending = true;
      move(row);
    }
    return !rows.isEmpty();
  }

  /**
   * Migrates one session from Keycloak's database to Jeton. Returns false if a suspension prevents
   * the migration for now.
   */
  private boolean move(UserSessionModel row) {
    RealmModel realm = row.getRealm();
    UserSessionData data = UserSessionData.of(row, row.isOffline());
    JetonStore store = new JetonStore(records);
    String name = data.id + ":" + data.offline + ":" + data.started;
    if (data.end(realm) <= Entity.now() || store.find(MARKER_KIND, realm, name) != null) {
      return true;
    }

    List<AuthenticatedClientSessionModel> clientSessions =
        List.copyOf(row.getAuthenticatedClientSessions().values());
    List<AccessClaims> claims = new ArrayList<>(List.of(claims(data, "", data.started)));
    clientSessions.forEach(
        clientSession ->
            claims.add(
                claims(
                    data, ClientNames.of(clientSession.getClient()), clientSession.getStarted())));
    List<Access> answers = Login.check(store.monotonicReader(), claims);
    if (answers.get(0) instanceof Access.Denied denial) {
      return denial.cause() != RevocationCause.SUSPENSION;
    }

    for (int index = 0; index < clientSessions.size(); index++) {
      AuthenticatedClientSessionModel clientSession = clientSessions.get(index);
      UserSessionData.Client copy = UserSessionData.Client.of(clientSession);
      if (answers.get(index + 1) instanceof Access.Denied) {
        // The cluster denies this client session. If it reports a suspension, the session may be
        // revoked as well, because a check reports only one cause. Give the session the lowest
        // origin position, so that every existing revocation still applies after the migration.
        copy.origin = 1;
      }

      data.clients.put(clientSession.getClient().getId(), copy);
    }
    data.adopt(store.origin());
    Document<UserSessionData> document =
        store.documentFor(Logins.kind(data.offline), realm, data.id);
    new Login(store, realm, document.create(data)).verify();

    try {
      storeWithMarker(store, realm, name);
      return true;
    } catch (RefusedException e) {
      return e.refusal().code() == Refusal.Code.REVOKED;
    }
  }

  private static AccessClaims claims(UserSessionData data, String client, int started) {
    return AccessClaims.of(data.user, client)
        .withSession(data.id)
        .withIssuedAt(Instant.ofEpochSecond(Math.max(started, data.started)));
  }

  /** Stores the session with its marker, unless another server has already migrated it. */
  private static void storeWithMarker(JetonStore store, RealmModel realm, String name) {
    Mark mark = new Mark();
    mark.realm = realm.getId();
    store.documentFor(MARKER_KIND, realm, name).create(mark);
    try {
      store.flush();
    } catch (ModelDuplicateException e) {
      LOG.debug("Another request has moved this session");
    }
  }

  /** Migrates all sessions that remain in the database. */
  void sweep(KeycloakSessionFactory keycloak) {
    if (!isPending) {
      return;
    }
    int remaining = sweepRows(keycloak, false) + sweepRows(keycloak, true);
    isPending = remaining > 0;
    if (remaining == 0) {
      LOG.info("All sessions have moved to Jeton");
    } else {
      LOG.warnf(
          "%d sessions can't move to Jeton yet: they are suspended, or have failed", remaining);
    }
  }

  /** Migrates all online or all offline sessions, and returns how many remain. */
  private int sweepRows(KeycloakSessionFactory keycloak, boolean offline) {
    int remaining = 0;
    List<Object[]> page = List.of();
    do {
      // Start the first page after a space and not after an empty string, because Oracle treats an
      // empty string as null.
      Object after = page.isEmpty() ? " " : page.get(page.size() - 1)[0];
      page = Jobs.run(keycloak, job -> rowsAfter(job, offline, after));

      for (Object[] row : page) {
        remaining += sweepRow(keycloak, (String) row[1], (String) row[0], offline) ? 0 : 1;
      }
    } while (page.size() == PAGE_SIZE);
    return remaining;
  }

  /** Returns the next page of (session id, realm id) pairs. */
  private static List<Object[]> rowsAfter(KeycloakSession job, boolean offline, Object after) {
    String query =
        "select userSessionId, realmId from PersistentUserSessionEntity"
            + " where offline = :offline and userSessionId > :after order by userSessionId";
    return job.getProvider(JpaConnectionProvider.class)
        .getEntityManager()
        .createQuery(query, Object[].class)
        .setParameter("offline", offline ? "1" : "0")
        .setParameter("after", after)
        .setMaxResults(PAGE_SIZE)
        .getResultList();
  }

  private boolean sweepRow(
      KeycloakSessionFactory keycloak, String realmId, String id, boolean offline) {
    try {
      boolean isMoved =
          Jobs.inRealm(
                  keycloak,
                  realmId,
                  (job, realm) -> {
                    UserSessionModel row = database(job).loadUserSession(realm, id, offline);
                    return row == null || !importsSessions || move(row);
                  })
              .orElse(true);

      // Delete the row in a separate transaction. The transaction that read the row would fail if
      // another server deleted the row first.
      if (isMoved) {
        KeycloakModelUtils.runJobInTransaction(
            keycloak, job -> database(job).removeUserSession(id, offline));
      }

      return isMoved;
    } catch (RuntimeException e) {
      if (e instanceof JetonException failure && failure.retriable()) {
        throw e;
      }
      LOG.warnf("A session of the realm %s can't move to Jeton: %s", realmId, e);
      return false;
    }
  }
}
