/** A shell that runs the example commands printed at startup. */

import { spawn } from "node:child_process";
import { once } from "node:events";

export class Shell {
  /** The commands' output. */
  output = "";
  readonly #shell;
  readonly #ended;

  /** Runs the first part, and waits before each further one. */
  constructor(...parts: readonly string[]) {
    this.#shell = spawn("bash", ["-euc", parts.join("\nread -r\n")]);
    this.#ended = once(this.#shell, "exit");
    this.#shell.stdout.on("data", (bytes) => (this.output += String(bytes)));
  }

  /** Runs the next part. */
  goOn(): void {
    this.#shell.stdin.write("\n");
  }

  /** Returns the shell's exit code, which is 0 if every command succeeded. */
  async exitCode(): Promise<unknown> {
    const [code] = (await this.#ended) as unknown[];
    return code;
  }
}
