// Pages of the API's lists, which are sorted by name.

import { changed } from "./route.js";

export const PAGE_SIZE = 50;

/**
 * Loads the page that `params.prefix` and `params.after` select.
 * @template Row
 * @param {Params} params
 * @param {(row: Row) => string} nameOf
 * @param {(request: {after: string, limit: number}) => Promise<[Row[], boolean]>} list
 * @returns {Promise<{rows: Row[], next?: string}>} `next` is the URL of the following page.
 */
export async function loadNames({ prefix = "", after }, nameOf, list) {
  const [all, more] = await list({ after: after ?? justBefore(prefix), limit: PAGE_SIZE });
  const rows = all.filter((row) => nameOf(row).startsWith(prefix));
  const last = all.at(-1);
  const continues = more && last && last === rows.at(-1);
  return { rows, next: continues ? changed({ after: nameOf(last) }) : undefined };
}

/** A name that sorts just before this one, since `after` is exclusive. @type {(name: string) => string} */
const justBefore = (name) =>
  name.replace(/.$/su, (last) => {
    const code = last.codePointAt(0) ?? 0;
    return code ? `${String.fromCodePoint(code - 1).toWellFormed()}\u{10ffff}` : "";
  });
