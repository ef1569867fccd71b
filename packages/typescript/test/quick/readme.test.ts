import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { test } from "node:test";

/** The first example of a page of the repository. */
function example(page: string): string | undefined {
  const text = readFileSync(new URL(`../../../../../${page}`, import.meta.url), "utf8");
  return /```ts\n(.*?)```/su.exec(text)?.[1];
}

test("installing from the repository's URL yields this package", (t) => {
  const read = (path: string): Record<string, unknown> =>
    JSON.parse(readFileSync(new URL(path, import.meta.url), "utf8")) as Record<string, unknown>;
  const root = "../../../../../package.json";
  const own = "../../../package.json";
  if (!existsSync(new URL(root, import.meta.url))) {
    t.skip("the repository has no package.json");
    return;
  }

  for (const field of ["name", "version", "license", "engines", "dependencies"]) {
    assert.deepEqual(read(root)[field], read(own)[field], field);
  }
});

test("the README's first example matches the manual's tested example", () => {
  const first = example("docs/clients/typescript.md");
  assert(first !== undefined);
  assert.equal(example("packages/typescript/README.md"), first);
});
