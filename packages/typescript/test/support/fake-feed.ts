/** A scripted revocation feed, which handles a fake node's snapshot and watch requests. */

import { ErrorInfo, RetryInfo, Status } from "../../src/generated/google/rpc/details.js";
import {
  SnapshotRevocationsResponse,
  WatchRequest,
  WatchResponse,
  type FeedPosition,
  type RevocationChange,
  type RevocationEvent,
} from "../../src/generated/jeton/v1/watch.js";

/** The server side of one stream. */
export interface Reply {
  readonly say: (message: Uint8Array) => void;
  /** Ends the stream, with these trailers. */
  readonly end: (trailers?: Record<string, string>) => void;
}

/** The revocations that a fake node reports. */
export class FakeFeed {
  /** The changes in the snapshot's first event. */
  inForce: RevocationChange[] = [];
  /** The changes in the snapshot's second event. */
  secondSnapshotChanges: RevocationChange[] | undefined;
  /** An extra message that each watcher receives right after the `started` message. */
  afterStart: WatchResponse | undefined;
  /** If set, every request fails with this reason and gRPC code. */
  failure: { code: number; reason: string; retryAfterMs?: number } | undefined;
  /** The fields that the feed includes in each heartbeat response. */
  readonly echo = { horizonUnixMs: 0n, horizonPosition: 0n, formedUnixMs: 0n, incomplete: false };
  /** The times of the snapshot requests. */
  readonly snapshots: number[] = [];
  readonly #watchers = new Set<Reply>();
  #position = 1n;

  /** Sends a change to all watchers. Returns its position. */
  send(...changes: RevocationChange[]): bigint {
    this.#position++;
    const response = { $case: "event", value: this.#event(changes) } as const;
    this.#watchers.forEach(({ say }) => {
      say(WatchResponse.encode({ response }).finish());
    });
    return this.#position;
  }

  /** Answers one message of a stream. */
  readonly take = (path: string, message: Buffer, reply: Reply): void => {
    const isSnapshot = path.endsWith("/SnapshotRevocations");
    if (isSnapshot) {
      this.snapshots.push(performance.now());
    }
    if (this.failure !== undefined) {
      reply.end(trailersOf(this.failure));
      return;
    }
    if (isSnapshot) {
      const events = [this.inForce, this.secondSnapshotChanges].flatMap((changes) =>
        changes ? [this.#event(changes)] : [],
      );
      reply.say(
        SnapshotRevocationsResponse.encode({ events, completeAt: this.#feedPosition() }).finish(),
      );
      reply.end();
      return;
    }

    const { request } = WatchRequest.decode(message);
    const response: WatchResponse["response"] =
      request?.$case === "probe"
        ? {
            $case: "echo",
            value: { nonce: request.value.nonce, at: this.#feedPosition(), ...this.echo },
          }
        : { $case: "started", value: this.#feedPosition() };

    this.#watchers.add(reply);
    reply.say(WatchResponse.encode({ response }).finish());
    if (response.$case === "started" && this.afterStart !== undefined) {
      reply.say(WatchResponse.encode(this.afterStart).finish());
    }
  };

  #event(changes: RevocationChange[]): RevocationEvent {
    return { at: this.#feedPosition(), untilUnixMs: undefined, changes };
  }

  #feedPosition(): FeedPosition {
    const clusterId = new Uint8Array(16);
    return { clusterId, position: this.#position, atUnixMs: BigInt(Date.now()) };
  }
}

function trailersOf(failure: NonNullable<FakeFeed["failure"]>): Record<string, string> {
  const { code, reason, retryAfterMs } = failure;
  const info = ErrorInfo.encode({ reason, domain: "jeton", metadata: new Map() }).finish();
  const details = [{ typeUrl: "type.googleapis.com/google.rpc.ErrorInfo", value: info }];
  if (retryAfterMs !== undefined) {
    const retryDelay = { seconds: 0n, nanos: retryAfterMs * 1e6 };
    const value = RetryInfo.encode({ retryDelay }).finish();
    details.push({ typeUrl: "type.googleapis.com/google.rpc.RetryInfo", value });
  }

  const status = Status.encode({ code, message: reason, details }).finish();
  return {
    "grpc-status": String(code),
    "grpc-message": reason,
    "grpc-status-details-bin": Buffer.from(status).toString("base64"),
  };
}
