package io.github.jetonstore.spring;

import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.OwnRevocation;
import io.github.jetonstore.Tenant;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import org.springframework.security.web.util.matcher.IpAddressMatcher;

/**
 * The revocations that one request has made. They must not end the login that the same request
 * creates, as in a password change. That login therefore gets the revocation's position.
 */
final class OwnRevocations {
  /** The only criteria that a new login of the starter can match. */
  private static final Set<String> MATCHABLE =
      Set.of("subject", "client", "ip", "createdBeforeUnixMs");

  private final Tenant tenant;
  private final String address;
  private final Instant requestStartedAt;
  private final List<OwnRevocation> revocations = new CopyOnWriteArrayList<>();

  /** The address is the one that the request's logins are stored with, and may be empty. */
  OwnRevocations(Tenant tenant, String address, Instant requestStartedAt) {
    this.tenant = tenant;
    this.address = address;
    this.requestStartedAt = requestStartedAt;
  }

  void add(OwnRevocation revocation) {
    revocations.add(revocation);
  }

  /** Moves a position past the revocations that have logged the user out everywhere. */
  long skipLogouts(long start, String user) {
    return latest(start, matching(user, "").stream().filter(own -> !isPartial(own)).toList());
  }

  /**
   * Moves a position past the narrower revocations, unless the user was logged out since then.
   *
   * @param client the login's OAuth client, or "" if it has none
   */
  long skipPartial(long start, String user, String client) {
    List<OwnRevocation> partial =
        matching(user, client).stream()
            .filter(own -> isPartial(own) && own.position() > start)
            .toList();
    if (partial.isEmpty() || !BrowserLogin.isSubject(user)) {
      return start;
    }

    // Omit the client if this request's own revocation would deny the check by that name.
    boolean namesClient = partial.stream().anyMatch(own -> own.criteria().containsKey("client"));
    AccessClaims claims = AccessClaims.of(user, namesClient ? "" : client).withPosition(start);
    return tenant.access().check(claims).orElseThrow().isActive() ? latest(start, partial) : start;
  }

  private List<OwnRevocation> matching(String user, String client) {
    return revocations.stream().filter(own -> mayMatch(own.criteria(), user, client)).toList();
  }

  private boolean mayMatch(Map<String, Object> criteria, String user, String client) {
    return MATCHABLE.containsAll(criteria.keySet())
        && criteria.getOrDefault("subject", user).equals(user)
        && criteria.getOrDefault("client", client).equals(client)
        && (!(criteria.get("ip") instanceof String range) || mayContainAddress(range))
        && (!(criteria.get("createdBeforeUnixMs") instanceof String time) || isAfterStart(time));
  }

  private boolean isAfterStart(String unixMs) {
    return Long.parseLong(unixMs) >= requestStartedAt.toEpochMilli();
  }

  private boolean mayContainAddress(String range) {
    try {
      return !address.isEmpty() && new IpAddressMatcher(range).matches(address);
    } catch (IllegalArgumentException unknownNotation) {
      // Unlike the cluster, Spring rejects an IPv4-mapped range, and an address with a port.
      return true;
    }
  }

  private static boolean isPartial(OwnRevocation revocation) {
    return !Set.of("subject").containsAll(revocation.criteria().keySet());
  }

  private static long latest(long start, List<OwnRevocation> revocations) {
    return revocations.stream().mapToLong(OwnRevocation::position).reduce(start, Math::max);
  }
}
