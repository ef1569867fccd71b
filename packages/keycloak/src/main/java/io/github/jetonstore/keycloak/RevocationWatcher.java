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
 * Follows the revocations that are made in Jeton. They are in force without it: it only notifies
 * OAuth clients, and removes sessions before their next use would.
 */
final class RevocationWatcher {
  private final KeycloakSessionFactory keycloak;
  private final SealedRecords records;
  private final BackchannelLogouts logouts;
  private String place;

  RevocationWatcher(
      KeycloakSessionFactory keycloak, SealedRecords records, BackchannelLogouts logouts) {
    this.keycloak = keycloak;
    this.records = records;
    this.logouts = logouts;
  }

  /** Runs until the server stops or a call fails. The next call continues from there. */
  void watch() {
    Tenant tenant = records.tenant();
    try (RevocationWatch notices = place == null ? tenant.watch() : tenant.watch(place)) {
      for (RevocationNotice notice : notices) {
        if (notice.snapshot() == RevocationNotice.Snapshot.NONE) {
          notice.changes().forEach(it -> follow(tenant.readingFrom(notice.position()), notice, it));
        }
        place = notice.place();
      }
    }
  }

  private void follow(Tenant tenant, RevocationNotice notice, RevocationChange change) {
    if (change instanceof RevocationChange.SessionEnded it) {
      verify(tenant, it.session());
    } else if (change instanceof RevocationChange.Cutoff it && !it.session().isEmpty()) {
      verify(tenant, it.session());
    }
    named(tenant.families(), change)
        .filter(it -> needsLogout(it, notice))
        .forEach(logouts::sendSoon);
  }

  /**
   * The cluster doesn't know that an offline or renamed session belongs to a sid. Reading such a
   * session ends it.
   */
  private void verify(Tenant tenant, String sid) {
    for (boolean offline : List.of(false, true)) {
      SealedRecords.found(tenant.records().get(records.key(Logins.kind(offline).name(), sid)))
          .map(stored -> records.open(stored, UserSessionData.class).realm)
          .ifPresent(
              id ->
                  Jobs.inRealm(
                      keycloak, id, (job, realm) -> new Logins(job).find(realm, sid, offline)));
    }
  }

  /** The families that a change may have ended. */
  private Stream<Family> named(Families families, RevocationChange change) {
    Supplier<FamilyFilter> all = () -> new FamilyFilter().includeEnded();
    if (change instanceof RevocationChange.FamilyRevoked it) {
      return SealedRecords.found(families.get(it.familyId())).stream();
    } else if (change instanceof RevocationChange.SessionEnded it) {
      return families.list(all.get().session(it.session()));
    } else if (change instanceof RevocationChange.ReauthenticationRequired it) {
      return families.list(all.get().subject(it.subject()));
    } else if (!(change instanceof RevocationChange.Cutoff it) || !it.device().isEmpty()) {
      return Stream.empty();
    } else if (!it.session().isEmpty()) {
      return families.list(all.get().session(it.session()));
    } else if (!it.subject().isEmpty()) {
      return families.list(all.get().subject(it.subject()));
    } else {
      List<String> clients = it.client().isEmpty() ? clients() : List.of(it.client());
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

  /** A predicate is older than the notices of its sweep, so a position can't be compared there. */
  private static boolean needsLogout(Family family, RevocationNotice notice) {
    return family.attributes().containsKey(LoginMirrors.SID)
        && family.ended().orElse(null) instanceof Refusal.Revoked by
        && by.position() > 0
        && by.cause() != RevocationCause.SUSPENSION
        && (!by.reason().startsWith(LoginMirrors.BY_KEYCLOAK)
            || by.reason().endsWith(LoginMirrors.REVOKED))
        && (by.position() == notice.position()
            || notice.changes().stream().noneMatch(RevocationChange.Cutoff.class::isInstance));
  }
}
