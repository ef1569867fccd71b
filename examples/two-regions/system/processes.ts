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
  readonly folder = mkdtempSync(join(tmpdir(), "two-regions-"));
  readonly #logs: string[] = [];
  readonly #started: ChildProcess[] = [];

  constructor() {
    // The shell retries, because other children may still be writing.
    const script = 'cat; until rm -rf "$0" 2>/dev/null; do sleep 0.1; done';
    this.#started.push(spawn("sh", ["-c", script, this.folder], { detached: true }));
  }

  /** Starts a program in the directory `cwd`. Its output goes to the log `name`. */
  start(
    name: string,
    program: string,
    args: readonly string[],
    { cwd = ".", ...env },
  ): ChildProcess {
    const path = join(this.folder, `${name}.log`);
    const log = openSync(path, "a");
    this.#logs.push(path);
    const started = spawn(program, args, {
      cwd,
      env: { PATH: process.env["PATH"], ...env },
      stdio: ["pipe", log, log],
      // Only this process receives Ctrl-C. The children exit with it.
      detached: true,
    });
    this.#started.push(started);
    return started;
  }

  /** Returns the logs of all processes. */
  logs(): string {
    return this.#logs.map((path) => `== ${path}\n${readFileSync(path, "utf8")}`).join("\n");
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const started of this.#started.reverse()) {
      const ended = started.exitCode ?? started.signalCode ?? once(started, "exit");
      started.stdin?.end();
      await ended;
    }
  }
}
