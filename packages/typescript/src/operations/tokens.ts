/** Refresh tokens: issuing, exchanging, checking and revoking them. */

import { fieldsOf, isMissing } from "../arguments.js";
import { now } from "../clock.js";
import { invalid, JetonError } from "../error.js";
import { PresentedToken } from "../generated/jeton/v1/types.js";
import type { Refused } from "../refusal.js";
import { OpaqueToken } from "../tokens/opaque-token.js";
import { RefreshToken } from "../tokens/refresh-token.js";
import { revoked, type Revoked } from "./families.js";
import { binding, familyOf, type Binding, type Family, type NewFamily } from "./family.js";
import { issue, issueOpaque, type FamilyIssued } from "./issuing.js";
import { Operations } from "./operations.js";
import {
  refresh,
  refreshOpaque,
  type OpaqueRefreshContext,
  type OpaqueRefreshed,
  type RefreshContext,
  type Refreshed,
} from "./rotation.js";
import { Sharing } from "./sharing.js";
import {
  decided,
  stepOf,
  type ChangeOptions,
  type Done,
  type ReadAt,
  type ReadOptions,
  type Step,
} from "./step.js";

/** A token of either kind, or its text: texts that begin with `jrt_` are native. */
export type AnyToken = string | RefreshToken | OpaqueToken;

/** Confirms that a token arrived at its client: soon its predecessor is no more answered with it. */
export function touch(token: AnyToken): Step<Done<"confirmed">, "touch"> {
  const request = { token: shown(token) ?? FORGED };
  return stepOf("touch", request, (_, position) => ({ outcome: "confirmed", position }));
}

/** The refreshes under way, by client: its tenant objects come and go. */
const refreshes = new WeakMap<object, Sharing<Refreshed>>();

/** Issues, exchanges, checks and revokes refresh tokens. */
export class Tokens extends Operations {
  /**
   * Makes a family, and issues its first token.
   *
   * After an unknown outcome, call it again. It takes no `requestId`, and makes another family:
   * only the first call knew the first one's token.
   */
  async issue(family: NewFamily, options?: ChangeOptions): Promise<FamilyIssued | Refused> {
    this.scope.ignoring(options?.requestId ? "requestId" : undefined);
    return await this.scope.change(issue(family), { ...fieldsOf(options), requestId: undefined });
  }

  /**
   * Exchanges a token for its successor. However many callers present the same token at once, in
   * however many processes, one rotation happens, and all of them get the identical successor.
   *
   * A text that is no token at all is refused as `NOT_FOUND`, as a forged one is. So is a cookie that
   * isn't there.
   */
  async refresh(
    token: string | RefreshToken,
    context: RefreshContext,
    options: ChangeOptions = {},
  ): Promise<Refreshed> {
    const presented = typeof token === "string" ? RefreshToken.parse(token) : token;
    if (isMissing(presented) || typeof presented === "string") {
      return NO_TOKEN;
    }
    if (!(presented instanceof RefreshToken)) {
      throw invalid(WRONG_TYPE);
    }
    const step = refresh(presented, context);
    if (options.requestId !== undefined) {
      return await this.scope.change(step, options);
    }
    const { client, binding: keys, device, ip, adopt = false }: OpaqueRefreshContext = context;
    const key = [presented.expose(), client, keys?.jkt, keys?.x5tS256, device, ip, adopt];
    const [firstAt, until] = [now(), this.scope.deadlineOf(options, "rotate")];
    const { caller, tenant, isStrict } = this.scope;
    const sharing = refreshes.get(caller) ?? new Sharing<Refreshed>({ stops: true });
    refreshes.set(caller, sharing);
    const { answer, first } = await sharing.ask(
      JSON.stringify([tenant, isStrict, ...key]),
      until,
      options.signal,
      async (deadline, signal) => await this.scope.change(step, { signal }, { deadline }),
    );
    const alone = async (): Promise<Refreshed> =>
      await this.scope.change(step, options, { deadline: () => until, firstAt });
    if (!first && answer.outcome === "refused" && answer.refusal.code === "REVOKED") {
      // It may be from a suspension that ended before this call.
      return await alone();
    }
    if (first || !("token" in answer)) {
      return answer;
    }
    // The shared answer may be older than a logout or rotation that came before this call.
    const left = { signal: options.signal, timeoutMs: Math.max(1, until - now()) };
    const state = await this.validate(answer.token, left).catch((error: unknown) => {
      throw error instanceof JetonError ? Object.assign(error, { outcomeKnown: false }) : error;
    });
    if (state.outcome === "refused") {
      return state.refusal.code === "SPENT" ? await alone() : state;
    }
    return { ...answer, outcome: "replayed" };
  }

