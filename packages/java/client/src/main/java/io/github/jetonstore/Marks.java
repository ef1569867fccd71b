package io.github.jetonstore;

import io.github.jetonstore.Access.Basis;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Predicate;
import java.util.stream.Stream;

/**
 * All revocations that are in force, by what they name, and what they mean for an access token: the
 * same rules, in the same order, as {@link AccessTokens#check}.
 */
final class Marks {
  /**
   * How far clocks may differ: a token that only names its time counts as older than a cutoff if it
   * was issued up to this long after it.
   */
  private static final long SKEW_MS = 5_000;

  private static final Access ACTIVE = new Access.Active();

  private final Map<List<String>, Mark> marks = new ConcurrentHashMap<>();
  private final Set<Names> cutoffs = ConcurrentHashMap.newKeySet();
  private volatile boolean whole = true;

  /**
   * One revocation.
   *
   * @param until from then on it concerns no token that has not expired. Empty: it has no such end
   * @param over whether it was taken back. It stays, so that nothing older restores it
   * @param spared names that it doesn't concern
   */
  private record Mark(
      RevocationCause cause,
      long position,
      Instant at,
      Optional<Instant> until,
      boolean over,
      List<String> spared) {}

  /** Which names a cutoff gives. */
  private record Names(boolean subject, boolean client, boolean device, boolean session) {
    static Names of(String subject, String client, String device, String session) {
      return new Names(
          !subject.isEmpty(), !client.isEmpty(), !device.isEmpty(), !session.isEmpty());
    }
  }

  /** Whether everything was understood. If not, any token may be revoked. */
  boolean isWhole() {
    return whole;
  }

  int size() {
    return marks.size();
  }

  void take(RevocationNotice notice) {
    notice.changes().forEach(change -> take(notice, change));
  }

  private void take(RevocationNotice notice, RevocationChange change) {
    if (change instanceof RevocationChange.FamilyRevoked one) {
      put(notice, one.cause(), List.of("family", one.familyId()));
    } else if (change instanceof RevocationChange.SessionEnded one) {
      put(notice, RevocationCause.SESSION, List.of("session", one.session()));
    } else if (change instanceof RevocationChange.Cutoff one) {
      cutoffs.add(Names.of(one.subject(), one.client(), one.device(), one.session()));
      List<String> spared =
          Stream.concat(
                  one.exceptFamilyIds().stream().map(id -> "family " + id),
                  one.exceptSessions().stream().map(id -> "session " + id))
              .toList();
      Mark mark =
          new Mark(
              RevocationCause.CUTOFF,
              notice.position(),
              notice.at(),
              notice.until(),
              false,
              spared);
      put(List.of("cutoff", one.subject(), one.client(), one.device(), one.session()), mark);
    } else if (change instanceof RevocationChange.ReauthenticationRequired one) {
      put(notice, RevocationCause.REAUTHENTICATION, List.of("reauthentication", one.subject()));
    } else if (change instanceof RevocationChange.AccessTokenRevoked one) {
      put(notice, RevocationCause.ACCESS_TOKEN, List.of("jti", one.id(), one.client()));
    } else if (change instanceof RevocationChange.Suspended one) {
      suspend(notice, one.what(), false);
    } else if (change instanceof RevocationChange.Resumed one) {
      suspend(notice, one.what(), true);
    } else {
      whole = false;
    }
  }

  private void suspend(RevocationNotice notice, Suspendable what, boolean over) {
    // It lasts until it is taken back. Under a suspended family nothing new is made, and what was
    // made before has expired by the notice's end.
    boolean lasts = !over && !(what instanceof Suspendable.OneFamily);
    put(
        List.of("suspended", what.toString()),
        new Mark(
            RevocationCause.SUSPENSION,
            notice.position(),
            notice.at(),
            lasts ? Optional.empty() : notice.until(),
            over,
            List.of()));
  }

  private void put(RevocationNotice notice, RevocationCause cause, List<String> key) {
    put(key, new Mark(cause, notice.position(), notice.at(), notice.until(), false, List.of()));
  }

  private void put(List<String> key, Mark mark) {
    marks.merge(key, mark, (old, made) -> old.position() <= made.position() ? made : old);
  }

  /** Forgets what concerns no token any more, by the cluster's clock. */
  void forget(Instant now) {
    marks.values().removeIf(mark -> mark.until().filter(until -> !until.isAfter(now)).isPresent());
  }

  /** Judges a token. */
  Access judge(AccessClaims claims) {
    return Stream.of(
            find("jti", claims.id(), claims.client()).map(mark -> denied(Basis.JTI, mark)),
            suspension(claims).map(mark -> denied(Basis.SUSPENSION, mark)),
            find("session", claims.session()).map(mark -> denied(Basis.SESSION, mark)),
            find("family", claims.familyId())
                .or(() -> suspended(new Suspendable.OneFamily(claims.familyId())))
                .map(mark -> denied(Basis.FAMILY, mark)))
        .flatMap(Optional::stream)
        .findFirst()
        .orElseGet(() -> byAge(claims));
  }

  private Access byAge(AccessClaims claims) {
    if (claims.position().isPresent()) {
      long position = claims.position().getAsLong();
      return first(claims, mark -> position < mark.position())
          .map(mark -> denied(Basis.POSITION, mark))
          .orElse(ACTIVE);
    }
    // A token that doesn't even name its time may be older than anything.
    Instant issued = claims.issuedAt().orElse(Instant.EPOCH);
    return first(claims, mark -> !issued.isAfter(mark.at().plusMillis(SKEW_MS)))
        .map(mark -> denied(Basis.IAT, mark))
        .orElse(ACTIVE);
  }

  /** The first cutoff that matches the claims, and applies. */
  private Optional<Mark> first(AccessClaims claims, Predicate<Mark> applies) {
    List<Mark> found = new ArrayList<>();
    find("reauthentication", claims.subject()).ifPresent(found::add);
    for (Names names : cutoffs) {
      String subject = names.subject() ? claims.subject() : "";
      String client = names.client() ? claims.client() : "";
      String device = names.device() ? claims.device() : "";
      String session = names.session() ? claims.session() : "";
      // A claim that is missing matches nothing.
      if (names.equals(Names.of(subject, client, device, session))) {
        find("cutoff", subject, client, device, session)
            .filter(mark -> !mark.spared().contains("family " + claims.familyId()))
            .filter(mark -> !mark.spared().contains("session " + claims.session()))
            .ifPresent(found::add);
      }
    }
    return found.stream().filter(applies).min(Comparator.comparing(Mark::position));
  }

  private Optional<Mark> suspension(AccessClaims claims) {
    return Stream.of(
            suspended(new Suspendable.Subject(claims.subject())),
            suspended(new Suspendable.Client(claims.client())),
            suspended(new Suspendable.WholeTenant()))
        .flatMap(Optional::stream)
        .min(Comparator.comparing(Mark::position));
  }

  private Optional<Mark> suspended(Suspendable what) {
    return find("suspended", what.toString());
  }

  private Optional<Mark> find(String... key) {
    return Optional.ofNullable(marks.get(List.of(key))).filter(mark -> !mark.over());
  }

  private static Access denied(Basis basis, Mark mark) {
    return new Access.Denied(basis, mark.cause(), mark.position(), mark.at());
  }
}
