package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.ArrayList;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalInt;

/** Steps that take effect together: all of them at one position, or none. */
public final class Transaction {
  private final List<JsonObject> conditions = new ArrayList<>();
  private final List<Step<?>> steps = new ArrayList<>();
  private final List<Step<?>> otherwise = new ArrayList<>();

  /** Without steps yet. */
  public Transaction() {}

  /** Conditions, checked in order before anything changes: at most 32. */
  public Transaction when(When... conditions) {
    List.of(conditions).forEach(condition -> this.conditions.add(condition.json));
    return this;
  }

  /** Performed in order if all conditions hold: at most 32. */
  public Transaction then(Step<?>... steps) {
    this.steps.addAll(List.of(steps));
    return this;
  }

  /** Performed in order if a condition doesn't hold: at most 32. */
  public Transaction otherwise(Step<?>... steps) {
    otherwise.addAll(List.of(steps));
    return this;
  }

  /** A step that has generated and sealed what it needs. */
  private record Planned(Step<?> step, Step.Plan<?> plan) {
    JsonObject json() {
      return new JsonObject().put(step.name(), plan.request());
    }

    /** What each step did, it did at the position of all. */
    Answer<?> answer(JsonObject response, long position) {
      JsonObject own = Step.outcome(response, step.name()).put("position", position);
      return Step.answer(own, plan.value());
    }
  }

  TransactionResult send(Scope scope) {
    List<Planned> then = plan(steps, scope);
    List<Planned> others = plan(otherwise, scope);
    JsonObject request =
        new JsonObject()
            .put("compare", conditions)
            .put("then", then.stream().map(Planned::json).toList())
            .put("otherwise", others.stream().map(Planned::json).toList());
    JsonObject response = scope.change("TransactionService/Transact", request, Duration.ZERO);
    long position = response.number("position");
    OptionalInt unmet =
        response.has("unmet")
            ? OptionalInt.of((int) response.number("unmet"))
            : OptionalInt.empty();
    List<Planned> branch = unmet.isEmpty() ? then : others;
    if (response.has("refusal")) {
      Refusal refusal = RefusalReader.read(response.object("refusal"));
      return new TransactionResult.Stopped(refusal, null, unmet, position);
    }
    if (response.has("stopped")) {
      JsonObject stopped = response.object("stopped");
      Planned stopper = branch.get((int) stopped.number("operation"));
      Refusal refusal = refusal(stopper.answer(stopped.object("answer"), position));
      return new TransactionResult.Stopped(refusal, stopper.step(), unmet, position);
    }
    List<JsonObject> answers = Step.outcome(response, "done").objects("answers");
    if (answers.size() != branch.size()) {
      throw JetonException.malformed("not every step of the transaction was answered");
    }
    Map<Step<?>, Object> values = new IdentityHashMap<>();
    for (int step = 0; step < answers.size(); step++) {
      Planned planned = branch.get(step);
      values.put(planned.step(), planned.answer(answers.get(step), position).orElseThrow());
    }
    return new TransactionResult.Performed(values, unmet, position);
  }

  private static List<Planned> plan(List<Step<?>> steps, Scope scope) {
    return steps.stream().map(step -> new Planned(step, step.plan(scope))).toList();
  }

  private static Refusal refusal(Answer<?> answer) {
    if (answer instanceof Answer.Refused<?> refused) {
      return refused.refusal();
    }
    if (answer.orElseThrow() instanceof Rotation.Superseded<?> newer) {
      String message = "another caller has received a newer token of this family";
      return new Refusal.NotNewest(Refusal.Code.SPENT, message, newer.headGeneration());
    }
    throw JetonException.malformed("a step stopped the transaction without being refused");
  }
}
