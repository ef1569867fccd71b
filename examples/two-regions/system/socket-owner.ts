/**
 * Identifies the process behind a loopback connection on Linux, where all callers share an address.
 */

import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import type { Socket } from "node:net";

/** Returns the process among `pids` that owns the other end of a local connection. */
export function ownerOf(socket: Socket, pids: readonly number[]): number | undefined {
  const ends = [socket.remotePort, socket.localPort].map(inHex);
  for (const line of readFileSync("/proc/net/tcp", "utf8").split("\n")) {
    const [, local, remote, , , , , , , inode] = line.trim().split(/\s+/u);
    if ([local, remote].every((address, place) => address?.split(":")[1] === ends[place])) {
      return pids.find((pid) => filesOf(pid).includes(`socket:[${inode ?? ""}]`));
    }
  }
  return undefined;
}

function inHex(port = 0): string {
  return port.toString(16).toUpperCase().padStart(4, "0");
}

/** Returns a process's open files, or an empty list if it has exited. */
function filesOf(pid: number): (string | undefined)[] {
  const folder = `/proc/${String(pid)}/fd`;
  const files = ifThere(() => readdirSync(folder)) ?? [];
  return files.map((file) => ifThere(() => readlinkSync(`${folder}/${file}`)));
}

function ifThere<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
