package io.github.jetonstore;

import io.github.jetonstore.Caller.Call;
import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.Set;
import java.util.function.Function;
import java.util.function.LongFunction;

/**
 * Whose data calls are about, and how they are made. All responses pass through it.
 *
 * @param requestId of every change; null: a random one
 * @param consistency of reads; null: they see all that was acknowledged
 */
record Scope(
    Caller caller,
    String tenant,
    boolean isStrict,
    Duration timeout,
    byte[] requestId,
    JsonObject consistency) {
  static final int ID_BYTES = 16;

  /** The start of 2001. An earlier time was made from the wrong unit. */
  static final long UNIX_MS_MIN = 978_307_200_000L;

  /** Refusals that are the server's own trouble, and no user's fault. */
  private static final Set<String> TROUBLES =
      Set.of("TENANT_UNKNOWN", "NAME_REUSED", "STALE_REQUEST");

  /** The same without an id for changes, or rules for reads. */
  Scope plain() {
    return new Scope(caller, tenant, isStrict, timeout, null, null);
  }

  Scope strict() {
    return new Scope(caller, tenant, true, timeout, requestId, consistency);
  }

  /** No call gets more than {@link Caller#TIMEOUT_MAX}. */
  Scope withTimeout(Duration wanted) {
    Duration limited = wanted.compareTo(Caller.TIMEOUT_MAX) < 0 ? wanted : Caller.TIMEOUT_MAX;
    return new Scope(caller, tenant, isStrict, limited, requestId, consistency);
  }

  Scope withRequestId(byte[] requestId) {
    return new Scope(caller, tenant, isStrict, timeout, requestId, consistency);
  }

  Scope withBound(String name, Object value) {
    JsonObject bounds = consistency == null ? new JsonObject() : consistency.copy();
    return new Scope(caller, tenant, isStrict, timeout, requestId, bounds.put(name, value));
  }

  /** Performs a step by itself. */
  <T> Answer<T> perform(Step<T> step) {
    Step.Plan<T> plan = step.plan(this);
    return change(step.method, plan.request().copy(), plan.value());
  }

  /** Reads something. */
  <T> Answer<T> read(String method, JsonObject request, Function<JsonObject, T> value) {
    return Step.answer(read(method, request, Duration.ZERO), value);
  }

  /** Reads something that the node may wait for. */
  JsonObject read(String method, JsonObject request, Duration wait) {
    // A request has room for one bound. The default satisfies both.
    if (consistency != null && consistency.members().size() == 1) {
      request.put("consistency", consistency);
    }
    return ask(method, request.put("tenant", tenant), wait);
  }

  /** The same as the request stands there: without tenant and consistency. */
  JsonObject ask(String method, JsonObject request, Duration wait) {
    byte[] body = request.write();
    return call(method, true, wait, age -> body);
  }

  /** Changes something. All attempts have one name, so that it happens once. */
  <T> Answer<T> change(String method, JsonObject request, Function<JsonObject, T> value) {
    return Step.answer(change(method, request, Duration.ZERO), value);
  }

  /** Changes something that the node may wait with. */
  JsonObject change(String method, JsonObject request, Duration wait) {
    JsonObject name =
        new JsonObject().put("id", requestId == null ? RandomBytes.draw(ID_BYTES) : requestId);
    request.put("tenant", tenant);
    return call(method, false, wait, age -> request.put("request", name.put("ageMs", age)).write());
  }

  private JsonObject call(String method, boolean isRead, Duration wait, LongFunction<byte[]> body) {
    JsonObject response =
        caller.call(new Call("/v1/" + method, isRead, timeout.toMillis(), wait.toMillis(), body));
    JsonObject refusal = response.object("refusal");
    String code = refusal.text("code").replace("CODE_", "");
    if (TROUBLES.contains(code)) {
      // A request that is too old to be recognized may have had an effect long ago.
      boolean isKnown = !code.equals("STALE_REQUEST");
      throwIfStrict("refusal", new JetonException(code, refusal.text("message"), false, isKnown));
    }
    return response;
  }

  /**
   * A tenant that is not strict keeps the result of release 0.2.0, and warns once for each topic.
   */
  void throwIfStrict(String topic, RuntimeException error) {
    if (isStrict) {
      throw error;
    }
    String advice = "; call tenant.strict(), which throws this as an error";
    Log.warnOnce(topic, error.getMessage() + advice);
  }
}
