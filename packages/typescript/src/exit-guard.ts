/**
 * Delays the exit of the process while an upstream token refresh is in flight, because only this process will receive
 * the new refresh token.
 *
 * During a refresh, a signal or an uncaught exception ends the process only after the response is stored. A second
 * signal ends the process at once. Programs that handle the signal or exception themselves decide when to exit;
 * `process.exit()` doesn't wait.
 */

const SIGNALS = ["SIGTERM", "SIGINT", "SIGHUP"] as const;

const unfinished = new Set<Promise<unknown>>();
/**
 * Ends the process by raising the postponed signal or exception again. Unset if none was postponed.
 */
let deferredExit: (() => void) | undefined;

/**
 * Delays the exit of the process until `work` settles. Meanwhile, `work` is also kept in
 * `clientWork`, the set of promises that a closing client waits for.
 */
export function delayExitUntil(work: Promise<unknown>, clientWork: Set<Promise<unknown>>): void {
  if (unfinished.size === 0) {
    SIGNALS.forEach((signal) => process.on(signal, onSignal));
    process.on("uncaughtException", onException);
  }

  unfinished.add(work);
  clientWork.add(work);
  const finished = (): void => {
    unfinished.delete(work);
    clientWork.delete(work);
    if (unfinished.size === 0) {
      release();
    }
  };

  work.then(finished, finished);
}

function release(): void {
  SIGNALS.forEach((signal) => process.off(signal, onSignal));
  process.off("uncaughtException", onException);
  deferredExit?.();
  deferredExit = undefined;
}

function onSignal(signal: NodeJS.Signals): void {
  // If the program has its own handler for this signal, that handler decides when to exit.
  if (process.listenerCount(signal) > 1) {
    return;
  }
  const isSecond = deferredExit !== undefined;
  deferredExit = () => process.kill(process.pid, signal);
  if (isSecond) {
    release();
  }
}

function onException(error: unknown): void {
  if (process.listenerCount("uncaughtException") === 1) {
    // Rethrow the exception once this handler is removed, so that Node.js prints it and exits.
    deferredExit ??= () =>
      setImmediate(() => {
        throw error;
      });
  }
}
