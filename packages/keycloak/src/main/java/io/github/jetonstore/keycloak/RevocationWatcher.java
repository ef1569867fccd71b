package io.github.jetonstore.keycloak;

import io.github.jetonstore.Families;
import io.github.jetonstore.Family;
import io.github.jetonstore.FamilyFilter;
import io.github.jetonstore.Refusal;
import io.github.jetonstore.RevocationCause;
import io.github.jetonstore.RevocationChange;
import io.github.jetonstore.RevocationNotice;
import io.github.jetonstore.RevocationWatch;
import io.github.jetonstore.Tenant;
import java.util.List;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.keycloak.models.KeycloakSessionFactory;
import org.keycloak.models.RealmModel;

/**
 * Watches Jeton's revocations, in order to send back-channel logouts and to remove revoked sessions
 * before their next use. Revocations are enforced even without this class, because each request
 * checks the login that it reads.
 */
final class RevocationWatcher {
  private final KeycloakSessionFactory keycloak;
  private final SealedRecords records;
  private final BackchannelLogouts logouts;
  private String cursor;

  RevocationWatcher(
      KeycloakSessionFactory keycloak, SealedRecords records, BackchannelLogouts logouts) {
    this.keycloak = keycloak;
    this.records = records;
    this.logouts = logouts;
  }

  /**
   * Watches until the server stops or a request fails. The next call resumes at the saved cursor.
   */
  void watch() {
    Tenant tenant = records.tenant();
    try (RevocationWatch notices = cursor == null ? tenant.watch() : tenant.watch(cursor)) {
      for (RevocationNotice notice : notices) {
        if (notice.snapshot() == RevocationNotice.Snapshot.NONE) {
          notice
              .changes()
              .forEach(
                  change -> handleChange(tenant.readingFrom(notice.position()), notice, change));
        }

        cursor = notice.place();
      }
    }
  }

  private void handleChange(Tenant tenant, RevocationNotice notice, RevocationChange change) {
    MirrorCleanup cleanup = new MirrorCleanup(keycloak, records, tenant);
    if (change instanceof RevocationChange.SessionEnded event) {
      if (cleanup.isReplaced(event.session())) {
        return;
      }
      cleanup.afterSessionEnd(event.session());
    } else if (change instanceof RevocationChange.Cutoff event && !event.session().isEmpty()) {
      cleanup.afterSessionCutoff(event);
    }
    affectedFamilies(tenant.families(), change)
        .filter(family -> needsLogout(family, notice))
        .forEach(family -> logouts.sendAsync(family, () -> cleanup.afterFamilyEnd(family)));
  }

  /** Returns the families that a change may have ended. */
  private Stream<Family> affectedFamilies(Families families, RevocationChange change) {
    Supplier<FamilyFilter> all = () -> new FamilyFilter().includeEnded();
    if (change instanceof RevocationChange.FamilyRevoked event) {
      return SealedRecords.valueIfFound(families.get(event.familyId())).stream();
    } else if (change instanceof RevocationChange.SessionEnded event) {
      return families.list(all.get().session(event.session()));
    } else if (change instanceof RevocationChange.ReauthenticationRequired event) {
      return families.list(all.get().subject(event.subject()));
    } else if (!(change instanceof RevocationChange.Cutoff event) || !event.device().isEmpty()) {
      return Stream.empty();
    } else if (!event.session().isEmpty()) {
      return families.list(all.get().session(event.session()));
    } else if (!event.subject().isEmpty()) {
      return families.list(all.get().subject(event.subject()));
    } else {
      List<String> clients = event.client().isEmpty() ? clients() : List.of(event.client());
      return clients.stream().flatMap(client -> families.list(all.get().client(client)));
    }
  }

  private List<String> clients() {
    return Jobs.run(
        keycloak,
        job ->
            job.realms()
                .getRealmsStream()
                .flatMap(RealmModel::getClientsStream)
                .map(ClientNames::of)
                .distinct()
                .toList());
  }

  /**
   * Returns whether this revocation notice requires a back-channel logout for the family.
   *
   * <p>A cutoff notice counts only if its position equals that of the family's revocation.
   * Positions are not compared for other notices, because a background sweep reports the families
   * of a predicate revocation later, at higher positions.
   */
  private static boolean needsLogout(Family family, RevocationNotice notice) {
    return family.attributes().containsKey(LoginMirrors.SID)
        && family.ended().orElse(null) instanceof Refusal.Revoked revocation
        && revocation.position() > 0
        && revocation.cause() != RevocationCause.SUSPENSION
        && (!revocation.reason().startsWith(LoginMirrors.KEYCLOAK_REASON_PREFIX)
            || revocation.reason().endsWith(LoginMirrors.REVOKED)
            || revocation.reason().endsWith(LoginMirrors.SUSPENDED_LOGOUT))
        && (revocation.position() == notice.position()
            || notice.changes().stream().noneMatch(RevocationChange.Cutoff.class::isInstance));
  }
}
