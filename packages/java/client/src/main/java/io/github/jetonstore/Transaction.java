package io.github.jetonstore;

import io.github.jetonstore.json.JsonObject;
import java.time.Duration;
import java.util.ArrayList;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.OptionalInt;

/** A list of steps that take effect atomically, at one position. */
public final class Transaction {
  private final List<JsonObject> conditions = new ArrayList<>();
  private final List<Step<?>> steps = new ArrayList<>();
  private final List<Step<?>> otherwise = new ArrayList<>();

  /** Creates an empty transaction. */
  public Transaction() {}

  /**
   * Adds conditions, which are checked in order before any step runs.
   *
   * @param conditions at most 32 in total
   * @return this object, for chaining
   */
  public Transaction when(When... conditions) {
    List.of(conditions).forEach(condition -> this.conditions.add(condition.json));
    return this;
  }

  /**
   * Adds steps that run in order if all conditions hold.
   *
   * @param steps at most 32 in total
   * @return this object, for chaining
   */
  public Transaction then(Step<?>... steps) {
    this.steps.addAll(List.of(steps));
    return this;
  }

  /**
   * Adds steps that run in order if a condition fails.
   *
   * @param steps at most 32 in total
   * @return this object, for chaining
   */
  public Transaction otherwise(Step<?>... steps) {
    otherwise.addAll(List.of(steps));
    return this;
  }

  /** A step with its prepared request. */
  private record PlannedStep(Step<?> step, Step.Plan<?> plan) {
    JsonObject json() {
      return new JsonObject().put(step.name(), plan.request());
    }

    /** Decodes the step's response, which shares the transaction's position. */
    Answer<?> answer(JsonObject response, long position) {
      JsonObject stepResponse = Step.outcome(response, step.name()).put("position", position);
      return Step.answer(stepResponse, plan.value());
    }
  }

  TransactionResult send(Scope scope) {
    List<PlannedStep> then = plan(steps, scope);
    List<PlannedStep> others = plan(otherwise, scope);
    JsonObject request =
        new JsonObject()
            .put("compare", conditions)
            .put("then", then.stream().map(PlannedStep::json).toList())
            .put("otherwise", others.stream().map(PlannedStep::json).toList());
    JsonObject response = scope.change("TransactionService/Transact", request, Duration.ZERO);
    long position = response.number("position");
    OptionalInt unmet =
        response.has("unmet")
            ? OptionalInt.of((int) response.number("unmet"))
            : OptionalInt.empty();
    List<PlannedStep> branch = unmet.isEmpty() ? then : others;
    if (response.has("refusal")) {
      Refusal refusal = RefusalReader.read(response.object("refusal"));
      return new TransactionResult.Stopped(refusal, null, unmet, position);
    }

    if (response.has("stopped")) {
      JsonObject stopped = response.object("stopped");
      PlannedStep refusedStep = branch.get((int) stopped.number("operation"));
      Refusal refusal = refusal(refusedStep.answer(stopped.object("answer"), position));
      return new TransactionResult.Stopped(refusal, refusedStep.step(), unmet, position);
    }

    List<JsonObject> answers = Step.outcome(response, "done").objects("answers");
    if (answers.size() != branch.size()) {
      throw JetonException.malformed("not every step of the transaction was answered");
    }
    Map<Step<?>, Object> values = new IdentityHashMap<>();
    for (int step = 0; step < answers.size(); step++) {
      PlannedStep planned = branch.get(step);
      values.put(planned.step(), planned.answer(answers.get(step), position).orElseThrow());
    }
    return new TransactionResult.Performed(values, unmet, position);
  }

  private static List<PlannedStep> plan(List<Step<?>> steps, Scope scope) {
    return steps.stream().map(step -> new PlannedStep(step, step.plan(scope))).toList();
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
