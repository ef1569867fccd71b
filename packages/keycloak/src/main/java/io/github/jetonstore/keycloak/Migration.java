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
 * Moves sessions from Keycloak's database to the cluster. A sweep moves all of them, and a request
 * moves one that it needs earlier.
 *
 * <p>A move stores the session together with a mark, and only the sweep deletes its row. So after a
 * crash, a row may be left, but it never moves twice.
 */
final class Migration {
  private static final Logger LOG = Logger.getLogger(Migration.class);
  private static final Kind<Mark> MARKS = new Kind<>("keycloak:moved", Mark.class);
  private static final int PAGE = 100;

  private final SealedRecords records;
  private final boolean importsSessions;
  private volatile boolean isPending = true;

  /** Records that a session has moved. */
  static final class Mark extends Entity {
    @Override
    List<String> indexKeys() {
      return List.of();
    }

    @Override
    boolean replaces(Entity other) {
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

  /** The sessions that Keycloak stored itself. */
  static UserSessionPersisterProvider database(KeycloakSession session) {
    return session.getProvider(UserSessionPersisterProvider.class);
  }

  /** Whether the database may still have sessions. */
  boolean isPending() {
    return isPending;
  }

  /** Moves the sessions that a query finds. Returns whether it has found any. */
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

  /** Returns false if the row must wait for the end of a suspension. */
  private boolean move(UserSessionModel row) {
    RealmModel realm = row.getRealm();
    UserSessionData data = UserSessionData.of(row, row.isOffline());
    JetonStore store = new JetonStore(records);
    String name = data.id + ":" + data.offline + ":" + data.started;
    if (data.end(realm) <= Entity.now() || store.find(MARKS, realm, name) != null) {
      return true;
    }
    List<AuthenticatedClientSessionModel> parts =
        List.copyOf(row.getAuthenticatedClientSessions().values());
    List<AccessClaims> claims = new ArrayList<>(List.of(claims(data, "", data.started)));
    parts.forEach(it -> claims.add(claims(data, ClientNames.of(it.getClient()), it.getStarted())));
    List<Access> answers = Login.check(store.following(), claims);
    if (answers.get(0) instanceof Access.Denied denial) {
      return denial.cause() != RevocationCause.SUSPENSION;
    }
    for (int at = 0; at < parts.size(); at++) {
      AuthenticatedClientSessionModel part = parts.get(at);
      UserSessionData.Client copy = UserSessionData.Client.of(part);
      if (answers.get(at + 1) instanceof Access.Denied) {
        // A suspension may hide a revocation. With the oldest origin, every revocation ends it.
        copy.origin = 1;
      }
      data.clients.put(part.getClient().getId(), copy);
    }
    data.adopt(store.origin());
    Document<UserSessionData> document = store.place(Logins.kind(data.offline), realm, data.id);
    new Login(store, realm, document.create(data)).verify();
    try {
      mark(store, realm, name);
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

  /** Stores the changes together with a mark, unless another server has stored that mark. */
  private static void mark(JetonStore store, RealmModel realm, String name) {
    Mark mark = new Mark();
    mark.realm = realm.getId();
    store.place(MARKS, realm, name).create(mark);
    try {
      store.flush();
    } catch (ModelDuplicateException e) {
      LOG.debug("Another request has moved this session");
    }
  }

  /** Moves all sessions, if there may be any. */
  void sweep(KeycloakSessionFactory keycloak) {
    if (!isPending) {
      return;
    }
    int left = sweepRows(keycloak, false) + sweepRows(keycloak, true);
    isPending = left > 0;
    if (left == 0) {
      LOG.info("All sessions have moved to Jeton");
    } else {
      LOG.warnf("%d sessions can't move to Jeton yet: they are suspended, or have failed", left);
    }
  }

  /** Returns how many rows are left. */
  private int sweepRows(KeycloakSessionFactory keycloak, boolean offline) {
    int left = 0;
    List<Object[]> page = List.of();
    do {
      // Oracle treats an empty text as null.
      Object after = page.isEmpty() ? " " : page.get(page.size() - 1)[0];
      page = Jobs.run(keycloak, job -> rowsAfter(job, offline, after));
      for (Object[] row : page) {
        left += sweepRow(keycloak, (String) row[1], (String) row[0], offline) ? 0 : 1;
      }
    } while (page.size() == PAGE);
    return left;
  }

  /** The ids of sessions, each with that of its realm. */
  private static List<Object[]> rowsAfter(KeycloakSession job, boolean offline, Object after) {
    String query =
        "select userSessionId, realmId from PersistentUserSessionEntity"
            + " where offline = :offline and userSessionId > :after order by userSessionId";
    return job.getProvider(JpaConnectionProvider.class)
        .getEntityManager()
        .createQuery(query, Object[].class)
        .setParameter("offline", offline ? "1" : "0")
        .setParameter("after", after)
        .setMaxResults(PAGE)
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
      // A transaction that has read the row would fail if another server deleted it first.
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
