// Keys, values and job bodies are arbitrary bytes. The console shows them, and takes them from URLs
// and forms, as text with escapes: `\xNN` for a byte that is not printable UTF-8, and `\\`.

const encoder = new TextEncoder();
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
/** Control characters, and those that are invisible or reorder the text around them. */
const UNPRINTABLE = /[\p{Cc}\p{Bidi_Control}\u00a0\u2028\u2029\u200b\ufeff]/gu;

/** @type {(base64?: string) => Uint8Array<ArrayBuffer>} */
export const fromBase64 = (base64 = "") => {
  const binary = atob(base64);
  const bytes = new Uint8Array(binary.length);
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at);
  return bytes;
};

/** @type {(bytes: Uint8Array) => string} */
export const toBase64 = (bytes) => btoa(toBinary(bytes));

/** One character per byte. @type {(bytes: Uint8Array) => string} */
const toBinary = (bytes) => {
  let binary = "";
  for (let at = 0; at < bytes.length; at += 8192) {
    binary += String.fromCharCode(...bytes.subarray(at, at + 8192));
  }
  return binary;
};

/** @type {(text: string) => Uint8Array} */
export const utf8 = (text) => encoder.encode(text);

/** `undefined` if the bytes are not UTF-8. @type {(bytes: Uint8Array) => string | undefined} */
export const decode = (bytes) => {
  try {
    return strict.decode(bytes);
  } catch {
    return undefined;
  }
};

/** Like `decode`, for bytes that may end inside a character, which is dropped. @type {(bytes: Uint8Array) => string | undefined} */
export const textStart = (bytes) => {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes, { stream: true });
  } catch {
    return undefined;
  }
};

/** @type {(byte: number) => string} */
const hex = (byte) => byte.toString(16).padStart(2, "0");

/** @type {(bytes: Iterable<number>) => string} */
const escapeAll = (bytes) => Array.from(bytes, (byte) => `\\x${hex(byte)}`).join("");

/** Makes unprintable characters visible, except those in `kept`. @type {(text: string, kept?: string) => string} */
export const visible = (text, kept = "") =>
  text.replace(UNPRINTABLE, (char) => (kept.includes(char) ? char : escapeAll(utf8(char))));

/** Text from which `unescaped` restores the bytes. @type {(bytes: Uint8Array, kept?: string) => string} */
export const escaped = (bytes, kept) => {
  const binary = toBinary(bytes).replaceAll("\\", "\\\\");
  const characters = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[\x80-\xff]/g;
  const text = binary.replace(characters, (character) => {
    const part = Uint8Array.from(character, (byte) => byte.charCodeAt(0));
    return (part.length > 1 && decode(part)) || escapeAll(part);
  });
  return visible(text, kept);
};

/** A backslash that begins no escape stands for itself. @type {(text: string) => Uint8Array} */
export const unescaped = (text) => {
  const binary = toBinary(utf8(text)).replace(/\\(?:\\|x([0-9a-fA-F]{2}))/g, (_, digits) =>
    digits ? String.fromCharCode(Number.parseInt(digits, 16)) : "\\",
  );
  return fromBase64(btoa(binary));
};

/** The escaped text of a key from the API. @type {(base64?: string) => string} */
export const keyText = (base64) => escaped(fromBase64(base64));

/** The API's form of a key's escaped text. @type {(text: string) => string} */
export const keyBase64 = (text) => toBase64(unescaped(text));

/** The end of the range of keys with this prefix, as in etcd. @type {(prefix: Uint8Array) => Uint8Array} */
export const prefixEnd = (prefix) => {
  const last = prefix.findLastIndex((byte) => byte !== 0xff);
  if (last < 0) return Uint8Array.of(0);
  return prefix.slice(0, last + 1).map((byte, at) => (at === last ? byte + 1 : byte));
};

/** Sixteen bytes per line, after their offset. @type {(bytes: Uint8Array) => string} */
export const hexDump = (bytes) => {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const line = bytes.subarray(at, at + 16);
    const digits = Array.from(line, hex).join(" ").padEnd(47);
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits}  ${toBinary(line).replace(/[^ -~]/g, ".")}`);
  }
  return lines.join("\n");
};
