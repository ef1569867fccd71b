/** Parses query strings, forms and cookies. */

import type { CookieOptions, Request, RequestHandler } from "express";

/** Returns the request's query parameters. */
export function query(request: Request): URLSearchParams {
  return new URL(request.url, "http://localhost").searchParams;
}

/** Returns a form field's value. A missing field fails the request with status 400. */
export function field(request: Request, name: string): string {
  const form = request.body as Readonly<Record<string, unknown>> | undefined;
  const value = form?.[name];
  if (typeof value !== "string" || value === "") {
    throw Object.assign(new Error(`the field ${name} is missing`), { status: 400 });
  }
  return value;
}

/** Returns a cookie's value. */
export function cookie(request: Request, name: string): string {
  const cookies = new URLSearchParams(request.get("cookie")?.replaceAll("; ", "&"));
  return cookies.get(name) ?? "";
}

/** Returns the options for an HttpOnly, SameSite=Lax cookie. */
export function cookieOptions(site: string): CookieOptions {
  return { httpOnly: true, sameSite: "lax", secure: site.startsWith("https:") };
}

/** Returns middleware that rejects forms submitted from other sites. */
export function ownForms(site: string): RequestHandler {
  return (request, response, next) => {
    if (request.get("origin") === site) {
      next();
    } else {
      response.sendStatus(403);
    }
  };
}
