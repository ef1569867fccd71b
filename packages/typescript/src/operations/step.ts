/**
 * An operation, described once: its request, and how to read its answer. It can be a call of its own, or a step of
 * a transaction.
 */

import { blank, fieldsOf, isMissing, misplaced, overlooked, usable } from "../arguments.js";
import { invalid, JetonError, malformed } from "../error.js";
import type { ReadMark } from "../generated/jeton/v1/token.js";
import type { TransactOperation } from "../generated/jeton/v1/transaction.js";
import type { Consistency, Refusal } from "../generated/jeton/v1/types.js";
import { refusalOf, refused, type Refused } from "../refusal.js";
import type { CallOptions } from "../transport/call-options.js";
import type { Caller, Way } from "../transport/caller.js";
import type { Kind, RequestOf, ResponseOf } from "../transport/operation.js";
import { randomBytes } from "../random.js";
import type { Page, PageOptions } from "./pages.js";

/** Bytes of a request's name. */
const NAME_BYTES = 16;

/** Refusals that are the fault of the calling server, and say nothing about its user. */
const OWN_FAULTS = ["TENANT_UNKNOWN", "NAME_REUSED", "STALE_REQUEST"];

/** The mistakes that this process has warned of. */
const warned = new Set<string>();

/** A request without the fields that {@link Scope} fills in. @internal */
export type Asked<K extends Kind> = Omit<RequestOf<K>, "tenant" | "request" | "consistency">;

/** The fields in which a response may carry its decision. */
interface Decision {
  readonly position?: bigint;
  readonly read?: ReadMark | undefined;
  readonly outcome?: { readonly $case: string; readonly value: unknown } | undefined;
  readonly refusal?: Refusal | undefined;
}

/** The value of a response's outcome, if that is no refusal. A response without outcomes is that value itself. */
type Granted<R> = "outcome" extends keyof R
  ? Extract<Exclude<R["outcome"], { $case: "refusal" }>, { value: unknown }>["value"]
  : R;

/** The request, and how to read the answer. @internal */
export interface Planned<K extends Kind, A> {
  readonly kind: K;
  readonly request: Asked<K>;
  /** The roots that the caller has named, for {@link Scope.narrowing}. */
  readonly roots?: object | undefined;
  /** A field that the caller has given, and that has no effect. */
  readonly ignored?: string | undefined;
  /** A method, so that steps of all kinds fit into one list. */
  answer(response: ResponseOf<K>): A;
}

/** Operations that may be steps of a transaction. */
export type StepKind = NonNullable<TransactOperation["operation"]>["$case"];

/** One operation of a transaction. The functions of `step` make them. */
export interface Step<A, K extends StepKind = StepKind> {
  /** What it answers: for types, never there. */
  readonly answered?: A;
  /** Mints and seals what it needs, for a tenant: the same again for the same `requestId`. @internal */
  readonly plan: (tenant: string, requestId?: Uint8Array) => Planned<K, A>;
}

/** A step of any kind. */
export interface AnyStep {
  readonly answered?: { readonly outcome: string };
  /** @internal */
  readonly plan: (tenant: string, requestId?: Uint8Array) => object;
}

/** What holds for a call that changes something. */
export interface ChangeOptions extends CallOptions {
  /**
   * The name of this change: 16 random bytes. Default: drawn for the call, kept for its own
   * retries. A caller that sets it can repeat the call after an unknown outcome without doing it
   * twice.
   */
  readonly requestId?: Uint8Array | undefined;
}

/** What holds for a call that revokes or suspends something. Later refusals contain the reason. */
export type ReasonOptions = ChangeOptions & { readonly reason?: string | undefined };

/** The answer to a change that has no result but its position. */
export type Done<Outcome extends string> = { outcome: Outcome; position: bigint } | Refused;

/** How fresh a read must be. */
export interface ReadOptions extends CallOptions {
  /** Sees at least this position: read your own writes. Default: all that was acknowledged before. */
  readonly atLeast?: bigint | undefined;
  /** May be this old, at most 60,000 ms: then any node answers by itself. */
  readonly maxAgeMs?: number | undefined;
}

