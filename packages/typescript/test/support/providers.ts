/** Several processes of one OpenID provider behind a balancer, and its users. */

import { fork, type ChildProcess } from "node:child_process";
import { createHash, generateKeyPairSync, randomBytes } from "node:crypto";
import { once } from "node:events";
import { fileURLToPath } from "node:url";

import { Balancer } from "./balancer.js";
import type { ProviderSetup } from "./provider-process.js";

const PROGRAM = fileURLToPath(new URL("provider-process.js", import.meta.url));

/** Requests go to the processes by turns. */
export class Providers implements AsyncDisposable {
  readonly issuer: string;
  readonly balancer: Balancer;
  readonly #processes: ChildProcess[] = [];

  private constructor(balancer: Balancer) {
    this.issuer = balancer.url;
    this.balancer = balancer;
  }

  /** Starts so many. */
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

  /** How often all of them have called their storage. */
  async calls(): Promise<number> {
    const counts = this.balancer.ports.map(async (port) => {
      const answer = await fetch(`http://127.0.0.1:${String(port)}/calls`);
      return Number(await answer.text());
    });
    return (await Promise.all(counts)).reduce((sum, count) => sum + count, 0);
  }

  /** Ends all of it. */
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

/** What an endpoint for programs answers. */
export interface Answered {
  readonly status: number;
  readonly body: Readonly<Record<string, unknown>>;
}

/** Sends a form, as clients do. */
export async function post(
  url: string,
  form: Record<string, string>,
  headers: Record<string, string> = {},
): Promise<Answered> {
  const answer = await fetch(url, { method: "POST", headers, body: new URLSearchParams(form) });
  const text = await answer.text();
  const body = text === "" ? {} : (JSON.parse(text) as Answered["body"]);
  return { status: answer.status, body };
}

/** A person's browser: keeps cookies, and goes where it is sent. */
export class Browser {
  readonly #cookies = new Map<string, string>();

  /** Opens an address and follows redirects to a page, or to an address that `stops` names. */
  async open(url: string, stops = "never:", form?: Record<string, string>): Promise<Visited> {
    let [at, body] = [url, form && new URLSearchParams(form)];
    for (let hops = 0; hops < 20; hops++) {
      if (at.startsWith(stops)) {
        return { url: new URL(at), status: 303, page: "" };
      }
      const cookie = [...this.#cookies].map(([name, value]) => `${name}=${value}`).join("; ");
      const answer = await fetch(at, {
        method: body === undefined ? "GET" : "POST",
        headers: { cookie, accept: "text/html" },
        body: body ?? null,
        redirect: "manual",
      });
      for (const set of answer.headers.getSetCookie()) {
        const [, name = "", value = ""] = /^([^=]+)=([^;]*)/u.exec(set) ?? [];
        if (value === "" || /expires=Thu, 01 Jan 1970/iu.test(set)) {
          this.#cookies.delete(name);
        } else {
          this.#cookies.set(name, value);
        }
      }
      const page = await answer.text();
      const next = answer.headers.get("location");
      if (next === null) {
        return { url: new URL(at), status: answer.status, page };
      }
      [at, body] = [new URL(next, at).href, undefined];
    }
    throw new Error(`${url} sends its visitors in circles`);
  }
}

/** Where people are sent back to. */
export const REDIRECT = "https://app.example.com/callback";

/** Where a user who signs in is sent, and what the client keeps for itself. */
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

/** Signs a user in, and returns what the client needs to get tokens. */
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

/** Where a browser has come to. */
export interface Visited {
  readonly url: URL;
  readonly status: number;
  readonly page: string;
}

/** A verifier, and the challenge made of it (RFC 7636). */
export function pkce(): { verifier: string; challenge: string } {
  const verifier = randomBytes(32).toString("base64url");
  return { verifier, challenge: createHash("sha256").update(verifier).digest("base64url") };
}
