/**
 * Indents JSON text by changing only the whitespace between its tokens.
 *
 * A round trip through `JSON.parse` and `JSON.stringify` would round large numbers, drop duplicate names, reorder
 * numeric names and rewrite escapes, and so show something other than what the sender signed.
 */

/** Indentation makes the output grow with depth times lines, so both are limited. */
export const MAX_DEPTH = 32;
export const MAX_LINES = 10_000;

const INDENT = "  ";
/** A string, a punctuation mark or a literal. Correct only for valid JSON. */
const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:]+/g;

/** @typedef {{kind: "name" | "string" | "literal" | "syntax", text: string}} Span */

/**
 * Whether `text` is a JSON object or array. Other JSON values have nothing to indent.
 * @param {string} text
 * @returns {boolean}
 */
export function isJsonContainer(text) {
  if (!/^\s*[[{]/.test(text)) return false;
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * The indented text, in spans for highlighting. Null if `text` is not a JSON object or array, or exceeds a limit.
 * @param {string} text
 * @returns {Span[] | null}
 */
export function formatJson(text) {
  if (!isJsonContainer(text)) return null;
  const tokens = text.match(TOKEN) ?? [];
  /** @type {Span[]} */
  const spans = [];
  let [depth, lines] = [0, 1];
  const newline = () => {
    lines += 1;
    return `\n${INDENT.repeat(depth)}`;
  };
  for (const [index, token] of tokens.entries()) {
    const [previous, next] = [tokens[index - 1], tokens[index + 1]];
    if (isOpening(token)) {
      depth += 1;
      spans.push({ kind: "syntax", text: isClosing(next) ? token : token + newline() });
    } else if (isClosing(token)) {
      depth -= 1;
      spans.push({ kind: "syntax", text: isOpening(previous) ? token : newline() + token });
    } else if (token === "," || token === ":") {
      spans.push({ kind: "syntax", text: token + (token === "," ? newline() : " ") });
    } else {
      spans.push({ kind: next === ":" ? "name" : token.startsWith('"') ? "string" : "literal", text: token });
    }
    if (depth > MAX_DEPTH || lines > MAX_LINES) return null;
  }
  return spans;
}

/** @type {(token: string) => boolean} */
const isOpening = (token) => token === "{" || token === "[";
/** @type {(token: string) => boolean} */
const isClosing = (token) => token === "}" || token === "]";
