package io.github.jetonstore.keycloak;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.Family;
import io.github.jetonstore.FamilyFilter;
import io.github.jetonstore.RecordKey;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.RevocationCause;
import io.github.jetonstore.RevocationChange;
import io.github.jetonstore.Session;
import io.github.jetonstore.Tenant;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.stream.Stream;
import org.keycloak.models.KeycloakSessionFactory;

/**
 * Ends the sessions and families that remain of a login after a revocation in Jeton. The cluster
 * itself only ends what is bound to the revoked session, and would list the rest as active. Every
 * Keycloak server does this work, so each write must be safe to repeat.
 */
final class MirrorCleanup {
  private static final String REVOKED = LoginMirrors.KEYCLOAK_REASON_PREFIX + LoginMirrors.REVOKED;
  private static final String REPLACED =
      LoginMirrors.KEYCLOAK_REASON_PREFIX + LoginMirrors.REPLACED;

  private final KeycloakSessionFactory keycloak;
  private final SealedRecords records;
  private final Tenant reader;

  /** Creates the cleanup for one revocation, which the reads of {@code reader} must include. */
  MirrorCleanup(KeycloakSessionFactory keycloak, SealedRecords records, Tenant reader) {
    this.keycloak = keycloak;
    this.records = records;
    this.reader = reader;
  }

  /** Returns whether the session has ended only because another session has replaced it. */
  boolean isReplaced(String session) {
    return !session.equals(ContinuationIds.sidOf(session))
        && findSession(session).flatMap(Session::ended).orElse(null)
            instanceof Refusal.Revoked revocation
        && revocation.reason().equals(REPLACED);
  }

  void afterSessionEnd(String session) {
    // End the sessions directly, because a suspension hides their logins from Keycloak.
    for (UserSessionData login : logins(reader, ContinuationIds.sidOf(session))) {
      if (login.id.equals(session) || login.continuations().contains(session)) {
        login.continuations().forEach(this::endSession);
      }
      verify(login);
    }
    findSession(session).ifPresent(this::endRemainder);
  }

  void afterSessionCutoff(RevocationChange.Cutoff cutoff) {
    for (UserSessionData login : logins(reader, ContinuationIds.sidOf(cutoff.session()))) {
      if (revokesPredecessor(cutoff, login)) {
        login.continuations().forEach(this::endSession);
      }
      verify(login);
    }
    findSession(cutoff.session()).ifPresent(this::endRemainder);
  }

  /** Ends an offline session if this was its last family. */
  void afterFamilyEnd(Family family) {
    if (Boolean.parseBoolean(family.attributes().get(LoginMirrors.OFFLINE))) {
      findLogin(reader, family.attributes().get(LoginMirrors.SID), true).ifPresent(this::verify);
    }
  }

  /**
   * Returns whether a cutoff revokes the whole session that the login had before its current one.
   */
  private static boolean revokesPredecessor(RevocationChange.Cutoff cutoff, UserSessionData login) {
    return login.mirror != null
        && cutoff.session().equals(login.mirror.predecessor)
        && (cutoff.subject().isEmpty() || cutoff.subject().equals(login.user))
        && cutoff.client().isEmpty()
        && cutoff.device().isEmpty()
        && cutoff.exceptSessions().isEmpty()
        && cutoff.exceptFamilyIds().isEmpty();
  }

  /**
   * If a session was revoked in Jeton, ends the families of its login that are not bound to it.
   * Also ends the sid if no other login uses it, so that local views refuse the access tokens.
   */
  private void endRemainder(Session session) {
    String sid = session.attributes().get(LoginMirrors.SID);
    String offline = session.attributes().get(LoginMirrors.OFFLINE);
    if (sid == null
        || offline == null
        || !(session.ended().orElse(null) instanceof Refusal.Revoked revocation)
        || revocation.cause() == RevocationCause.SUSPENSION
        || revocation.reason().startsWith(LoginMirrors.KEYCLOAK_REASON_PREFIX)
            && !revocation.reason().equals(REVOKED)) {
      return;
    }

    boolean mayMissLogins = mayMissLogins(session.subject());
    List<UserSessionData> remaining = logins(records.tenant(), sid);
    if (remaining.stream().noneMatch(login -> login.offline == Boolean.parseBoolean(offline))) {
      Map<String, String> attributes = Map.of(LoginMirrors.SID, sid, LoginMirrors.OFFLINE, offline);
      reader
          .families()
          .list(new FamilyFilter().subject(session.subject()).attributes(attributes))
          // Single sign-on may be starting a new offline login with this sid.
          .filter(family -> family.createdPosition() < revocation.position())
          .forEach(
              family ->
                  records
                      .write(tenant -> tenant.families().revoke(family.id(), REVOKED))
                      .orElseThrow());
    }

    if (remaining.isEmpty() && !mayMissLogins && !session.id().equals(sid)) {
      endSession(sid);
    }
  }

  /**
   * Returns the stored logins of a sid, including suspended ones. The online login is read first,
   * so that a login which becomes an offline login meanwhile is not missed.
   */
  private List<UserSessionData> logins(Tenant tenant, String sid) {
    return Stream.of(false, true)
        .flatMap(offline -> findLogin(tenant, sid, offline).stream())
        .toList();
  }

  /**
   * Returns whether {@link #logins} may miss a login of the user. It may still be in Keycloak's
   * database, and nodes before release 0.4.0 hide it during a suspension.
   */
  private boolean mayMissLogins(String user) {
    return JetonStoreFactory.running().migration().isPending()
        || records.tenant().access().check(AccessClaims.of(user, "")).orElseThrow()
                instanceof Access.Denied denial
            && denial.cause() == RevocationCause.SUSPENSION;
  }

  private Optional<UserSessionData> findLogin(Tenant tenant, String sid, boolean offline) {
    RecordKey key = records.key(Logins.kind(offline).name(), sid);
    return SealedRecords.valueIfFound(tenant.records().includingSuspended().get(key))
        .map(stored -> records.open(stored, UserSessionData.class));
  }

  private Optional<Session> findSession(String id) {
    return SealedRecords.valueIfFound(reader.sessions().get(id));
  }

  /** Removes what was revoked of a login. {@link Logins#find} does that when it loads the login. */
  private void verify(UserSessionData login) {
    Jobs.inRealm(
        keycloak,
        login.realm,
        (job, realm) -> new Logins(job).find(realm, login.id, login.offline));
  }

  private void endSession(String id) {
    records.write(tenant -> tenant.sessions().end(id, REVOKED)).orElseThrow();
  }
}
