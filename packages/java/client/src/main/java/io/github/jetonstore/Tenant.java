package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.List;

/**
 * The operations of one tenant. Calls block until there is an answer; make them from as many
 * threads as you like. To stop a call, interrupt its thread.
 *
 * <p>The {@code with…} and {@code reading…} methods return another view of the same tenant, with
 * other rules for its calls.
 */
public final class Tenant {
  private final Scope scope;

  Tenant(Scope scope) {
    this.scope = scope;
  }

  /** Its name. */
  public String name() {
    return scope.tenant();
  }

  /**
   * The same tenant in its strict form, which every new program should use. It throws the refusals
   * {@code TENANT_UNKNOWN}, {@code NAME_REUSED} and {@code STALE_REQUEST} as a {@link
   * JetonException}, since they are no user's fault. It also rejects a {@link Flight} whose secret
   * is too short, and a {@link RevokeWhere} with two values for a criterion or a time before 2001.
   */
  public Tenant strict() {
    return new Tenant(scope.strict());
  }

  /**
   * Logs a user out everywhere. Returns the position of the revocation.
   *
   * @throws IllegalArgumentException if the subject is null or empty
   * @throws JetonException unless the logout is in force
   */
  public long logOut(String subject) {
    return logOut(subject, "");
  }

  /** The same with a reason, which later refusals contain. */
  public long logOut(String subject, String reason) {
    Answer<?> answer =
        strict().revocations().revoke(new RevokeWhere().subject(subject).reason(reason));
    answer.orElseThrow();
    return answer.position();
  }

  /**
   * Ends every login of the tenant. It keeps the records that are no logins, such as registered
   * clients, consents, lockouts and used proofs. All nodes must run release 0.4.0 or later.
   *
   * @param reason what later refusals contain. It may be empty
   * @return the position of the revocation
   * @throws JetonException unless the logout is in force
   */
  public long logOutAllUsers(String reason) {
    RevokeWhere allUsers = new RevokeWhere().with("allUsers", true).reason(reason);
    try {
      Answer<?> answer = strict().revocations().revoke(allUsers);
      answer.orElseThrow();
      return answer.position();
    } catch (JetonException e) {
      if (e.isAboutUnknownField("allUsers")) {
        String message = "logOutAllUsers needs release 0.4.0: upgrade all nodes first";
        throw new JetonException("INVALID_REQUEST", message, e);
      }
      throw e;
    }
  }

  /** Calls may take so long, with all retries: at most 10 minutes. */
  public Tenant withTimeout(Duration timeout) {
    return new Tenant(scope.withTimeout(Caller.checked("timeout", timeout)));
  }

  /**
   * Every change through the returned view has this id, 16 random bytes, so use the view for one
   * change. If its outcome is unknown, repeat it within 10 minutes, and it happens once. Repeat a
   * transaction with the same {@link Step} objects. {@link Tokens#issue} draws another family each
   * time: to repeat that, use {@link Step#issue} in a transaction.
   */
  public Tenant withRequestId(byte[] requestId) {
    if (requestId.length != Scope.ID_BYTES) {
      throw new IllegalArgumentException(
          "a request id has 16 random bytes, not " + requestId.length);
    }
    return new Tenant(scope.withRequestId(requestId.clone()));
  }

  /**
   * Reads see at least this position, such as your own write. Default: all that was acknowledged.
   */
  public Tenant readingFrom(long position) {
    return new Tenant(scope.withBound("atLeastPosition", position));
  }

  /** Reads may see data of at most this age, up to a minute. Then each node answers by itself. */
  public Tenant readingWithin(Duration age) {
    return new Tenant(scope.withBound("boundedMaxAgeMs", age));
  }

  /** Refresh tokens. */
  public Tokens tokens() {
    return new Tokens(scope);
  }

  /** Families of refresh tokens. */
  public Families families() {
    return new Families(scope);
  }

  /** Single sign-on sessions. */
  public Sessions sessions() {
    return new Sessions(scope);
  }

  /** Codes and other records. */
  public Records records() {
    return new Records(scope);
  }

  /** Revocation by criteria, and suspension. */
  public Revocations revocations() {
    return new Revocations(scope);
  }

  /** Access tokens. */
  public AccessTokens access() {
    return new AccessTokens(scope);
  }

  /** Locks and single flight. */
  public Locks locks() {
    return new Locks(scope.plain());
  }

  /**
   * The position of everything that was acknowledged until now. Read it when you check a password,
   * and pass it to what you create from that login: a "log out everywhere" in between then counts.
   */
  public long position() {
    JsonObject request = new JsonObject().put("tokens", List.of(new JsonObject()));
    Answer<Done> answer = scope.read("RevocationService/CheckAccess", request, json -> Done.DONE);
    answer.orElseThrow();
    return answer.position();
  }

  /**
   * Performs a single step. Use it with {@link #withRequestId} to retry a login whose outcome is
   * unknown: the same step under the same id creates one family, and returns the same token.
   *
   * @param <T> the type of the step's result
   * @param step the operation to perform
   * @return the step's result, or a refusal
   * @throws JetonException if the request fails or times out
   */
  public <T> Answer<T> perform(Step<T> step) {
    return scope.perform(step);
  }

  /** Performs several steps at one position: all of them take effect, or none. */
  public TransactionResult transact(Transaction transaction) {
    return transaction.send(scope);
  }

  /** Revocations as they happen, each once and in order, from now on. */
  public RevocationWatch watch() {
    return new RevocationWatch(scope, RevocationFeed.NOW);
  }

  /**
   * The same, after a notice of an earlier watch: its {@link RevocationNotice#place}. The place
   * {@code "snapshot"} begins with all revocations that are in force.
   *
   * @throws IllegalArgumentException if the place is null or empty, as one that was never saved
   */
  public RevocationWatch watch(String place) {
    if (place == null || place.isEmpty()) {
      throw new IllegalArgumentException("the place is empty: give a notice's, or \"snapshot\"");
    }
    return new RevocationWatch(scope, place);
  }

  /** A view of all revocations in memory, for resource servers that check every request. */
  public RevocationView view() {
    return view(Duration.ofSeconds(3));
  }

  /** The same. Older than {@code maxStaleness}, it reports no token as active. */
  public RevocationView view(Duration maxStaleness) {
    if (maxStaleness.toMillis() < 1) {
      throw new IllegalArgumentException("maxStaleness is " + maxStaleness + ": give 1 ms or more");
    }
    return new RevocationView(scope.plain().strict(), maxStaleness);
  }

  /**
   * Tokens of other servers that your processes share. Keep one vault per secret.
   *
   * @param secret at least 16 random bytes, the same in all processes. The cluster never receives
   *     them
   * @param others the secrets that it replaces, or will be replaced with: they are read, too
   */
  public Vault vault(byte[] secret, byte[]... others) {
    return new Vault(scope.plain().strict(), secret, others);
  }
}
