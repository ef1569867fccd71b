/** Several operations in one entry of the log: all of them take effect at one position, or none. */

import { listed, usable } from "../arguments.js";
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
import type { AnyStep, ChangeOptions, Planned, Scope, StepKind } from "./step.js";
import { touch } from "./tokens.js";

/**
 * The operations that a transaction may have. They take what the calls of their names take. To repeat a transaction
 * under its `requestId`, pass the same steps again: new ones would draw other tokens.
 */
export const step = {
  issue: (family: NewFamily) => issue(family),
  issueOpaque: (family: NewFamily, first: OpaqueToken) => issueOpaque(family, first),
  /** At most once for each family. */
  refresh: (token: RefreshToken, context: RefreshContext) => refresh(token, context),
  /** At most once for each family. */
  refreshOpaque: (token: OpaqueToken, successor: OpaqueToken, context: OpaqueRefreshContext) =>
    refreshOpaque(token, successor, context),
  touch,
  updateFamily,
  revokeFamily,
  putRecord,
  updateRecord,
  deleteRecord,
  /** Before what puts a record that has the index key. */
  deleteRecords,
  consume,
  seenOnce,
  createSession,
  touchSession,
  endSession,
} as const;

/** Something that must hold. The functions of `when` make it. */
export interface Condition {
  /** @internal */
  readonly comparison: Comparison;
}

/** What a transaction may depend on. Not records of kinds that count misses. */
export const when = {
  /** A read shows the record, at this version; with `created` the one that was created there. */
  recordVersion: (kind: string, key: Key, version: bigint, created?: bigint): Condition => ({
    comparison: {
      holds: {
        $case: "recordVersion",
        value: { kind, key: digestOf(key), version, createdPosition: created },
      },
    },
  }),
  /** A read shows the record: a consumed one, too. */
  recordExists: (kind: string, key: Key): Condition => ({
    comparison: { holds: { $case: "recordExists", value: { kind, key: digestOf(key) } } },
  }),
  /** A read doesn't show the record. */
  recordAbsent: (kind: string, key: Key): Condition => ({
    comparison: { holds: { $case: "recordAbsent", value: { kind, key: digestOf(key) } } },
  }),
  /** The family is neither revoked, nor suspended, nor expired. */
  familyAlive: (familyId: string): Condition => ({
    comparison: { holds: { $case: "familyAlive", value: familyBytes(familyId) } },
  }),
  /** This very grant of the lock is held: a holder that has lost it changes nothing any more. */
  held: ({ lock, fence }: Pick<Lease, "lock" | "fence">): Condition => ({
    comparison: { holds: { $case: "lockHeld", value: { lock, fence } } },
  }),
} as const;

/** Steps of any kind. */
export type Steps = readonly AnyStep[];

/** What each step answers when all of them took effect. */
export type Answers<S extends Steps> = {
  readonly [Place in keyof S]: Exclude<S[Place]["answered"], Refused | Superseded | undefined>;
};

/** A transaction. */
export interface Transaction<S extends Steps, O extends Steps> {
  /** Judged in order before anything is changed. */
  readonly when?: readonly Condition[] | undefined;
  /** Performed in order if all conditions hold. */
  readonly steps: S;
  /** Performed in order if one of them doesn't. */
  readonly otherwise?: O | undefined;
}

/** What became of a transaction. */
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
      /** The first condition that did not hold. */
      readonly unmet: number;
      readonly answers: Answers<O>;
      readonly position: bigint;
    }
  /** A step was refused, or its token superseded: none took effect, but what the refusal itself does. */
  | {
      readonly outcome: "stopped";
      /** The first condition that did not hold: the step is one of `otherwise`. */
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
    listed(steps, "steps").map((step: Partial<AnyStep> | undefined) => {
      const planned = step?.plan?.(scope.tenant, options?.requestId) as Plan | undefined;
      if (planned === undefined) {
        throw invalid({ field: "steps", problem: "has something that is no step" });
      }
      scope.narrowing(planned.roots ?? {});
      scope.ignoring(planned.ignored);
      return planned;
    });
  const steps = plan(usable(transaction, "transaction").steps);
  const others = plan(transaction.otherwise ?? []);
  const request = {
    compare: listed(transaction.when ?? [], "when").map(({ comparison }) => comparison),
    then: steps.map(operation),
    otherwise: others.map(operation),
  };
  const { position, unmet, outcome } = await scope.send("transact", request, options);
  const branch = unmet === undefined ? steps : others;
  switch (outcome?.$case) {
    case "refusal":
      return refused(outcome.value, position);
    case "stopped": {
      const { operation: place, answer } = outcome.value;
      const stopper = answerOf(branch[place], answer, position) as Refused | Superseded;
      return { outcome: "stopped", unmet, step: place, answer: stopper, position };
    }
    case "done": {
      const results = outcome.value.answers;
      if (results.length !== branch.length) {
        throw malformed("not every step of a transaction was answered");
      }
      const answers = branch.map((planned, place) => answerOf(planned, results[place], position));
      return unmet === undefined
        ? { outcome: "done", answers: answers as Answers<S>, position }
        : { outcome: "otherwise", unmet, answers: answers as Answers<O>, position };
    }
    case undefined:
      throw malformed("a transaction was neither done nor refused");
  }
}

type Plan = Planned<StepKind, { readonly outcome: string }>;

function operation({ kind, request }: Plan): TransactOperation {
  // Those of the transaction are its own.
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
  // What a step did, it did at the position of all.
  return planned.answer({ ...response, position: response.position || position });
}
