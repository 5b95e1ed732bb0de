// Pages of the API's lists, which are sorted by name.

import { changed } from "./route.js";

export const PAGE_SIZE = 50;
/** The API's largest page. */
const LIST_MAX = 1000;
/** Bounds the work of a poll, and still gets past 4,096 slots. */
const CALLS_MAX = 6;

/**
 * Loads the page that `params.prefix` and `params.after` select.
 * @template Row
 * @param {Params} params
 * @param {(row: Row) => string} nameOf
 * @param {(request: {after: string, limit: number}) => Promise<[Row[], boolean]>} list
 * @param {(row: Row) => boolean} [isListed] Further calls make up for the rows that this leaves out.
 * @returns {Promise<{rows: Row[], next?: string}>} `next` is the URL of the following page.
 */
export async function loadNames({ prefix = "", after }, nameOf, list, isListed = () => true) {
  /** @type {Row[]} */
  const rows = [];
  let request = { after: after ?? justBefore(prefix), limit: PAGE_SIZE };
  for (let calls = 1; ; calls++) {
    const [all, more] = await list(request);
    const matching = all.filter((row) => nameOf(row).startsWith(prefix));
    for (const row of matching) {
      if (rows.length === PAGE_SIZE) return { rows, next: changed({ after: nameOf(rows[PAGE_SIZE - 1]) }) };
      if (isListed(row)) rows.push(row);
    }
    const last = all.at(-1);
    if (!more || !last || last !== matching.at(-1)) return { rows };
    if (calls === CALLS_MAX || matching.every(isListed)) return { rows, next: changed({ after: nameOf(last) }) };
    request = { after: nameOf(last), limit: LIST_MAX };
  }
}

/** A name that sorts just before this one, since `after` is exclusive. @type {(name: string) => string} */
const justBefore = (name) =>
  name.replace(/.$/su, (last) => {
    const code = last.codePointAt(0) ?? 0;
    return code ? `${String.fromCodePoint(code - 1).toWellFormed()}\u{10ffff}` : "";
  });
