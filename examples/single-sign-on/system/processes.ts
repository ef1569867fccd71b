/**
 * Child processes, and a temporary folder for their data and logs.
 *
 * Each child exits when its standard input is closed, so no child outlives this process, even after
 * SIGKILL. The first child is a shell that then deletes the folder.
 */

import { spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

export class Processes implements AsyncDisposable {
  readonly folder = mkdtempSync(join(tmpdir(), "single-sign-on-"));
  /** The most recently started process of each name. */
  readonly #started = new Map<string, ChildProcess>();

  constructor() {
    // The shell retries, because other children may still be writing.
    const script = 'cat; until rm -rf "$0" 2>/dev/null; do sleep 0.1; done';
    this.#started.set("", spawn("sh", ["-c", script, this.folder], { detached: true }));
  }

  /** Starts a program that writes to the log `name`. With `stdout`, only its errors go there. */
  start(
    name: string,
    program: string,
    args: readonly string[],
    env: object,
    stdout?: "pipe",
  ): ChildProcess {
    const log = openSync(this.#log(name), "a");
    const started = spawn(program, args, {
      env: { PATH: process.env["PATH"], ...env },
      stdio: ["pipe", stdout ?? log, log],
      // Only this process receives Ctrl-C. The children exit with it.
      detached: true,
    });
    this.#started.set(name, started);
    return started;
  }

  /** Stops the named process. */
  async stop(name: string): Promise<void> {
    const started = this.#started.get(name);
    if (started !== undefined) {
      const ended = started.exitCode ?? started.signalCode ?? once(started, "exit");
      started.stdin?.end();
      await ended;
    }
  }

  /** Returns the log of the named process, or the logs of all processes. */
  logs(name?: string): string {
    const names = name === undefined ? [...this.#started.keys()].slice(1) : [name];
    return names.map((each) => `== ${each}\n${readFileSync(this.#log(each), "utf8")}`).join("\n");
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const name of [...this.#started.keys()].reverse()) {
      await this.stop(name);
    }
  }

  #log(name: string): string {
    return join(this.folder, `${name}.log`);
  }
}
