/** Renders HTML pages, and escapes interpolated values. */

import { createHash } from "node:crypto";

import type { Response } from "express";

/** Markup that needs no further escaping. */
export class Html {
  constructor(readonly text: string) {}
}

/** A template tag that escapes interpolated strings. */
export function html(parts: TemplateStringsArray, ...texts: readonly (string | Html)[]): Html {
  const safe = texts.map((text) => (text instanceof Html ? text.text : escaped(text)));
  return new Html(String.raw({ raw: parts }, ...safe));
}

/** The responsive style sheet for all pages. */
const STYLE = `
  :root { color-scheme: light dark; font: 1.0625rem/1.5 system-ui, sans-serif; }
  body { margin: 0; background: light-dark(#f3f4f6, #111827); color: light-dark(#1f2937, #e5e7eb); }
  main { box-sizing: border-box; max-width: 26rem; margin: 10vh auto; padding: 2rem; border-radius: 0.75rem;
    background: light-dark(#fff, #1f2937); box-shadow: 0 1px 4px #0003; }
  @media (max-width: 30rem) { main { min-height: 100vh; margin: 0; border-radius: 0; } }
  h1 { font-size: 1.5rem; margin: 0 0 1rem; }
  a { color: light-dark(#1d4ed8, #93c5fd); }
  label { display: block; margin: 1rem 0; }
  input, button { display: block; width: 100%; box-sizing: border-box; font: inherit; padding: 0.625rem; }
  input { margin-top: 0.25rem; color: inherit; background: light-dark(#fff, #111827); border: 1px solid light-dark(#6b7280, #9ca3af); border-radius: 0.375rem; }
  button { margin-top: 1.5rem; border: 0; border-radius: 0.375rem; background: #1d4ed8; color: #fff; cursor: pointer; }
  [role="alert"] { color: light-dark(#b91c1c, #fca5a5); font-weight: 600; }
`;
const STYLE_HASH = createHash("sha256").update(STYLE).digest("base64");

/** Sends a page with a policy that forbids framing and scripts. */
export function show(response: Response, title: string, body: Html): void {
  const policy = `default-src 'none'; frame-ancestors 'none'; style-src 'sha256-${STYLE_HASH}'`;
  response.set({ "Cache-Control": "no-store", "Content-Security-Policy": policy });
  // Bypass escaping, because the CSP hash covers the exact text of the style sheet.
  const style = new Html(`<style>${STYLE}</style>`);
  const { text } = html`<!doctype html>
    <html lang="en">
      <meta name="viewport" content="width=device-width" />
      <title>${title}</title>
      ${style}
      <main>
        <h1>${title}</h1>
        ${body}
      </main>
    </html>`;
  response.type("html").send(text);
}

function escaped(text: string): string {
  return text.replace(/[&<>"']/gu, (character) => `&#${String(character.charCodeAt(0))};`);
}
