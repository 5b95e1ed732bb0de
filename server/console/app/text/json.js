// Reads JSON as text.
//
// `JSON.parse` rounds large integers, and rejects a body of which only the beginning was loaded. For example, it would
// turn `{"id":9007199254740993}` into another ID, and make nothing of `{"task":"send","args":{"to":"an`. So these
// functions only split the text and change its spacing. They accept any text, and never throw.

/** A string, which may be cut off; a punctuation mark; or a number or a word. */
const TOKEN = /"(?:[^"\\]|\\.?)*"?|[{}[\],:]|[^\s"{}[\],:]+/gs;
/** Without a limit, the spaces would grow with the square of the depth. */
const INDENTS_MAX = 20;

/** @type {(text: string) => string[]} */
const tokensOf = (text) => text.match(TOKEN) ?? [];

/** @type {(token?: string) => boolean} */
const opens = (token) => token === "{" || token === "[";

/** @type {(token?: string) => boolean} */
const closes = (token) => token === "}" || token === "]";

/** `undefined` if the text is not JSON. Large numbers are rounded. @type {(text?: string) => unknown} */
export const parsed = (text = "") => {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
};

/** What a string holds, as far as it is there; empty if this is no string. @type {(text?: string) => string} */
export const stringOf = (text = "") => {
  const [start = '"'] = /^"(?:[^"\\]|\\u[\da-fA-F]{4}|\\[^u])*/.exec(text) ?? [];
  return String(parsed(`${start}"`) ?? "");
};

/** The tokens between an array's or object's own commas. @type {(tokens: string[]) => string[][]} */
const split = (tokens) => {
  /** @type {string[][]} */
  const parts = [[]];
  let depth = 0;
  for (const token of tokens.slice(1)) {
    if (opens(token)) depth++;
    if (closes(token) && --depth < 0) break;
    if (token === "," && depth === 0) parts.push([]);
    else parts[parts.length - 1].push(token);
  }
  return parts.filter((it) => it.length > 0);
};

/** With a space after each comma and colon, and without needless escapes. @type {(tokens: string[]) => string} */
const oneLine = (tokens) =>
  tokens
    .map((token) => {
      if (token === "," || token === ":") return `${token} `;
      const value = parsed(token);
      return typeof value === "string" ? JSON.stringify(value) : token;
    })
    .join("");

/** The text of each item; none if this is no array. The last may be cut off. @type {(text?: string) => string[]} */
export const itemsOf = (text = "") => {
  const tokens = tokensOf(text);
  return tokens[0] === "[" ? split(tokens).map(oneLine) : [];
};

/** The text of each field; none if this is no object. The last may be cut off. @type {(text?: string) => Map<string, string>} */
export const fieldsOf = (text = "") => {
  const tokens = tokensOf(text);
  const fields = new Map();
  for (const [key, colon, ...value] of tokens[0] === "{" ? split(tokens) : []) {
    const name = parsed(key);
    if (typeof name === "string" && colon === ":") fields.set(name, oneLine(value));
  }
  return fields;
};

/**
 * JSON with a line for each item and field. It stops once it has exceeded `length`. Any other text stays as it is.
 * @type {(text: string, length: number) => string}
 */
export const indented = (text, length) => {
  if (parsed(text) === undefined) return text;
  let [result, depth, previous] = ["", 0, ""];
  for (const [token] of text.matchAll(TOKEN)) {
    if (closes(token)) depth--;
    // An empty array or object stays on its line.
    const startsLine = previous === "," || opens(previous) !== closes(token);
    if (startsLine) result += `\n${"  ".repeat(Math.min(depth, INDENTS_MAX))}`;
    result += token === ":" ? ": " : token;
    if (result.length > length) break;
    if (opens(token)) depth++;
    previous = token;
  }
  return result;
};
