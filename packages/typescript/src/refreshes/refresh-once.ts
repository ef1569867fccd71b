/**
 * Refreshes that a server answers once, and repeats safely.
 *
 * ```text
 * the client is authenticated ─▶ was this token exchanged just now? ─▶ yes: the same answer
 *                                  └ no: one request in the world asks the server, the others wait for it
 * ```
 *
 * The answer is sealed under the token that was presented, and kept on the cluster: no process has to remember it,
 * and the cluster can't read it. After its grace the server itself sees a used token. Clients in other languages
 * keep the same: `conformance/vectors/refresh-answers.json`.
 */

import { invalid } from "../error.js";
import { LASTING } from "../locks/locks.js";
import type { Tenant } from "../tenant.js";
import { firstHalf } from "../tokens/digest.js";
import type { CallOptions } from "../transport/call-options.js";
import { checkResultMs, hex } from "../values.js";

/** Who presents a refresh token, as far as the server has verified it for this request. */
export interface Presenter {
  /** The client that was authenticated; a public client that was identified. */
  readonly client: string;
  /** The thumbprint of the key that the request has proved: of DPoP (`jkt`) or mutual TLS (`x5t#S256`). */
  readonly key?: string | undefined;
}

/** A refresh token, and who presents it. */
export interface Presented extends Presenter {
  readonly refreshToken: string;
  /** The parameters of the request. Its answer is only repeated for the same `scope` and `resource`. */
  readonly form?: { readonly scope?: unknown; readonly resource?: unknown } | undefined;
}

/** How answers are repeated. */
export interface RepeatOptions extends CallOptions {
  /** For how long the same token gets the same answer: at most 1 h. Default 30 s. */
  readonly graceMs?: number | undefined;
}

/** How long a request may wait for another one, and for the cluster: longer than any failover. */
const TIMEOUT_MS = 30_000;

/** What seals the answer. Anybody can present a token that is too short for a single flight. */
function secretOf(refreshToken: string): string {
  return refreshToken.padEnd(16, "\0");
}

/** The lock of a refresh token, which has its answer. */
export function lockOf(refreshToken: string): string {
  return `refresh/${hex(firstHalf(secretOf(refreshToken)))}`;
}

type Asking = Omit<Presented, "refreshToken">;

/** The scopes and resources that a form asks for, as one text in which order is no matter. */
function askedIn(form: NonNullable<Presented["form"]>): string {
  const wordsOf = (name: "resource" | "scope"): string[] =>
    ([form[name]].flat().join(" ").match(/\S+/gu) ?? []).map((word) => `${name}=${word}`);
  return [...wordsOf("resource"), ...wordsOf("scope")].sort().join(" ");
}

/** An answer as it is kept. */
export function textOf({ client, key, form }: Asking, answer: object): string {
  return JSON.stringify({ client, key, asked: form && askedIn(form), answer });
}

/** Returns the answer for a request like the one that received it first, and nothing for others. */
export function answerFor({ client, key, form }: Asking, text: Uint8Array): object | undefined {
  type Kept = Presenter & { asked?: string; answer: object };
  const kept = JSON.parse(Buffer.from(text).toString()) as Kept;
  const asksSame = form === undefined || kept.asked === undefined || kept.asked === askedIn(form);
  return kept.client === client && kept.key === key && asksSame ? kept.answer : undefined;
}

/**
 * Exchanges a refresh token once, however often it is presented. `refresh` is the server's own exchange: it returns
 * the token endpoint's answer, or nothing if it refuses.
 *
 * Call it only for clients that the server has authenticated.
 *
 * @returns The answer. Nothing: the server refuses, or the answer was for another client, key, scope or resource.
 * @throws what `refresh` throws.
 */
export async function refreshOnce<T extends object>(
  tenant: Tenant,
  presented: Presented,
  refresh: () => Promise<T | undefined>,
  { graceMs: resultTtlMs, timeoutMs = TIMEOUT_MS, signal }: RepeatOptions = {},
): Promise<T | undefined> {
  checkResultMs(resultTtlMs, "graceMs");
  const { refreshToken, client } = presented;
  for (const [field, text] of Object.entries({ refreshToken, client })) {
    // JavaScript callers may pass anything: all of them would be the same client.
    if (typeof (text as unknown) !== "string" || text === "") {
      throw invalid({ field, problem: "is missing" });
    }
  }
  let own: Promise<T | undefined> | undefined;
  const flight = {
    secret: secretOf(refreshToken),
    resultTtlMs,
    timeoutMs,
    signal,
    [LASTING]: true,
  };
  try {
    const { result, shared } = await tenant
      .strict()
      .locks.singleFlight(lockOf(refreshToken), flight, async () => {
        own = (async () => await refresh())();
        const answer = await own;
        if (answer === undefined) {
          throw new Error("the server refused: the next caller asks it again");
        }
        return textOf(presented, answer);
      });
    if (shared) {
      return answerFor(presented, result) as T | undefined;
    }
  } catch (error) {
    if (own === undefined) {
      throw error;
    }
  }
  // Even if it can't be shared: the server has exchanged the token, and only this call has its answer.
  return await own;
}
