/**
 * Many operations on one stream, answered in any order.
 *
 * ```text
 * call ── queue ── all that is ready in one turn of the event loop, one message ──▶ stream
 *      ◀─ slots ── all that came, by their tags ─────────────────────────────────── stream
 * ```
 *
 * Age and time left are written into an operation when it leaves, so that waiting here counts.
 *
 * A message that a node doesn't take ends the stream for everybody on it. So messages stay below
 * what every node takes, and an operation that is larger travels alone. If the stream ends over the
 * size of a message all the same, only the largest operation is blamed: the others go again.
 */

import { BinaryWriter, WireType } from "@bufbuild/protobuf/wire";

import { now, patiently } from "../clock.js";
import { Operation, PipelineResponse } from "../generated/jeton/v1/pipeline.js";
import { StreamEnd, wordsOf, type Connection, type Stream } from "./connection.js";
import { ofOperation } from "./failure.js";
import { framed, HEAD_BYTES } from "./frames.js";
import { StrictWriter } from "./strict-writer.js";
import type { AnyRequest, Attempt, NoAnswer, Outcome } from "./operation.js";
import { parent } from "./trace.js";

const PATH = "/jeton.v1.PipelineService/Pipeline";
/** Operations of one stream that may wait for their answers at once. */
const OUTSTANDING_MAX = 65_536;
/** Operations of one message. */
const OPERATIONS_MAX = 1_024;
/** Every node takes messages of so many bytes, however it is set up. */
const TAKEN_BYTES = 128 * 1024;

interface Slot {
  readonly tag: number;
  readonly request: AnyRequest;
  readonly attempt: Attempt;
  /** The caller's span. */
  readonly traceparent: string;
  readonly settle: (outcome: Outcome) => void;
  readonly timer: NodeJS.Timeout;
  /** Its bytes, once it has left. */
  sent: number | undefined;
}

/** A stream of operations to one node. */
export class Pipe {
  readonly #slots = new Map<number, Slot>();
  #queue: Slot[] = [];
  #nextTag = 1;
  #stream: Stream | undefined;
  /** Why nothing more can be sent, once so. */
  #why: string | undefined;

  /**
   * Opens the stream, and waits until the node has accepted it: a stopped process accepts
   * connections, too.
   *
   * @throws StreamEnd if the stream ends instead.
   */
  static async open(connection: Connection, timeoutMs: number): Promise<Pipe> {
    const pipe = new Pipe();
    const accepted = new Promise<void>((resolve, reject) => {
      const end = (how: StreamEnd): void => {
        reject(how);
        pipe.#close(how);
      };
      const message = pipe.#deliver.bind(pipe);
      pipe.#stream = connection.stream(PATH, { accepted: resolve, message, end });
    });
    const stop = patiently(timeoutMs, () => {
      connection.close(`no answer within ${String(timeoutMs)} ms`);
    });
    await accepted.finally(stop);
    return pipe;
  }

  /** Why no more operations can be sent. Missing while they can. */
  get why(): string | undefined {
    return this.#why;
  }

