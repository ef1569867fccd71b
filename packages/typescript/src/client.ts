/// <reference lib="esnext.disposable" preserve="true" />
/** The client: one for a whole process. Everything that is outstanding travels on one stream. */

import { JetonError } from "./error.js";
import { Keeper } from "./locks/keeper.js";
import { checked, type ConnectOptions } from "./settings.js";
import { Tenant } from "./tenant.js";
import { Caller } from "./transport/caller.js";
import { Router } from "./transport/router.js";
import { saveLeftovers } from "./vault.js";

/** A client of one cluster. It keeps the process running only while a call is outstanding. */
export class Client implements AsyncDisposable {
  readonly #caller: Caller;
  readonly #keeper = new Keeper();

  /**
   * Checks the options, and connects with the first call. To connect now, see {@link connect}.
   *
   * @throws JetonError `INVALID_REQUEST`, naming all that is wrong.
   */
  constructor(options: ConnectOptions) {
    this.#caller = new Caller(new Router(checked(options)));
  }

  /** Returns the operations of one tenant. Doesn't check whether the tenant exists. */
  tenant(name: string): Tenant {
    return new Tenant(this.#caller, this.#keeper, name);
  }

  /**
   * Closes all connections; outstanding calls fail. Refreshes of a vault, a guard or `refreshOnce` are finished
   * first, since their new tokens would be lost otherwise.
   */
  close(): void {
    void this[Symbol.asyncDispose]();
  }

  /** The same, and waits until it is done. */
  async [Symbol.asyncDispose](): Promise<void> {
    saveLeftovers(this.#caller);
    while (this.#caller.unfinished.size > 0) {
      await Promise.allSettled(this.#caller.unfinished);
    }
    this.#caller.router.close();
  }

  /** @internal */
  async connect(): Promise<this> {
    const found = await this.#caller.router.connect();
    if ("pipe" in found || ("failure" in found && found.failure.reason === "NOT_STARTED")) {
      return this;
    }
    this.close();
    throw "failure" in found
      ? new JetonError(found.failure.reason, found.failure.message)
      : new JetonError("UNREACHABLE", `no node can be reached: ${found.why}`, { retriable: true });
  }
}

/**
 * Connects to any of the endpoints.
 *
 * @throws JetonError `INVALID_REQUEST` if the options are wrong, `UNREACHABLE` if nobody answers,
 *   `UNAUTHENTICATED` or `PERMISSION_DENIED` if the nodes turn this client away.
 */
export async function connect(options: ConnectOptions): Promise<Client> {
  return await new Client(options).connect();
}
