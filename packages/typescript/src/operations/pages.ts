/** Pagination of listings. */

import { accepted, type Refused } from "../refusal.js";
import type { ReadAt } from "./step.js";

/** One page of a listing. A page may be short or empty even if more pages follow. */
export interface Page<T> extends ReadAt {
  readonly outcome: "page";
  /** The items of this page. */
  readonly items: readonly T[];
  /** The token of the next page, or `undefined` on the last page. */
  readonly nextPageToken: string | undefined;
}

/** Pagination options. */
export interface PageOptions {
  /** The `nextPageToken` of the previous page. Default: the first page. */
  readonly pageToken?: string | undefined;
  /** The maximum number of items: 1 to 1,000. Default 100. */
  readonly pageSize?: number | undefined;
}

/** Iterates over the items of all pages. */
export async function* pages<T>(
  page: (pageToken: string | undefined) => Promise<Page<T> | Refused>,
): AsyncGenerator<T, void, undefined> {
  let pageToken: string | undefined;
  do {
    const { items, nextPageToken }: Page<T> = accepted(await page(pageToken));
    yield* items;
    pageToken = nextPageToken;
  } while (pageToken !== undefined);
}
