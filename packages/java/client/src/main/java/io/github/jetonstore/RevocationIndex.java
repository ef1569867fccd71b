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
 * An in-memory index of the revocations in force. It checks access tokens by the same rules, in the
 * same order, as {@link AccessTokens#check}.
 */
final class RevocationIndex {
  /**
   * The allowed clock skew. A token without a position is denied by a cutoff even if its {@code
   * iat} is up to this long after the cutoff.
   */
  private static final long CLOCK_SKEW_MS = 5_000;

  private final Map<List<Object>, Revocation> revocations = new ConcurrentHashMap<>();
  private volatile boolean isComplete = true;

  /**
   * A revocation, a suspension, or the lifting of a suspension. A lifting is stored so that an
   * older event can't bring the suspension back.
   *
   * @param until the time by which all affected tokens have expired, if there is one
   */
  private record Revocation(
      RevocationChange change,
      RevocationCause cause,
      long position,
      Instant at,
      Optional<Instant> until) {
    Access deny(Basis basis) {
      return new Access.Denied(basis, cause, position, at);
    }

    boolean exempts(AccessClaims claims) {
      return change instanceof Cutoff cutoff
          && (cutoff.exceptFamilyIds().contains(claims.familyId())
              || cutoff.exceptSessions().contains(claims.session()));
    }
  }

  /**
   * Returns whether this library has understood every change that it received. A change of an
   * unknown kind may have revoked any token.
   */
  boolean isComplete() {
    return isComplete;
  }

  int size() {
    return revocations.size();
  }

  void apply(RevocationNotice notice, RevocationChange change) {
    if (change instanceof RevocationChange.FamilyRevoked event) {
      put(notice, change, event.cause(), "family", event.familyId());
    } else if (change instanceof RevocationChange.SessionEnded event) {
      put(notice, change, RevocationCause.SESSION, "session", event.session());
    } else if (change instanceof Cutoff event) {
      Object[] key = {"cutoff", event.subject(), event.client(), event.device(), event.session()};
      put(notice, change, RevocationCause.CUTOFF, key);
    } else if (change instanceof RevocationChange.ReauthenticationRequired event) {
      put(notice, change, RevocationCause.REAUTHENTICATION, "reauthentication", event.subject());
    } else if (change instanceof RevocationChange.AccessTokenRevoked event) {
      put(notice, change, RevocationCause.ACCESS_TOKEN, "jti", event.id(), event.client());
    } else if (change instanceof Suspended event) {
      put(notice, change, RevocationCause.SUSPENSION, event.what());
    } else if (change instanceof Resumed event) {
      put(notice, change, RevocationCause.SUSPENSION, event.what());
    } else {
      isComplete = false;
    }
  }

  private void put(
      RevocationNotice notice, RevocationChange change, RevocationCause cause, Object... key) {
    // A suspension normally stays in this index until it is lifted. Only a family's suspension is
    // dropped at the notice's expiry: a suspended family gets no new access tokens, and its earlier
    // access tokens have expired by then.
    boolean neverExpires =
        change instanceof Suspended match && !(match.what() instanceof Suspendable.OneFamily);
    Optional<Instant> until = neverExpires ? Optional.empty() : notice.until();
    Revocation revocation = new Revocation(change, cause, notice.position(), notice.at(), until);
    revocations.merge(
        List.of(key),
        revocation,
        (old, incoming) -> old.position() <= incoming.position() ? incoming : old);
  }

  /** Removes the revocations whose tokens have all expired by the cluster's clock. */
  void prune(Instant now) {
    revocations
        .values()
        .removeIf(
            revocation -> revocation.until().filter(until -> !until.isAfter(now)).isPresent());
  }

  /** Checks a token's claims against all revocations. */
  Access check(AccessClaims claims) {
    String family = claims.familyId();
    return find("jti", claims.id(), claims.client())
        .map(revocation -> revocation.deny(Basis.JTI))
        .or(() -> suspension(claims).map(revocation -> revocation.deny(Basis.SUSPENSION)))
        .or(
            () ->
                find("session", claims.session()).map(revocation -> revocation.deny(Basis.SESSION)))
        .or(() -> find("family", family).map(revocation -> revocation.deny(Basis.FAMILY)))
        .or(
            () ->
                find(new Suspendable.OneFamily(family))
                    .map(revocation -> revocation.deny(Basis.FAMILY)))
        .or(() -> checkCutoffs(claims))
        .orElseGet(Access.Active::new);
  }

  private Optional<Access> checkCutoffs(AccessClaims claims) {
    if (claims.position().isPresent()) {
      long position = claims.position().getAsLong();
      return earliestCutoff(claims, revocation -> position < revocation.position())
          .map(match -> match.deny(Basis.POSITION));
    }
    // Treat a token without iat as older than every cutoff.
    Instant issued = claims.issuedAt().orElse(Instant.EPOCH);
    return earliestCutoff(
            claims, revocation -> !issued.isAfter(revocation.at().plusMillis(CLOCK_SKEW_MS)))
        .map(revocation -> revocation.deny(Basis.IAT));
  }

  /** Returns the earliest cutoff that matches the claims and satisfies {@code applies}. */
  private Optional<Revocation> earliestCutoff(AccessClaims claims, Predicate<Revocation> applies) {
    List<Revocation> cutoffs = new ArrayList<>();
    find("reauthentication", claims.subject()).ifPresent(cutoffs::add);
    // Each field of a matching cutoff either equals the token's claim or is empty, which matches
    // any value. Look up every such combination.
    for (String subject : List.of("", claims.subject())) {
      for (String client : List.of("", claims.client())) {
        for (String device : List.of("", claims.device())) {
          for (String session : List.of("", claims.session())) {
            find("cutoff", subject, client, device, session).ifPresent(cutoffs::add);
          }
        }
      }
    }
    cutoffs.removeIf(revocation -> revocation.exempts(claims));
    return cutoffs.stream().filter(applies).min(Comparator.comparing(Revocation::position));
  }

  private Optional<Revocation> suspension(AccessClaims claims) {
    return Stream.of(
            find(new Suspendable.Subject(claims.subject())),
            find(new Suspendable.Client(claims.client())),
            find(new Suspendable.WholeTenant()))
        .flatMap(Optional::stream)
        .min(Comparator.comparing(Revocation::position));
  }

  private Optional<Revocation> find(Object... key) {
    return Optional.ofNullable(revocations.get(List.of(key)))
        .filter(revocation -> !(revocation.change() instanceof Resumed));
  }
}
