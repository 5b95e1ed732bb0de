// Compares two texts line by line.

/** Beyond this many pairs of differing lines, all are reported as replaced. */
const PAIRS_MAX = 1_000_000;

/** @typedef {{sign: " " | "-" | "+", text: string}} Line */

/** @type {(sign: Line["sign"], lines: string[]) => Line[]} */
const signed = (sign, lines) => lines.map((text) => ({ sign, text }));

/** @type {(before: string, after: string) => Line[]} */
export const diffLines = (before, after) => {
  const [a, b] = [before, after].map((text) => (text === "" ? [] : text.split("\n")));
  const shorter = Math.min(a.length, b.length);
  let head = 0;
  while (head < shorter && a[head] === b[head]) head++;
  let tail = 0;
  while (head + tail < shorter && a.at(-1 - tail) === b.at(-1 - tail)) tail++;
  const middle = align(a.slice(head, a.length - tail), b.slice(head, b.length - tail));
  return [...signed(" ", a.slice(0, head)), ...middle, ...signed(" ", a.slice(a.length - tail))];
};

/** Keeps a longest common subsequence. @type {(a: string[], b: string[]) => Line[]} */
const align = (a, b) => {
  /** @type {Line[]} */
  const lines = [];
  let [i, j] = [0, 0];
  if (a.length * b.length <= PAIRS_MAX) {
    const width = b.length + 1;
    const common = new Uint16Array((a.length + 1) * width);
    for (let x = a.length - 1; x >= 0; x--) {
      for (let y = b.length - 1; y >= 0; y--) {
        const at = x * width + y;
        common[at] = a[x] === b[y] ? common[at + width + 1] + 1 : Math.max(common[at + width], common[at + 1]);
      }
    }
    while (i < a.length && j < b.length) {
      if (a[i] === b[j]) {
        lines.push({ sign: " ", text: a[i++] });
        j++;
      } else if (common[(i + 1) * width + j] >= common[i * width + j + 1]) {
        lines.push({ sign: "-", text: a[i++] });
      } else {
        lines.push({ sign: "+", text: b[j++] });
      }
    }
  }
  return [...lines, ...signed("-", a.slice(i)), ...signed("+", b.slice(j))];
};
