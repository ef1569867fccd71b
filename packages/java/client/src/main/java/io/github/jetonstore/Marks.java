package io.github.jetonstore;

import io.github.jetonstore.Access.Basis;
import io.github.jetonstore.RevocationChange.Cutoff;
import io.github.jetonstore.RevocationChange.Resumed;
import io.github.jetonstore.RevocationChange.Suspended;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Optional;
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

  private final Map<List<Object>, Mark> marks = new ConcurrentHashMap<>();
  private volatile boolean whole = true;

  /**
   * One revocation. The end of a suspension is kept, too, so that nothing older restores it.
   *
   * @param until from then on it concerns no token that has not expired. Empty: it has no such end
   */
  private record Mark(
      RevocationChange change,
      RevocationCause cause,
      long position,
      Instant at,
      Optional<Instant> until) {
    Access deny(Basis basis) {
      return new Access.Denied(basis, cause, position, at);
    }

    boolean spares(AccessClaims claims) {
      return change instanceof Cutoff cutoff
          && (cutoff.exceptFamilyIds().contains(claims.familyId())
              || cutoff.exceptSessions().contains(claims.session()));
    }
  }

  /** Whether everything was understood. If not, any token may be revoked. */
  boolean isWhole() {
    return whole;
  }

  int size() {
    return marks.size();
  }

  void take(RevocationNotice notice, RevocationChange change) {
    if (change instanceof RevocationChange.FamilyRevoked one) {
      put(notice, change, one.cause(), "family", one.familyId());
    } else if (change instanceof RevocationChange.SessionEnded one) {
      put(notice, change, RevocationCause.SESSION, "session", one.session());
    } else if (change instanceof Cutoff one) {
      Object[] key = {"cutoff", one.subject(), one.client(), one.device(), one.session()};
      put(notice, change, RevocationCause.CUTOFF, key);
    } else if (change instanceof RevocationChange.ReauthenticationRequired one) {
      put(notice, change, RevocationCause.REAUTHENTICATION, "reauthentication", one.subject());
    } else if (change instanceof RevocationChange.AccessTokenRevoked one) {
      put(notice, change, RevocationCause.ACCESS_TOKEN, "jti", one.id(), one.client());
    } else if (change instanceof Suspended one) {
      put(notice, change, RevocationCause.SUSPENSION, one.what());
    } else if (change instanceof Resumed one) {
      put(notice, change, RevocationCause.SUSPENSION, one.what());
    } else {
      whole = false;
    }
  }

  private void put(
      RevocationNotice notice, RevocationChange change, RevocationCause cause, Object... key) {
    // A suspension lasts until it is taken back. Under a suspended family nothing new is made, and
    // what was made before has expired by the notice's end.
    boolean lasts = change instanceof Suspended it && !(it.what() instanceof Suspendable.OneFamily);
    Optional<Instant> until = lasts ? Optional.empty() : notice.until();
    Mark mark = new Mark(change, cause, notice.position(), notice.at(), until);
    marks.merge(List.of(key), mark, (old, made) -> old.position() <= made.position() ? made : old);
  }

  /** Forgets what concerns no token any more, by the cluster's clock. */
  void forget(Instant now) {
    marks.values().removeIf(mark -> mark.until().filter(until -> !until.isAfter(now)).isPresent());
  }

  /** Judges a token. */
  Access judge(AccessClaims claims) {
    String family = claims.familyId();
    return find("jti", claims.id(), claims.client())
        .map(mark -> mark.deny(Basis.JTI))
        .or(() -> suspension(claims).map(mark -> mark.deny(Basis.SUSPENSION)))
        .or(() -> find("session", claims.session()).map(mark -> mark.deny(Basis.SESSION)))
        .or(() -> find("family", family).map(mark -> mark.deny(Basis.FAMILY)))
        .or(() -> find(new Suspendable.OneFamily(family)).map(mark -> mark.deny(Basis.FAMILY)))
        .or(() -> byAge(claims))
        .orElseGet(Access.Active::new);
  }

  private Optional<Access> byAge(AccessClaims claims) {
    if (claims.position().isPresent()) {
      long position = claims.position().getAsLong();
      return first(claims, mark -> position < mark.position()).map(it -> it.deny(Basis.POSITION));
    }
    // A token that doesn't even name its time may be older than anything.
    Instant issued = claims.issuedAt().orElse(Instant.EPOCH);
    return first(claims, mark -> !issued.isAfter(mark.at().plusMillis(SKEW_MS)))
        .map(mark -> mark.deny(Basis.IAT));
  }

  /** The first cutoff that matches the claims, and applies. */
  private Optional<Mark> first(AccessClaims claims, Predicate<Mark> applies) {
    List<Mark> found = new ArrayList<>();
    find("reauthentication", claims.subject()).ifPresent(found::add);
    // For each claim, a cutoff has either its value or no name.
    for (String subject : List.of("", claims.subject())) {
      for (String client : List.of("", claims.client())) {
        for (String device : List.of("", claims.device())) {
          for (String session : List.of("", claims.session())) {
            find("cutoff", subject, client, device, session).ifPresent(found::add);
          }
        }
      }
    }
    found.removeIf(mark -> mark.spares(claims));
    return found.stream().filter(applies).min(Comparator.comparing(Mark::position));
  }

  private Optional<Mark> suspension(AccessClaims claims) {
    return Stream.of(
            find(new Suspendable.Subject(claims.subject())),
            find(new Suspendable.Client(claims.client())),
            find(new Suspendable.WholeTenant()))
        .flatMap(Optional::stream)
        .min(Comparator.comparing(Mark::position));
  }

  private Optional<Mark> find(Object... key) {
    return Optional.ofNullable(marks.get(List.of(key)))
        .filter(mark -> !(mark.change() instanceof Resumed));
  }
}
