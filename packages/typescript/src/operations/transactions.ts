/**
 * Transactions: several operations that either all take effect at one log position, or have no
 * effect.
 */

import { requireArray, validated } from "../arguments.js";
import { invalid, malformed } from "../error.js";
import type {
  Comparison,
  TransactAnswer,
  TransactOperation,
} from "../generated/jeton/v1/transaction.js";
import { refused, type Refused } from "../refusal.js";
import type { Lease } from "../locks/lease.js";
import { digestOf, type Key } from "../tokens/digest.js";
import type { OpaqueToken } from "../tokens/opaque-token.js";
import type { RefreshToken } from "../tokens/refresh-token.js";
import { familyBytes } from "../values.js";
import { revokeFamily, updateFamily } from "./families.js";
import type { NewFamily } from "./family.js";
import { issue, issueOpaque } from "./issuing.js";
import {
  consume,
  deleteRecord,
  deleteRecords,
  putRecord,
  seenOnce,
  updateRecord,
} from "./records.js";
import {
  refresh,
  refreshOpaque,
  type OpaqueRefreshContext,
  type RefreshContext,
  type Superseded,
} from "./rotation.js";
import { createSession, endSession, touchSession } from "./sessions.js";
import type { AnyStep, ChangeOptions, PreparedRequest, Scope, StepKind } from "./step.js";
import { touch } from "./tokens.js";

/**
 * Creates the steps of a transaction. Each function takes the arguments of the corresponding call. To repeat
 * a transaction with its `requestId`, pass the same step objects: new steps would generate other tokens.
 */
export const step = {
  issue: (family: NewFamily) => issue(family),
  issueOpaque: (family: NewFamily, first: OpaqueToken) => issueOpaque(family, first),
  /** Returns a step that refreshes a native token. A transaction can refresh each family only once. */
  refresh: (token: RefreshToken, context: RefreshContext) => refresh(token, context),
  /** Returns a step that refreshes an opaque token. A transaction can refresh each family only once. */
  refreshOpaque: (token: OpaqueToken, successor: OpaqueToken, context: OpaqueRefreshContext) =>
    refreshOpaque(token, successor, context),
  touch,
  updateFamily,
  revokeFamily,
  putRecord,
  updateRecord,
  deleteRecord,
  /**
   * Returns a step that deletes all records with an index key. In a transaction, this step must
   * come before any step that stores a record with that index key.
   */
  deleteRecords,
  consume,
  seenOnce,
  createSession,
  touchSession,
  endSession,
} as const;

/** A condition of a transaction. Create it with a function of `when`. */
export interface Condition {
  /** @internal */
  readonly comparison: Comparison;
}

/**
 * Creates the conditions of a transaction. Conditions can't refer to record kinds that limit failed
 * lookups.
 */
export const when = {
  /** Requires a readable record with this version and, if given, the creation position `created`. */
  recordVersion: (kind: string, key: Key, version: bigint, created?: bigint): Condition => ({
    comparison: {
      holds: {
        $case: "recordVersion",
        value: { kind, key: digestOf(key), version, createdPosition: created },
      },
    },
  }),
  /** Requires that a read finds the record. A consumed record also satisfies this condition. */
  recordExists: (kind: string, key: Key): Condition => ({
    comparison: { holds: { $case: "recordExists", value: { kind, key: digestOf(key) } } },
  }),
  /** Requires that a read doesn't find the record. */
  recordAbsent: (kind: string, key: Key): Condition => ({
    comparison: { holds: { $case: "recordAbsent", value: { kind, key: digestOf(key) } } },
  }),
  /** Requires that the family is not revoked, suspended or expired. */
  familyAlive: (familyId: string): Condition => ({
    comparison: { holds: { $case: "familyAlive", value: familyBytes(familyId) } },
  }),
  /** Requires that this lease still holds its lock, so that a former holder can't write. */
  held: ({ lock, fence }: Pick<Lease, "lock" | "fence">): Condition => ({
    comparison: { holds: { $case: "lockHeld", value: { lock, fence } } },
  }),
} as const;

/** Steps of any kind. */
export type Steps = readonly AnyStep[];