  /** Checks whether a token is the newest one of an active family. Never detects reuse. */
  async validate(
    token: AnyToken,
    options: ReadOptions & {
      /** Refuses another client's token. */
      readonly client?: string | undefined;
      readonly binding?: Binding | undefined;
    } = {},
  ): Promise<({ outcome: "active"; family: Family } & ReadAt) | Refused> {
    const presented = shown(token);
    if (presented === undefined) {
      return NO_TOKEN;
    }
    const request = {
      token: presented,
      client: options.client ?? "",
      binding: binding(options.binding),
    };
    return await this.scope.find("validate", request, options, (family) => {
      return { outcome: "active", family: familyOf(family) };
    });
  }

  /** Confirms that a token arrived at its client: see {@link touch}. */
  async touch(token: AnyToken, options?: ChangeOptions): Promise<Done<"confirmed">> {
    return shown(token) === undefined ? NO_TOKEN : await this.scope.change(touch(token), options);
  }

  /** Revokes the family of a token (RFC 7009): any genuine one, the newest or an old one. */
  async revoke(
    token: AnyToken,
    client: string,
    options?: ChangeOptions,
  ): Promise<Revoked | Refused> {
    const presented = shown(token);
    if (presented === undefined) {
      return { outcome: "unknown", position: 0n };
    }
    const request = { token: presented, client };
    return decided(await this.scope.send("revokeToken", request, options), revoked);
  }

  /**
   * Makes a family of opaque tokens, which your server mints; `first` is its first. Its id is the `requestId`, if
   * there is one and the family names none.
   */
  async issueOpaque(
    family: NewFamily,
    first: OpaqueToken,
    options?: ChangeOptions,
  ): Promise<FamilyIssued<OpaqueToken> | Refused> {
    return await this.scope.change(issueOpaque(family, first, options?.requestId), options);
  }

  /** Exchanges an opaque token for `successor`, which your server has minted. */
  async refreshOpaque(
    token: OpaqueToken,
    successor: OpaqueToken,
    context: OpaqueRefreshContext,
    options?: ChangeOptions,
  ): Promise<OpaqueRefreshed> {
    return await this.scope.change(refreshOpaque(token, successor, context), options);
  }
}

/** The answer for a text that is no token, without a call. */
const NO_TOKEN: Refused = {
  outcome: "refused",
  refusal: { code: "NOT_FOUND", message: "the text is no token" },
  position: 0n,
};

/** Stands for a text that is no token where the cluster has to judge it. */
const FORGED = { ...PresentedToken.decode(new Uint8Array()), opaqueDigest: new Uint8Array(16) };

const WRONG_TYPE = { field: "token", problem: "is neither a text nor a token of this kind" };

function shown(token: AnyToken): PresentedToken | undefined {
  if (isMissing(token)) {
    return undefined;
  }
  if (token instanceof RefreshToken || token instanceof OpaqueToken) {
    return token.presented();
  }
  if (typeof token !== "string") {
    throw invalid(WRONG_TYPE);
  }
  const native = RefreshToken.parse(token);
  const parsed = native === "prefix" ? OpaqueToken.parse(token) : native;
  return typeof parsed === "string" || /\p{Cs}/u.test(token) ? undefined : parsed.presented();
}
