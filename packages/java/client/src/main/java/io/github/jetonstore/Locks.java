package io.github.jetonstore;

import io.github.jetonstore.Flight.Result;
import io.github.jetonstore.json.JsonObject;
import io.github.jetonstore.sealing.Seal;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/** Locks that end by themselves, and work that one caller does for all. */
public final class Locks {
  /** A grant that took longer than a tenth of its lease is renewed before it is used. */
  private static final int OLD_PART = 10;

  /** How long a caller waits for its result to be published. That continues in the background. */
  private static final long PUBLISH_WAIT_MS = 5_000;

  private final Scope scope;

  Locks(Scope scope) {
    this.scope = scope;
  }

  /** Acquires a lock if it is free. Otherwise the call is refused with {@code HELD}. */
  public Answer<Lease> acquire(String lock) {
    return acquire(new NewLease(lock));
  }

  /** Acquires a lock, or waits for it: first come, first served. */
  public Answer<Lease> acquire(NewLease wanted) {
    long endsAt = MonotonicClock.now() + wanted.wait.toMillis();
    while (true) {
      long sentAt = MonotonicClock.now();
      JsonObject response = ask(wanted, Duration.ofMillis(Math.max(0, endsAt - sentAt)));
      Answer<Lease> answer =
          Step.answer(response, json -> lease(wanted, Step.outcome(json, "granted"), sentAt));
      if (answer instanceof Answer.Accepted<Lease> granted && granted.value() == null) {
        String message = "the lock was granted, and its lease ended before the answer came";
        answer =
            new Answer.Refused<>(new Refusal.Other(Refusal.Code.LOST, message), answer.position());
      }
      if (!answer.isRefusedWith(Refusal.Code.LOST) || MonotonicClock.now() >= endsAt) {
        return answer;
      }
    }
  }

  /** Who holds a lock, and how many wait for it. */
  public Answer<LockState> get(String lock) {
    return scope.read("LockService/GetLock", new JsonObject().put("lock", lock), LockState::of);
  }

  /**
   * Of all callers in any processes, one does the work, and all get its result. If it fails, the
   * next one tries. Callers wait as long as the tenant's timeout allows.
   */
  public <E extends Exception> Result singleFlight(Flight flight, Flight.Work<E> work) throws E {
    if (flight.secret.length < Pepper.BYTES_MIN) {
      scope.throwIfStrict("secret", Pepper.tooShort(flight.secret));
    }
    long deadline = MonotonicClock.now() + scope.timeout().toMillis();
    while (true) {
      Answer<Lease> acquired = acquire(new NewLease(flight.lock).ttl(flight.ttl));
      if (acquired instanceof Answer.Accepted<Lease> granted) {
        return fly(flight, granted.value(), work);
      }
      if (!acquired.isRefusedWith(Refusal.Code.HELD)) {
        acquired.orElseThrow();
      }
      JsonObject seen =
          await(flight, Duration.ofMillis(Math.max(0, deadline - MonotonicClock.now())));
      if (seen.has("landed")) {
        return open(flight, seen);
      }
      if (seen.has("flying") || MonotonicClock.now() >= deadline) {
        String message = "no caller was done with " + flight.lock + " in time";
        throw new JetonException("DEADLINE_EXCEEDED", message, true, true);
      }
    }
  }

  /** The lease of a grant, which is renewed from now on. Null: it has ended already. */
  private Lease lease(NewLease wanted, JsonObject granted, long sentAt) {
    long ttlMs = granted.number("ttlMs");
    // After a wait, nobody knows how much of the lease is left: it counts from a renewal.
    long now = MonotonicClock.now();
    boolean isOld = granted.flag("waited") || now - sentAt > ttlMs / OLD_PART;
    Lease lease = new Lease(scope, wanted, granted.number("fence"), ttlMs, isOld ? now : sentAt);
    try {
      if (isOld && !lease.renewWith(scope)) {
        return null;
      }
    } catch (JetonException e) {
      // Nobody will use this grant: the next caller may have the lock.
      scope.caller().run(lease::close);
      throw e;
    }
    lease.keep();
    return lease;
  }

  private JsonObject ask(NewLease wanted, Duration wait) {
    byte[] id = RandomBytes.draw(Scope.ID_BYTES);
    JsonObject request = wanted.json().copy().put("waitMs", wait);
    try {
      return scope.withRequestId(id).change("LockService/Acquire", request, wait);
    } catch (JetonException e) {
      if (!e.outcomeKnown()) {
        // Nobody waits for it any more. Without this, its place or lease ends by itself.
        JsonObject withdrawal =
            new JsonObject().put("lock", request.text("lock")).put("acquireId", id);
        scope.caller().run(() -> scope.change("LockService/Withdraw", withdrawal, Duration.ZERO));
      }
      throw e;
    }
  }

  private <E extends Exception> Result fly(Flight flight, Lease lease, Flight.Work<E> work)
      throws E {
    CompletableFuture<JetonException> publishing = null;
    try {
      // Another flight may have landed between the question and the grant.
      JsonObject landed = await(flight, Duration.ZERO);
      if (landed.has("landed")) {
        return open(flight, landed);
      }
      byte[] result = work.run(lease);
      lease.forgetListeners();
      // Late work is published, too: the lease may have ended only by this process's clock.
      boolean isLate = !lease.isHeld();
      JsonObject request = new JsonObject().put("lease", lease.name).put("ttlMs", flight.keep);
      request.put("sealedResult", seal(flight, lease.fence()).seal(result, RandomBytes::draw));
      publishing =
          CompletableFuture.supplyAsync(() -> publish(lease, request), scope.caller()::runAlways);
      JetonException e =
          publishing.copy().completeOnTimeout(null, PUBLISH_WAIT_MS, TimeUnit.MILLISECONDS).join();
      if (e != null && (e.reason().equals("INVALID_REQUEST") || e.reason().equals("TOO_LARGE"))) {
        throw new JetonException("INVALID_REQUEST", e.getMessage(), e);
      } else if (e != null && isLate) {
        lease.check();
      }
      return new Result(result, lease.fence(), false);
    } finally {
      if (publishing == null) {
        lease.close();
      }
    }
  }

  /** Keeps the lock until the others can have the result. Returns why they can't, or null. */
  private JetonException publish(Lease lease, JsonObject request) {
    try (lease) {
      Scope patient = scope.withTimeout(Caller.TIMEOUT_MAX);
      patient.change("LockService/Publish", request.put("release", true), it -> it).orElseThrow();
      lease.end();
      return null;
    } catch (JetonException e) {
      return e;
    }
  }

  private JsonObject await(Flight flight, Duration wait) {
    JsonObject request =
        new JsonObject()
            .put("lock", flight.lock)
            .put("afterFence", flight.after)
            .put("waitMs", wait);
    JsonObject response = scope.read("LockService/Await", request, wait);
    return Step.answer(response, json -> Step.having(json, "landed", "flying", "grounded"))
        .orElseThrow();
  }

  private Result open(Flight flight, JsonObject response) {
    JsonObject landed = response.object("landed");
    long fence = landed.number("fence");
    String unreadable = "the result of " + flight.lock + " was sealed under another secret";
    byte[] result =
        seal(flight, fence)
            .open(landed.bytes("sealedResult"))
            .orElseThrow(() -> JetonException.unreadable(unreadable));
    return new Result(result, fence, true);
  }

  private Seal seal(Flight flight, long fence) {
    return Seal.ofFlight(scope.tenant(), flight.lock, fence, flight.secret);
  }
}