/** The results of a committed transaction's steps, in order. */
export type Answers<S extends Steps> = {
  readonly [Index in keyof S]: Exclude<S[Index]["answered"], Refused | Superseded | undefined>;
};

/** The conditions and steps of a transaction. */
export interface Transaction<S extends Steps, O extends Steps> {
  /** The conditions, which are evaluated in order before any write. */
  readonly when?: readonly Condition[] | undefined;
  /** The steps to run, in order, if all conditions hold. */
  readonly steps: S;
  /** The steps to run, in order, if a condition fails. */
  readonly otherwise?: O | undefined;
}

/** The result of a transaction. */
export type Transacted<S extends Steps, O extends Steps> =
  /** All steps took effect. */
  | {
      readonly outcome: "done";
      readonly answers: Answers<S>;
      readonly position: bigint;
    }
  /** A condition did not hold, and all steps of `otherwise` took effect. */
  | {
      readonly outcome: "otherwise";
      /** The index of the first failed condition. */
      readonly unmet: number;
      readonly answers: Answers<O>;
      readonly position: bigint;
    }
  /**
   * A step was refused, or its refresh token was superseded, so no step took effect. Side effects
   * of the refusal itself, such as a revocation for token reuse, still apply.
   */
  | {
      readonly outcome: "stopped";
      /** The index of the first failed condition. If set, `step` is an index into `otherwise`. */
      readonly unmet: number | undefined;
      readonly step: number;
      readonly answer: Refused | Superseded;
      readonly position: bigint;
    }
  | Refused;

/** Performs a transaction. @internal */
export async function transact<const S extends Steps, const O extends Steps = []>(
  scope: Scope,
  transaction: Transaction<S, O>,
  options?: ChangeOptions,
): Promise<Transacted<S, O>> {
  const plan = (steps: Steps): Plan[] =>
    requireArray(steps, "steps").map((step: Partial<AnyStep> | undefined) => {
      const planned = step?.plan?.(scope.tenant, options?.requestId) as Plan | undefined;
      if (planned === undefined) {
        throw invalid({ field: "steps", problem: "contains a value that is not a step" });
      }
      scope.checkCriteria(planned.roots ?? {});
      scope.reportIgnored(planned.ignored);
      return planned;
    });

  const steps = plan(validated(transaction, "transaction").steps);
  const others = plan(transaction.otherwise ?? []);
  const request = {
    compare: requireArray(transaction.when ?? [], "when").map(({ comparison }) => comparison),
    then: steps.map(operation),
    otherwise: others.map(operation),
  };

  const { position, unmet, outcome } = await scope.send("transact", request, options);
  const branch = unmet === undefined ? steps : others;
  switch (outcome?.$case) {
    case "refusal":
      return refused(outcome.value, position);
    case "stopped": {
      const { operation: index, answer } = outcome.value;
      const stopper = answerOf(branch[index], answer, position) as Refused | Superseded;
      return { outcome: "stopped", unmet, step: index, answer: stopper, position };
    }
    case "done": {
      const results = outcome.value.answers;
      if (results.length !== branch.length) {
        throw malformed("not every step of a transaction was answered");
      }
      const answers = branch.map((planned, index) => answerOf(planned, results[index], position));
      return unmet === undefined
        ? { outcome: "done", answers: answers as Answers<S>, position }
        : { outcome: "otherwise", unmet, answers: answers as Answers<O>, position };
    }
    case undefined:
      throw malformed("a transaction was neither done nor refused");
  }
}

type Plan = PreparedRequest<StepKind, { readonly outcome: string }>;

function operation({ kind, request }: Plan): TransactOperation {
  // A step inherits the transaction's tenant and request id.
  const value = { ...request, tenant: "", request: undefined };
  return { operation: { $case: kind, value } as NonNullable<TransactOperation["operation"]> };
}

function answerOf(
  planned: Plan | undefined,
  result: TransactAnswer | undefined,
  position: bigint,
): { readonly outcome: string } {
  if (planned === undefined || result?.answer?.$case !== planned.kind) {
    throw malformed("a step of a transaction has the answer of another one");
  }
  const response = result.answer.value;
  // If the step's response has no log position of its own, use the transaction's position.
  return planned.answer({ ...response, position: response.position || position });
}
