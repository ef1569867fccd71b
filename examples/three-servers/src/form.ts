/** Parses forms submitted by browsers and curl. */

import type { Request } from "express";

/** Returns a form field's value. A missing field fails the request with status 400. */
export function field(request: Request, name: string): string {
  const form = request.body as Readonly<Record<string, unknown>> | undefined;
  const value = form?.[name];
  if (typeof value !== "string" || value === "") {
    throw Object.assign(new Error(`the field ${name} is missing`), { status: 400 });
  }
  return value;
}
