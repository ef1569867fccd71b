package io.github.jetonstore;

import io.github.jetonstore.RevocationSummary.Matched;
import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.List;

/** Revokes and suspends by criteria. When a call returns, it is in force on every node. */
public final class Revocations {
  private final Scope scope;

  Revocations(Scope scope) {
    this.scope = scope;
  }

  /**
   * Everything of the tenant, also the records that {@link Tenant#logOutAllUsers} keeps. It is here
   * so that it can't end a chain of criteria by mistake.
   */
  public static RevokeWhere wholeTenant() {
    return new RevokeWhere().with("wholeTenant", true);
  }

  /** Revokes everything that matches, for one login or 100,000. */
  public Answer<RevocationSummary> revoke(RevokeWhere where) {
    return scope.change(
        "RevocationService/RevokeWhere", where.checked(scope), RevocationSummary::of);
  }

  /** A revocation, by the position that {@link #revoke} returned. */
  public Answer<RevocationProgress> get(long position) {
    JsonObject request = new JsonObject().put("revocation", position);
    return scope.read("RevocationService/GetRevocation", request, RevocationProgress::of);
  }

  /** How much {@link #revoke} would revoke now. */
  public Answer<Matched> count(RevokeWhere where) {
    JsonObject request = where.checked(scope).put("tenant", scope.tenant()).put("dryRun", true);
    return Step.answer(
        scope.ask("RevocationService/RevokeWhere", request, Duration.ZERO),
        json -> Matched.of(Step.outcome(json, "matched")));
  }

  /**
   * Waits until all nodes have applied a position: then not even reads of old data are from before
   * it. Returns the addresses of nodes that have not confirmed this in time.
   */
  public List<String> waitForAll(long position, Duration wait) {
    JsonObject request = new JsonObject().put("position", position).put("waitMs", wait);
    JsonObject response = scope.ask("RevocationService/WaitForAll", request, wait);
    return Step.having(response, "pending").objects("pending").stream()
        .map(node -> node.text("clientAddr"))
        .toList();
  }

  /** Revokes what was made from earlier logins of a user, who has to log in again. */
  public Answer<Done> requireReauthentication(String subject, String reason) {
    JsonObject request = new JsonObject().put("subject", subject).put("reason", reason);
    return scope.change("RevocationService/RequireReauthentication", request, json -> Done.DONE);
  }

  /** Blocks something until {@link #resume}. Returns whether it was suspended before. */
  public Answer<Boolean> suspend(Suspendable what, String reason) {
    JsonObject request =
        new JsonObject().put("what", SuspendableFormat.write(what)).put("reason", reason);
    return scope.change("RevocationService/Suspend", request, json -> json.flag("already"));
  }

  /** Ends a suspension. Returns whether it was not suspended. */
  public Answer<Boolean> resume(Suspendable what) {
    JsonObject request = new JsonObject().put("what", SuspendableFormat.write(what));
    return scope.change("RevocationService/Resume", request, json -> json.flag("already"));
  }

  /** Sends an OpenID CAEP event, such as {@code credential-change}, with its fields as JSON. */
  public Answer<Done> sendSignal(String subject, String event, String details) {
    JsonObject request =
        new JsonObject().put("subject", subject).put("event", event).put("details", details);
    return scope.change("RevocationService/SendSignal", request, json -> Done.DONE);
  }
}
