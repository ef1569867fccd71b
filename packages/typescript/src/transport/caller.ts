/** Calls one operation: on one node after the other, under one name, until there is an answer. */

import { now, sleep, within } from "../clock.js";
import { invalid, malformed } from "../error.js";
import { TIMEOUT_MS_MAX } from "../settings.js";
import { unlimited, type CallOptions } from "./call-options.js";
import { failureIn, LATE, wordsOf, type Decoder } from "./connection.js";
import type {
  AnyRequest,
  Attempt,
  Kind,
  NoAnswer,
  Outcome,
  RequestOf,
  ResponseOf,
} from "./operation.js";
import { Retry, type Repeat } from "./retry.js";
import type { Node, Router } from "./router.js";

/** What a call needs to know besides. */
export interface Way extends CallOptions {
  readonly repeat: Repeat;
  /** How long the first attempt may take. Default: as the client was set up. */
  readonly paceMs?: number | undefined;
  /** When it has to be over, where others may put that off. Default: by `timeoutMs`. */
  readonly deadline?: (() => number) | undefined;
  /** When the call began, from which its age counts. Default: now. */
  readonly firstAt?: number;
  /** Prepares the request for an attempt. */
  readonly prepare?: (() => void) | undefined;
}

/** Sends the calls of one client, and repeats them as far as that is safe. */
export class Caller {
  readonly router: Router;
  /** What has to be done before the client is closed. */
  readonly unfinished = new Set<Promise<unknown>>();

  constructor(router: Router) {
    this.router = router;
  }

  /** When a call has to be over that begins now. */
  deadlineOf({ timeoutMs = this.router.settings.timeoutMs }: CallOptions): number {
    if (!(timeoutMs >= 1)) {
      const problem = `is ${String(timeoutMs)}: give 1 to ${String(TIMEOUT_MS_MAX)} milliseconds`;
      throw invalid({ field: "timeoutMs", problem });
    }
    return now() + Math.min(timeoutMs, TIMEOUT_MS_MAX);
  }

  /** One operation of the pipeline. */
  async call<K extends Kind>(kind: K, request: RequestOf<K>, way: Way): Promise<ResponseOf<K>> {
    // The types ensure that they belong together, but TypeScript can't infer that through a union.
    const operation = { $case: kind, value: request } as AnyRequest;
    const response = await this.#repeat(way, async (node, attempt) => {
      way.prepare?.();
      return await node.pipe.call(operation, attempt, way.signal);
    });
    if (response.$case !== kind) {
      throw malformed("the answer is that of another operation");
    }
    return response.value as ResponseOf<K>;
  }

  /** A call of its own, for what no pipeline carries. */
  unary<T>(path: string, question: Uint8Array, decoder: Decoder<T>, way: Way): Promise<T> {
    return this.#repeat(way, async ({ connection }, { endsAt }) => {
      try {
        const [response] = await connection.ask(path, question, decoder, endsAt - now(), way);
        return { came: "answer", response };
      } catch (error) {
        if (error === LATE) {
          return { came: way.signal?.aborted === true ? "abort" : "timeout", sent: true };
        }
        const failure = failureIn(error);
        return failure === undefined || failure.reason === "TRANSPORT"
          ? { came: "lost", why: wordsOf(error) }
          : { came: "failure", failure };
      }
    });
  }

  /** Repeats attempts as far as that is safe, until one is answered or the time is over. */
  async #repeat<T>(
    way: Way,
    attempt: (node: Node, times: Attempt) => Promise<Outcome<T>>,
  ): Promise<T> {
    const { signal, firstAt = now() } = way;
    unlimited(signal);
    const fixed = way.deadline === undefined ? this.deadlineOf(way) : 0;
    const deadline = way.deadline ?? ((): number => fixed);
    const retry = new Retry(way.repeat, way.paceMs ?? this.router.settings.attemptTimeoutMs);
    let leader: string | undefined;
    for (;;) {
      if (signal?.aborted === true) {
        throw retry.ended("ABORTED", "the call was aborted", signal.reason);
      }
      if (this.router.closed.aborted) {
        throw retry.ended("CLOSED", "the client was closed");
      }
      const endsAt = Math.min(retry.begin(now()), deadline());
      const current = leader === undefined ? this.router.current : undefined;
      const node = current ?? (await this.#find(leader, endsAt, signal));
      const outcome = "pipe" in node ? await attempt(node, { firstAt, endsAt }) : node;
      if (outcome.came === "answer") {
        return outcome.response;
      }
      const from = "pipe" in node ? node : undefined;
      if (from && outcome.came === "failure" && this.router.renews(from, outcome.failure)) {
        continue;
      }
      const endedAt = now();
      const next = retry.judge(outcome, endedAt, deadline() - endedAt);
      if (outcome.came === "abort") {
        // The top of the loop has the words for it.
        continue;
      }
      leader = from && (await this.router.follow(next.leader, from, deadline() - now()));
      // Also after the last attempt: else the next call would find the same silence.
      if (from && (leader !== undefined || next.elsewhere)) {
        this.router.leave(from, causeOf(outcome));
      }
      if (leader === undefined && next.error !== undefined) {
        throw next.error;
      }
      const pauseMs = leader === undefined ? next.pauseMs : retry.hop(next);
      if (pauseMs > 0) {
        await sleep(pauseMs, { signal });
      }
    }
  }

  /** A node to talk to: the leader if its address is known, else the next that answers. */
  async #find(
    leader: string | undefined,
    endsAt: number,
    signal: AbortSignal | undefined,
  ): Promise<Node | NoAnswer> {
    if (leader !== undefined) {
      // At most half of the time: if this node doesn't answer, another one may.
      const node = await this.router.leader(leader, (endsAt - now()) / 2);
      if (node !== undefined) {
        return node;
      }
    }
    const found =
      this.router.current ??
      (await within(this.router.connect(), endsAt - now(), { signal }))?.value;
    if (signal?.aborted === true) {
      return { came: "abort", sent: false };
    }
    return found ?? { came: "notSent", why: "no endpoint answered in time" };
  }
}

/** Why an attempt gave no answer, for the log. */
function causeOf(outcome: NoAnswer): string {
  if (outcome.came === "failure") {
    return outcome.failure.message;
  }
  return "why" in outcome ? outcome.why : "no answer in time";
}
