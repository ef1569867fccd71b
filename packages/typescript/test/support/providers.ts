/** Several processes of one OpenID provider behind a balancer, and its users. */

import { fork, type ChildProcess } from "node:child_process";
import { createHash, generateKeyPairSync, randomBytes } from "node:crypto";
import { once } from "node:events";
import { fileURLToPath } from "node:url";

import { Balancer } from "./balancer.js";
import type { ProviderSetup } from "./provider-process.js";

const PROGRAM = fileURLToPath(new URL("provider-process.js", import.meta.url));

/** Provider processes behind a round-robin balancer. */
export class Providers implements AsyncDisposable {
  readonly issuer: string;
  readonly balancer: Balancer;
  readonly #processes: ChildProcess[] = [];

  private constructor(balancer: Balancer) {
    this.issuer = balancer.url;
    this.balancer = balancer;
  }

  /** Starts the given number of processes. */
  static async start(
    count: number,
    setup: Omit<ProviderSetup, "issuer" | "secret" | "jwks">,
  ): Promise<Providers> {
    const providers = new Providers(await Balancer.start());
    const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
    const jwks = { keys: [{ ...privateKey.export({ format: "jwk" }), use: "sig" }] };
    const secret = randomBytes(32).toString("base64");
    const whole = JSON.stringify({ ...setup, issuer: providers.issuer, jwks, secret });

    for (let n = 0; n < count; n++) {
      const env = { ...process.env, SETUP: whole, NODE_ENV: "test" };
      const provider = fork(PROGRAM, { env, execArgv: ["--enable-source-maps"] });
      providers.#processes.push(provider);
      const [port] = (await once(provider, "message")) as [number];
      providers.balancer.ports.push(port);
    }

    return providers;
  }

  /** Returns the total number of storage calls. */
  async calls(): Promise<number> {
    const counts = this.balancer.ports.map(async (port) => {
      const response = await fetch(`http://127.0.0.1:${String(port)}/calls`);
      return Number(await response.text());
    });
    return (await Promise.all(counts)).reduce((sum, count) => sum + count, 0);
  }

  /** Stops the processes and the balancer. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.balancer[Symbol.asyncDispose]();
    const gone = this.#processes.map(async (provider) => {
      const exited = once(provider, "exit");
      provider.kill();
      await exited;
    });
    await Promise.all(gone);
  }
}

/** The response of a JSON endpoint. */
export interface JsonResponse {
  readonly status: number;
  readonly body: Readonly<Record<string, unknown>>;
}

/** Posts a form, as an OAuth client does. */
export async function post(
  url: string,
  form: Record<string, string>,
  headers: Record<string, string> = {},
): Promise<JsonResponse> {
  const response = await fetch(url, { method: "POST", headers, body: new URLSearchParams(form) });
  const text = await response.text();
  const body = text === "" ? {} : (JSON.parse(text) as JsonResponse["body"]);
  return { status: response.status, body };
}

/** A simulated browser that stores cookies and follows redirects. */
export class Browser {
  readonly #cookies = new Map<string, string>();

  /**
   * Opens a URL, posting `form` if given, and follows redirects. Stops at the first page, or before
   * it would request a URL that starts with the prefix `stops`.
   */
  async open(
    url: string,
    stops = "never:",
    form?: Record<string, string>,
  ): Promise<NavigationResult> {
    let at = url;
    let body = form && new URLSearchParams(form);
    for (let hops = 0; hops < 20; hops++) {
      if (at.startsWith(stops)) {
        return { url: new URL(at), status: 303, page: "" };
      }

      const cookie = [...this.#cookies].map(([name, value]) => `${name}=${value}`).join("; ");
      const response = await fetch(at, {
        method: body === undefined ? "GET" : "POST",
        headers: { cookie, accept: "text/html" },
        body: body ?? null,
        redirect: "manual",
      });

      for (const set of response.headers.getSetCookie()) {
        const [, name = "", value = ""] = /^([^=]+)=([^;]*)/u.exec(set) ?? [];
        if (value === "" || /expires=Thu, 01 Jan 1970/iu.test(set)) {
          this.#cookies.delete(name);
        } else {
          this.#cookies.set(name, value);
        }
      }

      const page = await response.text();
      const next = response.headers.get("location");
      if (next === null) {
        return { url: new URL(at), status: response.status, page };
      }

      at = new URL(next, at).href;
      body = undefined;
    }

    throw new Error(`${url} sends its visitors in circles`);
  }
}

/** The client's redirect URI. */
export const REDIRECT = "https://app.example.com/callback";

/** Returns an authorization URL and its PKCE verifier. */
export function authorization(
  issuer: string,
  more: Record<string, string> = {},
): { url: string; verifier: string } {
  const { verifier, challenge } = pkce();
  const query = new URLSearchParams({
    ...{ client_id: "web", response_type: "code", redirect_uri: REDIRECT },
    ...{ scope: "openid offline_access", prompt: "consent" },
    ...{ code_challenge: challenge, code_challenge_method: "S256" },
    ...more,
  });
  return { url: `${issuer}/auth?${query.toString()}`, verifier };
}

/** Signs a user in, and returns the parameters for the code exchange. */
export async function codeFrom(
  issuer: string,
  browser = new Browser(),
  more?: Record<string, string>,
): Promise<Record<string, string>> {
  const { url, verifier } = authorization(issuer, more);
  const { url: back, page } = await browser.open(url, REDIRECT);
  const code = back.searchParams.get("code");
  if (code === null) {
    throw new Error(`${back.href}\n${page}`);
  }
  return { code, code_verifier: verifier, redirect_uri: REDIRECT };
}

/** The result of a browser navigation. */
export interface NavigationResult {
  readonly url: URL;
  readonly status: number;
  readonly page: string;
}

/** Generates a PKCE verifier and its challenge (RFC 7636). */
export function pkce(): { verifier: string; challenge: string } {
  const verifier = randomBytes(32).toString("base64url");
  return { verifier, challenge: createHash("sha256").update(verifier).digest("base64url") };
}
