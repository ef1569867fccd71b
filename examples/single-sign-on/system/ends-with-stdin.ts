/**
 * Preloaded into each server, so that it exits when its standard input closes. See `processes.ts`.
 */

process.stdin.on("end", () => process.exit()).resume();
