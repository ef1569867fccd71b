package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;

/**
 * The current state of a lock.
 *
 * @param holder the holder's name, or empty if the lock is free
 * @param fence the fencing token of the current lease
 * @param remaining the time until the lease expires without a renewal
 * @param waiters how many callers wait for it
 */
public record LockState(String holder, long fence, Duration remaining, long waiters) {
  static LockState of(JsonObject response) {
    JsonObject json = Step.outcome(response, "lock");
    JsonObject held = json.object("held");
    return new LockState(
        held.text("holder"),
        held.number("fence"),
        held.duration("remainingMs"),
        json.number("waiters"));
  }
}
