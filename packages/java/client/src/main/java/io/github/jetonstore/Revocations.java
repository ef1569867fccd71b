package io.github.jetonstore;

import io.github.jetonstore.RevocationSummary.Matched;
import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.List;
import java.util.function.Consumer;

/** Revokes and suspends by criteria. A change is in force on every node when its call returns. */
public final class Revocations {
  private final Scope scope;

  Revocations(Scope scope) {
    this.scope = scope;
  }

  /**
   * {@return a request that revokes all of the tenant's data, including the records that {@link
   * Tenant#logOutAllUsers} keeps} This method is deliberately outside {@link RevokeWhere}. As a
   * static method of that class, it could be called by mistake at the end of a builder chain, and
   * would discard the chain's criteria.
   */
  public static RevokeWhere wholeTenant() {
    return new RevokeWhere().with("wholeTenant", true);
  }

  /**
   * Revokes everything that matches the criteria, regardless of the number of logins.
   *
   * @param where the criteria to match
   * @return a summary, or a refusal with {@code TENANT_UNKNOWN}, {@code NAME_REUSED} or {@code
   *     STALE_REQUEST}
   * @throws IllegalArgumentException if a {@linkplain Tenant#strict strict} tenant rejects the
   *     criteria
   * @throws JetonException if the request fails or times out
   */
  public Answer<RevocationSummary> revoke(RevokeWhere where) {
    JsonObject request = where.checked(scope);
    return report(
        request, scope.change("RevocationService/RevokeWhere", request, RevocationSummary::of));
  }

  /**
   * Adds a listener for this client's logouts, revocations by criteria and forced reauthentications
   * in this tenant. An adapter needs it to let a request log its user out everywhere and in again.
   *
   * @param listener runs on the revoking thread once the revocation is in force, and stays until
   *     the client is closed. The revoking call throws the listener's exception
   */
  public void addListener(Consumer<OwnRevocation> listener) {
    JsonObject.requireNonNull("listener", listener);
    var listeners = scope.caller().revocationListeners;
    listeners.add(
        (tenant, revocation) -> {
          if (tenant.equals(scope.tenant())) {
            listener.accept(revocation);
          }
        });
  }

  private <T> Answer<T> report(JsonObject request, Answer<T> answer) {
    if (answer instanceof Answer.Accepted) {
      OwnRevocation revocation = OwnRevocation.of(answer.position(), request);
      for (var listener : scope.caller().revocationListeners) {
        listener.accept(scope.tenant(), revocation);
      }
    }
    return answer;
  }

  /**
   * Reads the progress of a revocation.
   *
   * @param position the position that {@link #revoke} returned
   * @return the progress, or a refusal with {@code NOT_FOUND}. {@link Answer} lists the codes
   *     common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<RevocationProgress> get(long position) {
    JsonObject request = new JsonObject().put("revocation", position);
    return scope.read("RevocationService/GetRevocation", request, RevocationProgress::of);
  }

  /**
   * Counts the items that {@link #revoke} would revoke now.
   *
   * @param where the criteria to match
   * @return the counts, or a refusal with {@code TENANT_UNKNOWN}
   * @throws IllegalArgumentException if a {@linkplain Tenant#strict strict} tenant rejects the
   *     criteria
   * @throws JetonException if the request fails or times out
   */
  public Answer<Matched> count(RevokeWhere where) {
    JsonObject request = where.checked(scope).put("tenant", scope.tenant()).put("dryRun", true);
    return Step.answer(
        scope.sendRead("RevocationService/RevokeWhere", request, Duration.ZERO),
        json -> Matched.of(Step.outcome(json, "matched")));
  }

  /**
   * Waits until all nodes have applied a position, so that even stale reads include it.
   *
   * @param position the position to wait for
   * @param wait the maximum wait
   * @return the addresses of the nodes that didn't confirm in time
   * @throws JetonException if the request fails or times out
   */
  public List<String> waitForAll(long position, Duration wait) {
    JsonObject request = new JsonObject().put("position", position).put("waitMs", wait);
    JsonObject response = scope.sendRead("RevocationService/WaitForAll", request, wait);
    return Step.requireAnyField(response, "pending").objects("pending").stream()
        .map(node -> node.text("clientAddr"))
        .toList();
  }

  /**
   * Revokes everything derived from a user's earlier logins, so that the user must log in again.
   *
   * @param subject the user's id ({@code sub})
   * @param reason your explanation, which the cluster returns when it later refuses an affected
   *     token or session. May be empty
   * @return {@link Done#DONE}, or a refusal with {@code TENANT_UNKNOWN}, {@code NAME_REUSED} or
   *     {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<Done> requireReauthentication(String subject, String reason) {
    JsonObject request = new JsonObject().put("subject", subject).put("reason", reason);
    return report(
        request,
        scope.change("RevocationService/RequireReauthentication", request, json -> Done.DONE));
  }

  /**
   * Blocks a user, client, family or tenant until {@link #resume} is called.
   *
   * @param what the user, OAuth client, family or tenant that the suspension applies to
   * @param reason your explanation, which the cluster returns when it later refuses an affected
   *     token or session. May be empty
   * @return true if the target was already suspended, or a refusal with {@code NOT_FOUND}, {@code
   *     REVOKED} or {@code EXPIRED}. {@link Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Boolean> suspend(Suspendable what, String reason) {
    JsonObject request =
        new JsonObject().put("what", SuspendableFormat.write(what)).put("reason", reason);
    return scope.change("RevocationService/Suspend", request, json -> json.flag("already"));
  }

  /**
   * Lifts a suspension.
   *
   * @param what the user, OAuth client, family or tenant that the suspension applies to
   * @return true if the target was not suspended, or a refusal with {@code NOT_FOUND}, {@code
   *     REVOKED} or {@code EXPIRED}. {@link Answer} lists the codes common to all calls
   * @throws JetonException if the request fails or times out
   */
  public Answer<Boolean> resume(Suspendable what) {
    JsonObject request = new JsonObject().put("what", SuspendableFormat.write(what));
    return scope.change("RevocationService/Resume", request, json -> json.flag("already"));
  }

  /**
   * Sends an OpenID CAEP event about a user.
   *
   * @param subject the user's id ({@code sub})
   * @param event the event type, such as {@code credential-change}
   * @param details the event's fields as JSON
   * @return {@link Done#DONE}, or a refusal with {@code TENANT_UNKNOWN}, {@code NAME_REUSED} or
   *     {@code STALE_REQUEST}
   * @throws JetonException if the request fails or times out
   */
  public Answer<Done> sendSignal(String subject, String event, String details) {
    JsonObject request =
        new JsonObject().put("subject", subject).put("event", event).put("details", details);
    return scope.change("RevocationService/SendSignal", request, json -> Done.DONE);
  }
}
