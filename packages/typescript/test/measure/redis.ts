/** Starts Redis with fsync on every write, and provides a minimal client. */

import { spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import * as net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { until } from "../support/until.js";

/** A minimal client of Redis, to compare with. */
export class Redis implements AsyncDisposable {
  readonly #server: ChildProcess;
  readonly #dir: string;
  readonly #socket: net.Socket;
  readonly #waiting: ((reply: string) => void)[] = [];
  #unparsedInput = "";

  private constructor(server: ChildProcess, dir: string, socket: net.Socket) {
    this.#server = server;
    this.#dir = dir;
    this.#socket = socket;
    socket.setEncoding("latin1").on("data", (piece: string) => {
      this.#parseReplies(piece);
    });
  }

  /** Starts `binary` on this port of loopback. */
  static async start(binary: string, port: number): Promise<Redis> {
    const dir = await mkdtemp(join(tmpdir(), "redis-"));
    const args = ["--port", String(port), "--bind", "127.0.0.1", "--dir", dir, "--save", ""];
    args.push("--appendonly", "yes", "--appendfsync", "always");
    const server = spawn(binary, args, { stdio: "ignore" });
    let socket = new net.Socket();

    await until("Redis serves", async () => {
      socket = net.connect({ host: "127.0.0.1", port, noDelay: true });
      return await once(socket, "connect").then(
        () => true,
        () => false,
      );
    });

    return new Redis(server, dir, socket);
  }

  /** Sends one command, and returns its status or value. */
  async call(...parts: readonly string[]): Promise<string> {
    const message = parts.map((part) => `$${String(Buffer.byteLength(part))}\r\n${part}\r\n`);
    return await new Promise((resolve) => {
      this.#waiting.push(resolve);
      this.#socket.write(`*${String(parts.length)}\r\n${message.join("")}`);
    });
  }

  /** Stops the server. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#socket.destroy();
    this.#server.kill();
    await once(this.#server, "exit");
    await rm(this.#dir, { recursive: true, force: true });
  }

  #parseReplies(piece: string): void {
    this.#unparsedInput += piece;
    for (;;) {
      const end = this.#unparsedInput.indexOf("\r\n");
      if (end < 0) {
        return;
      }

      const head = this.#unparsedInput.slice(0, end);
      const length = head.startsWith("$") ? Number(head.slice(1)) : undefined;
      const next = end + 2 + (length === undefined ? 0 : length + 2);
      if (this.#unparsedInput.length < next) {
        return;
      }

      this.#waiting.shift()?.(
        length === undefined ? head : this.#unparsedInput.slice(end + 2, next - 2),
      );
      this.#unparsedInput = this.#unparsedInput.slice(next);
    }
  }
}