/** Where an answer was read, and how old it may be by monotonic clocks. */
export interface ReadAt {
  readonly position: bigint;
  readonly ageMs: number | undefined;
}

/** Calls operations in the name of one tenant. All their options and responses pass here. @internal */
export class Scope {
  readonly caller: Caller;
  readonly tenant: string;
  readonly isStrict: boolean;

  constructor(caller: Caller, tenant: string, isStrict: boolean) {
    this.caller = caller;
    this.tenant = tenant;
    this.isStrict = isStrict;
  }

  /** Throws the error of a mistake if the tenant is strict. Otherwise warns once of this sort of mistake. */
  mistake(sort: "refusal" | "criterion" | "secret" | "option" | "time", error: JetonError): void {
    if (this.isStrict) {
      throw error;
    }
    if (!warned.has(sort)) {
      warned.add(sort);
      this.caller.router.log(
        `${error.message}. Call client.tenant(name).strict() to make this an error`,
      );
    }
  }

  /** Checks that each criterion, filter or root that is named has a value. `empty` fails on every tenant. */
  narrowing(named: object, empty = blank(named, (it) => it === "")): void {
    if (empty.length > 0) {
      throw invalid(...empty);
    }
    const missing = [...blank(named, isMissing), ...overlooked(named)];
    if (missing.length > 0) {
      this.mistake("criterion", invalid(...missing));
    }
  }

  /** Reports a field that has no effect, if there is one. */
  ignoring(field: string | undefined): void {
    if (field !== undefined) {
      this.mistake("option", invalid({ field, problem: "has no effect in this place" }));
    }
  }

  /** Returns the options of a call, after checking that they are usable, and that none belongs to another call. */
  checked<T extends CallOptions>(options: T, call: string): T {
    this.ignoring(misplaced(usable(options, "options"), call));
    return options;
  }

  /** Checks the options of a call that begins now and names its own requests. Returns when it has to be over. */
  deadlineOf(options: ChangeOptions, call: string): number {
    this.ignoring(this.checked(options, call).requestId ? "requestId" : undefined);
    return this.caller.deadlineOf(options);
  }

  /** Calls one that changes something. */
  async change<A, K extends StepKind>(
    step: Step<A, K>,
    options?: ChangeOptions,
    way?: Partial<Way>,
  ): Promise<A> {
    const planned = step.plan(this.tenant, options?.requestId);
    this.narrowing(planned.roots ?? {});
    this.ignoring(planned.ignored);
    return planned.answer(await this.send(planned.kind, planned.request, options, way));
  }

  /** Gives a request its name, and sends it until it is answered. */
  async send<K extends Kind>(
    kind: K,
    request: Asked<K>,
    options: ChangeOptions = {},
    way?: Partial<Way>,
  ): Promise<ResponseOf<K>> {
    const id = this.checked(options, kind).requestId ?? randomBytes(NAME_BYTES);
    if (id.length !== NAME_BYTES) {
      const problem = `has ${String(id.length)} bytes instead of ${String(NAME_BYTES)}`;
      throw invalid({ field: "requestId", problem });
    }
    Object.assign(request, { request: { id, ageMs: 0n } });
    return await this.#call(kind, request, { ...fieldsOf(options), ...way, repeat: "named" });
  }

  /** Sends a read until it is answered. */
  async read<K extends Kind>(
    kind: K,
    request: Asked<K>,
    options: ReadOptions = {},
    way?: Partial<Way>,
  ): Promise<ResponseOf<K>> {
    Object.assign(request, { consistency: consistency(this.checked(options, kind)) });
    return await this.#call(kind, request, { ...fieldsOf(options), ...way, repeat: "read" });
  }

  /** Reads one thing, and returns what `found` makes of it, or the refusal. */
  async find<K extends Kind, const A>(
    kind: K,
    request: Asked<K>,
    options: ReadOptions,
    found: (value: Granted<ResponseOf<K>>) => A,
  ): Promise<(A & ReadAt) | Refused> {
    const { read, outcome }: Decision = await this.read(kind, request, options);
    const at = readAt(read);
    return decided({ position: at.position, outcome }, (value) => {
      return { ...found(value as Granted<ResponseOf<K>>), ...at };
    });
  }

