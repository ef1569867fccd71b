/**
 * Messages on a gRPC stream.
 *
 * ```text
 * 0 (not compressed) │ u32 length │ message
 * ```
 */

/** The maximum size of a received message. Nodes send about one megabyte at most. */
const MESSAGE_BYTES_MAX = 8 * 1024 * 1024;
/** The length of a frame header. */
export const HEADER_BYTES = 5;

/** Prefixes a message with its frame header. */
export function encodeFrame(message: Uint8Array): Buffer {
  const frame = Buffer.allocUnsafe(HEADER_BYTES + message.length);
  frame.writeUInt8(0, 0);
  frame.writeUInt32BE(message.length, 1);
  frame.set(message, HEADER_BYTES);
  return frame;
}

/** Assembles messages from the pieces in which they arrive. */
export class FrameReader {
  #chunks: Buffer[] = [];
  #length = 0;

  /**
   * Appends a chunk, and returns the messages that are now complete.
   *
   * @throws Error if a frame is compressed or too large.
   */
  take(chunk: Buffer): Buffer[] {
    this.#chunks.push(chunk);
    this.#length += chunk.length;
    if (this.#length < this.#bytesNeeded()) {
      return [];
    }

    const all = this.#chunks.length === 1 ? chunk : Buffer.concat(this.#chunks, this.#length);
    const messages: Buffer[] = [];
    let offset = 0;
    while (all.length - offset >= HEADER_BYTES) {
      const end = offset + HEADER_BYTES + lengthOf(all, offset);
      if (end > all.length) {
        break;
      }
      messages.push(all.subarray(offset + HEADER_BYTES, end));
      offset = end;
    }

    this.#chunks = offset === all.length ? [] : [all.subarray(offset)];
    this.#length = all.length - offset;
    return messages;
  }

  /** Returns the number of buffered bytes that the next message or header requires. */
  #bytesNeeded(): number {
    const [first] = this.#chunks;
    const known = first !== undefined && first.length >= HEADER_BYTES;
    return known ? HEADER_BYTES + lengthOf(first, 0) : HEADER_BYTES;
  }
}

function lengthOf(bytes: Buffer, offset: number): number {
  if (bytes[offset] !== 0) {
    throw new Error("a message is compressed without a request for that");
  }
  const length = bytes.readUInt32BE(offset + 1);
  if (length > MESSAGE_BYTES_MAX) {
    throw new Error(`a message has ${String(length)} bytes`);
  }
  return length;
}
