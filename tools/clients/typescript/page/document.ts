/** Compares the reader's document with the values that a receipt or a proof shows. */

import { toBytes } from "../src/operations.js";
import type { Data } from "../src/responses.js";
import { type Answer, type Fact, quoted, verdict } from "./answer.js";
import { isAnyDigest, mentions, records } from "./spelling.js";

/** Without the label, 64 digits may as well be an id or a key. */
const isFingerprint = (value: Data): value is string =>
  typeof value === "string" && /^sha256:[0-9a-f]{64}$/i.test(value);

export function contentFact(value: Data): Fact {
  return isFingerprint(value) ? ["File fingerprint", value, "code"] : ["Its content", quoted(value)];
}

/** `document` is the fingerprint of the reader's file. Returns null if neither side has a document. */
export function judgeDocument(kind: "receipt" | "proof", values: Data[], document: string | null): Answer | null {
  if (document === null) {
    const advice = `The ${kind} is genuine, but no document has been compared with it yet.`;
    return values.some(isFingerprint) ? verdict("open", "Now choose the document", advice) : null;
  }
  const stored = values.map((value) => toBytes(value));
  if (stored.some((value) => records(value, document))) {
    return verdict(
      "yes",
      "This exact document was recorded",
      `The ${kind} is genuine, and the document has not changed since.`,
      "This does not show that what the document says is true, or that it was not withdrawn later.",
    );
  }
  if (stored.some((value) => mentions(value, document))) {
    const advice = `The ${kind} is genuine, and an entry has this document’s fingerprint among other data.`;
    return verdict("open", "An entry mentions this document", advice, "Read below what it says about the document.");
  }
  if (!stored.some(isAnyDigest)) {
    const advice = `The ${kind} is genuine, but it has neither this document nor a fingerprint of a known kind.`;
    return verdict("no", `This ${kind} is not for this document`, advice, `Ask for the ${kind} of this document.`);
  }
  return verdict(
    "no",
    `This document does not match the ${kind}`,
    `The ${kind} is genuine, but it is for another file, or the document has been changed.`,
    "Even saving or scanning a document again changes it. Try the original file.",
  );
}
