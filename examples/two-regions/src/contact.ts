/** Makes a partitioned region fail fast, with the reason in the response. */

import type { ErrorRequestHandler, RequestHandler, Response } from "express";
import { JetonError } from "jeton-client";

import { region } from "./environment.js";
import { staleness, STALENESS_MAX_MS } from "./revocations.js";

/** Rejects requests immediately if the region's revocation view is too stale. */
export const hasContact: RequestHandler = (_, response, next) => {
  if (staleness() > STALENESS_MAX_MS) {
    refuse(response);
  } else {
    next();
  }
};

/** Handles cluster calls that time out before the partition is detected. */
export const unavailable: ErrorRequestHandler = (error, _, response, next) => {
  if (error instanceof JetonError && error.retriable) {
    console.error(error.reason, error.message);
    refuse(response);
  } else {
    next(error);
  }
};

/** Sends the error response that makes the load balancer try the other region. */
export function refuse(response: Response): void {
  const seconds = (staleness() / 1_000).toFixed(1);
  response.status(503).json({
    error: "temporarily_unavailable",
    error_description: `the region ${region} has not reached the others for ${seconds} s`,
  });
}
