package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;

/**
 * A lock as it is now.
 *
 * @param holder who holds it. Empty: it is free
 * @param fence of its current grant
 * @param remaining until its lease ends, unless it is renewed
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