  /** Sends one operation, and waits for its answer until the attempt ends. */
  async call(request: AnyRequest, attempt: Attempt, signal?: AbortSignal): Promise<Outcome> {
    if (this.#why !== undefined) {
      return { came: "notSent", why: this.#why };
    }
    if (signal?.aborted === true) {
      return { came: "abort", sent: false };
    }
    if (this.#slots.size >= OUTSTANDING_MAX) {
      return { came: "full", max: OUTSTANDING_MAX };
    }
    return await new Promise((resolve) => {
      const tag = this.#nextTag++;
      const giveUp = (came: "timeout" | "abort"): void => {
        if (this.#slots.has(tag)) {
          slot.settle({ came, sent: slot.sent !== undefined });
        }
      };
      const aborted = (): void => {
        giveUp("abort");
      };
      const slot: Slot = {
        tag,
        request,
        attempt,
        traceparent: parent(),
        settle: (outcome) => {
          this.#slots.delete(tag);
          clearTimeout(slot.timer);
          signal?.removeEventListener("abort", aborted);
          resolve(outcome);
        },
        // A process that was busy finds its timers before the answers that have arrived meanwhile.
        timer: setTimeout(() => setImmediate(giveUp, "timeout"), attempt.endsAt - now()),
        sent: undefined,
      };
      signal?.addEventListener("abort", aborted, { once: true });
      this.#slots.set(tag, slot);
      if (this.#queue.push(slot) === 1) {
        // After everything that is ready now, so that callers that were answered together send together.
        queueMicrotask(() => {
          process.nextTick(this.#flush);
        });
      }
    });
  }

  /** Closes the stream. All outstanding operations fail. */
  close(why: string): void {
    this.#stream?.cancel();
    this.#close(new StreamEnd(why));
  }

  readonly #flush = (): void => {
    const queue = this.#queue;
    this.#queue = [];
    const at = now();
    let [operations, bytes]: [Uint8Array[], number] = [[], 0];
    const send = (): void => {
      if (operations.length > 0) {
        this.#stream?.send(messageOf(operations));
        [operations, bytes] = [[], 0];
      }
    };
    for (const slot of queue) {
      const leftMs = slot.attempt.endsAt - at;
      // A call whose caller gave up meanwhile, or is about to, was never sent.
      if (leftMs <= 0 || !this.#slots.has(slot.tag)) {
        continue;
      }
      const operation = encoded(slot, at, leftMs);
      if (!(operation instanceof Uint8Array)) {
        slot.settle(operation);
        continue;
      }
      const size = operation.length + HEAD_BYTES;
      if (bytes + size > TAKEN_BYTES || operations.length >= OPERATIONS_MAX) {
        send();
      }
      slot.sent = size;
      operations.push(operation);
      bytes += operation.length;
    }
    send();
  };

  #deliver(bytes: Buffer): void {
    for (const { tag, response } of PipelineResponse.decode(bytes).results) {
      const slot = this.#slots.get(Number(tag));
      if (response === undefined) {
        slot?.settle({ came: "garbled", what: "an answer without content" });
      } else if (response.$case === "failure") {
        slot?.settle({ came: "failure", failure: ofOperation(response.value) });
      } else {
        slot?.settle({ came: "answer", response });
      }
    }
  }

  #close({ message: why, failure }: StreamEnd): void {
    if (this.#why !== undefined) {
      return;
    }
    this.#why = why;
    const slots = [...this.#slots.values()];
    const largest = slots.reduce((most, { sent = 0 }) => Math.max(most, sent), 0);
    const tooLarge = failure?.code === "OUT_OF_RANGE";
    for (const slot of slots) {
      if (slot.sent === undefined) {
        slot.settle({ came: "notSent", why });
      } else if (tooLarge && slot.sent === largest && largest > TAKEN_BYTES) {
        const words = `the operation has ${String(largest)} bytes, more than a node takes`;
        slot.settle(refusal("TOO_LARGE", words));
      } else {
        slot.settle({ came: "lost", why });
      }
    }
  }
}

function encoded(slot: Slot, at: number, leftMs: number): Uint8Array | NoAnswer {
  const { tag, request, attempt, traceparent } = slot;
  if ("request" in request.value && request.value.request !== undefined) {
    request.value.request.ageMs = BigInt(Math.max(0, Math.floor(at - attempt.firstAt)));
  }
  const deadlineMs = BigInt(Math.max(1, Math.floor(leftMs)));
  try {
    const whole = { tag: BigInt(tag), deadlineMs, traceparent, request };
    return Operation.encode(whole, new StrictWriter(request.value)).finish();
  } catch (error) {
    return refusal("INVALID_REQUEST", wordsOf(error));
  }
}

/** The failure of an operation that no node takes. */
function refusal(reason: string, message: string): NoAnswer {
  const details = { retryAfterMs: undefined, notExecuted: true, violations: [], leader: undefined };
  return { came: "failure", failure: { code: "INVALID_ARGUMENT", reason, message, ...details } };
}

/** A framed `PipelineRequest`, whose field 1 has the operations. */
function messageOf(operations: readonly Uint8Array[]): Buffer {
  const writer = new BinaryWriter();
  operations.forEach((operation) => writer.tag(1, WireType.LengthDelimited).bytes(operation));
  return framed(writer.finish());
}
