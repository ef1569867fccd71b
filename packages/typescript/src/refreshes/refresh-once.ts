/**
 * Runs each refresh once, and replays its response to retries.
 *
 * ```text
 * the client is authenticated ─▶ was this token exchanged just now? ─▶ yes: the same response
 *                                  └ no: one request runs the exchange, the others wait for it
 * ```
 *
 * The response is sealed under the token that was presented, and kept on the cluster: no process
 * has to remember it, and the cluster can't read it. After the grace period, a request with that
 * token reaches your server, which sees a spent token. Clients in other languages use the same
 * format: `conformance/vectors/refresh-answers.json`.
 */

import { invalid } from "../error.js";
import { MUST_FINISH } from "../locks/locks.js";
import type { Tenant } from "../tenant.js";
import { truncatedSha256 } from "../tokens/digest.js";
import type { CallOptions } from "../transport/call-options.js";
import { checkResultMs, hex } from "../values.js";

/** The verified identity of the client that presents a refresh token. */
export interface Presenter {
  /** The id of the authenticated client, or of an identified public client. */
  readonly client: string;
  /**
   * The thumbprint of the client's proof-of-possession key, from DPoP (`jkt`) or mutual TLS
   * (`x5t#S256`).
   */
  readonly key?: string | undefined;
}

/** A refresh token and the client that presents it. */
export interface Presented extends Presenter {
  /** The refresh token. */
  readonly refreshToken: string;
  /**
   * The request's form parameters. A stored response is replayed only to requests with the same
   * `scope` and `resource`.
   */
  readonly form?: { readonly scope?: unknown; readonly resource?: unknown } | undefined;
}

/** Options for replaying refresh responses. */
export interface RepeatOptions extends CallOptions {
  /** How long the same token gets the same response: at most 1 h. Default 30 s. */
  readonly graceMs?: number | undefined;
}

/**
 * The default timeout for waiting for another request's refresh, and for calls to the cluster. It
 * is long enough for the cluster to elect a new leader.
 */
const DEFAULT_REFRESH_TIMEOUT_MS = 30_000;

/**
 * Returns the secret that encrypts the stored response: the refresh token, padded to the minimum
 * length that `singleFlight` requires.
 */
function secretOf(refreshToken: string): string {
  return refreshToken.padEnd(16, "\0");
}

/**
 * Returns the name of the lock that serializes the refreshes of a token. The cluster stores the
 * token response under the same name.
 */
export function lockOf(refreshToken: string): string {
  return `refresh/${hex(truncatedSha256(secretOf(refreshToken)))}`;
}

type RefreshRequest = Omit<Presented, "refreshToken">;

/** Returns the requested scopes and resources as a canonical, sorted string. */
function canonicalScope(form: NonNullable<Presented["form"]>): string {
  const wordsOf = (name: "resource" | "scope"): string[] =>
    ([form[name]].flat().join(" ").match(/\S+/gu) ?? []).map((word) => `${name}=${word}`);
  return [...wordsOf("resource"), ...wordsOf("scope")].sort().join(" ");
}

/** Serializes a response with the identity and parameters of its request. */
export function textOf({ client, key, form }: RefreshRequest, response: object): string {
  return JSON.stringify({ client, key, asked: form && canonicalScope(form), answer: response });
}

/** Returns the stored response if the request matches the original request, and `undefined` otherwise. */
export function responseFor(
  { client, key, form }: RefreshRequest,
  text: Uint8Array,
): object | undefined {
  type StoredResponse = Presenter & { asked?: string; answer: object };
  const stored = JSON.parse(Buffer.from(text).toString()) as StoredResponse;
  const isSameScope =
    form === undefined || stored.asked === undefined || stored.asked === canonicalScope(form);
  return stored.client === client && stored.key === key && isSameScope ? stored.answer : undefined;
}

/**
 * Exchanges a refresh token once, however often it is presented. Call it only for authenticated clients.
 *
 * @param refresh The server's own exchange. It returns the token response, or `undefined` to refuse.
 * @returns The response, or `undefined` if the server refused, or if the token was exchanged for another client, key,
 * scope or resource.
 * @throws The error of `refresh`.
 * @throws JetonError `INVALID_REQUEST` for an invalid argument, or a reason such as `UNREACHABLE` or
 * `DEADLINE_EXCEEDED` if the call fails.
 */
export async function refreshOnce<T extends object>(
  tenant: Tenant,
  presented: Presented,
  refresh: () => Promise<T | undefined>,
  { graceMs: resultTtlMs, timeoutMs = DEFAULT_REFRESH_TIMEOUT_MS, signal }: RepeatOptions = {},
): Promise<T | undefined> {
  checkResultMs(resultTtlMs, "graceMs");
  const { refreshToken, client } = presented;
  for (const [field, text] of Object.entries({ refreshToken, client })) {
    // Without this check, all callers that omit the client would count as the same client.
    if (typeof (text as unknown) !== "string" || text === "") {
      throw invalid({ field, problem: "is missing" });
    }
  }

  let ownRefresh: Promise<T | undefined> | undefined;
  const flight = {
    secret: secretOf(refreshToken),
    resultTtlMs,
    timeoutMs,
    signal,
    [MUST_FINISH]: true,
  };

  try {
    const { result, shared } = await tenant
      .strict()
      .locks.singleFlight(lockOf(refreshToken), flight, async () => {
        ownRefresh = (async () => await refresh())();
        const response = await ownRefresh;
        if (response === undefined) {
          throw new Error("the server refused: the next caller asks it again");
        }
        return textOf(presented, response);
      });
    if (shared) {
      return responseFor(presented, result) as T | undefined;
    }
  } catch (error) {
    if (ownRefresh === undefined) {
      throw error;
    }
  }

  // Return this call's token response even if it couldn't be stored for other callers. The old
  // refresh token is spent, and only this call has its successor.
  return await ownRefresh;
}
