/** A test node, which runs until it is stopped or its parent process exits. */
export interface RunningJeton {
  /**
   * The addresses for `connect({ endpoints })` of `jeton-client`. The node has a tenant named
   * `default`.
   */
  readonly endpoints: readonly string[];
  /** Stops the node and deletes its data. */
  stop(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}

/**
 * Starts a node for tests, on a free port of this machine.
 *
 * @throws Error with the node's output, if the node fails to start.
 */
export function startJeton(options?: {
  /** The binary to run. Defaults to the binary in this package. */
  readonly binary?: string;
  /** Extra arguments for `jeton dev`. */
  readonly args?: readonly string[];
}): Promise<RunningJeton>;