  /** Reads one page of a listing. */
  async page<K extends Kind, T>(
    kind: K,
    request: Omit<Asked<K>, keyof PageOptions>,
    options: ReadOptions & PageOptions,
    items: (page: Granted<ResponseOf<K>>) => readonly T[],
  ): Promise<Page<T> | Refused> {
    const { pageSize, pageToken } = options;
    const whole: object = { ...request, pageSize: pageSize ?? 0, pageToken: pageToken ?? "" };
    return await this.find(kind, whole as Asked<K>, options, (page) => {
      const { nextPageToken } = page as { nextPageToken: string };
      return { outcome: "page", items: items(page), nextPageToken: nextPageToken || undefined };
    });
  }

  async #call<K extends Kind>(kind: K, request: object, way: Way): Promise<ResponseOf<K>> {
    const whole = Object.assign(request, { tenant: this.tenant }) as RequestOf<K>;
    const response = await this.caller.call(kind, whole, way);
    const refusal = refusalIn(response);
    if (refusal === undefined && !isDecided(response)) {
      throw malformed("it has neither a result nor a refusal");
    }
    const { code = "", message = "" } = refusal === undefined ? {} : refusalOf(refusal);
    if (OWN_FAULTS.includes(code)) {
      // The cluster no longer knows whether it has performed a request that is stale.
      const outcomeKnown = code !== "STALE_REQUEST";
      const words = `a call of the tenant ${this.tenant} was refused: ${message}`;
      this.mistake("refusal", new JetonError(code, words, { outcomeKnown }));
    }
    return response;
  }
}

/** Makes a step that draws nothing at random. It answers what `granted` makes of the outcome, or the refusal. @internal */
export function stepOf<K extends StepKind, const A>(
  kind: K,
  request: Asked<K>,
  granted: (value: Granted<ResponseOf<K>>, position: bigint) => A,
  roots?: object,
): Step<A | Refused, K> {
  const answer = (response: ResponseOf<K>): A | Refused => decided(response, granted);
  return { plan: () => ({ kind, request, roots, answer }) };
}

/** Returns what `granted` makes of a response's outcome, or the refusal. @internal */
export function decided<R extends Decision & { readonly position: bigint }, const A>(
  response: R,
  granted: (value: Granted<R>, position: bigint) => A,
): A | Refused {
  const refusal = refusalIn(response);
  if (refusal !== undefined) {
    return refused(refusal, response.position);
  }
  const value = "outcome" in response ? response.outcome?.value : response;
  if (value === undefined) {
    throw malformed("it has neither a result nor a refusal");
  }
  return granted(value as Granted<R>, response.position);
}

/** A response without outcomes shows by its position that the cluster has decided. */
function isDecided(response: Decision): boolean {
  const { outcome, read, position = read?.position } = response;
  return Boolean("outcome" in response ? outcome : position);
}

function refusalIn({ outcome, refusal }: Decision): Refusal | undefined {
  return outcome?.$case === "refusal" ? (outcome.value as Refusal) : refusal;
}

/** How fresh a read must be, as protobuf has it. That has room for one bound, and its default satisfies both. */
export function consistency({ atLeast, maxAgeMs }: ReadOptions): Consistency | undefined {
  if (atLeast !== undefined && maxAgeMs === undefined) {
    return { level: { $case: "atLeastPosition", value: atLeast } };
  }
  if (maxAgeMs !== undefined && atLeast === undefined) {
    return { level: { $case: "boundedMaxAgeMs", value: BigInt(Math.floor(maxAgeMs)) } };
  }
  return undefined;
}

/** Where an answer was read. */
export function readAt(read: ReadMark | undefined): ReadAt {
  const { position = 0n, ageMs } = read ?? {};
  return { position, ageMs: ageMs === undefined ? undefined : Number(ageMs) };
}
