/**
 * Simulates network partitions between regions.
 *
 * Nodes connect to each other through relays. Traffic to or from a partitioned region is neither
 * delivered nor refused, as with a cut cable, so each node must detect the failure itself.
 */

import { once } from "node:events";
import { connect, createServer, type Server, type Socket } from "node:net";

import { ownerOf } from "./socket-owner.js";

interface Way {
  readonly regions: readonly (string | undefined)[];
  readonly ends: readonly [Socket, Socket];
}

export class Border implements Disposable {
  readonly #nodes = new Map<number, string>();
  readonly #lost = new Set<string>();
  readonly #ways = new Set<Way>();
  readonly #relays: Server[] = [];

  /** Forwards connections from port `from` to port `to`, where the region's node listens. */
  async relay(region: string, from: number, to: number): Promise<void> {
    const relay = createServer({ pauseOnConnect: true }, (caller) => {
      const owner = ownerOf(caller, [...this.#nodes.keys()]);
      this.#open([this.#nodes.get(owner ?? 0), region], [caller, connect(to, "127.0.0.1")]);
    });
    this.#relays.push(relay.listen(from, "127.0.0.1"));
    await once(relay, "listening");
  }

  /** Registers the process ID of a region's node. */
  settle(region: string, pid: number): void {
    this.#nodes.set(pid, region);
  }

  lose(region: string): void {
    this.#lost.add(region);
    this.#updateAll();
  }

  /** Heals the partition, and delivers the buffered traffic. */
  bringBack(region: string): void {
    this.#lost.delete(region);
    this.#updateAll();
  }

  [Symbol.dispose](): void {
    this.#relays.forEach((relay) => relay.close());
    this.#ways.forEach(({ ends }) => {
      ends.forEach((end) => end.destroy());
    });
  }

  #open(regions: Way["regions"], ends: Way["ends"]): void {
    const way = { regions, ends };
    this.#ways.add(way);
    for (const end of ends) {
      end.setNoDelay(true);
      end.on("error", () => undefined);
      end.on("close", () => {
        this.#update(way);
      });
    }
    this.#update(way);
  }

  #update(way: Way): void {
    const [one, other] = way.ends;
    one.unpipe(other);
    other.unpipe(one);
    if (way.regions.some((region) => this.#lost.has(region ?? ""))) {
      return;
    }
    if (one.destroyed || other.destroyed) {
      one.destroy();
      other.destroy();
      this.#ways.delete(way);
    } else {
      one.pipe(other);
      other.pipe(one);
    }
  }

  #updateAll(): void {
    this.#ways.forEach((way) => {
      this.#update(way);
    });
  }
}
