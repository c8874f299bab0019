/** The operations of a transaction, and the type checks on the keys and values that callers pass. */

import type { Data, Version } from "./client.js";
import type { Operation } from "./ledger.js";

/** Encodes a key, value or memo. `what` names it in errors. */
export function toBytes(data: Data, what = "a key"): Uint8Array {
  if (typeof data === "string") {
    // `TextEncoder` would silently write U+FFFD instead.
    if (/\p{Surrogate}/u.test(data)) throw new TypeError(`${what} has an unpaired surrogate, which UTF-8 cannot hold`);
    return new TextEncoder().encode(data);
  }
  // Unlike `instanceof`, this accepts arrays from another frame or VM context.
  const type = Object.prototype.toString.call(data).slice("[object ".length, -1);
  if (type === "Uint8Array") return data;
  throw new TypeError(`${what} must be a string or a Uint8Array, not ${type}; use String() or JSON.stringify()`);
}

export function checkedNamespace(namespace: string): string {
  if (typeof namespace !== "string") throw new TypeError(`a namespace must be a string, not ${typeof namespace}`);
  return namespace;
}

export function put(key: Data, value: Data, namespace = "default"): Operation {
  return ["put", { namespace: checkedNamespace(namespace), key: toBytes(key), value: toBytes(value, "a value") }];
}

export function remove(key: Data, namespace = "default"): Operation {
  return ["delete", { namespace: checkedNamespace(namespace), key: toBytes(key) }];
}

type Condition = "absent" | "present" | { version: Version } | { value: Data };

/** The transaction has an effect only if the condition holds. A `version` is one that a read has returned. */
export function require(key: Data, condition: Condition, namespace = "default"): Operation {
  return ["require", { namespace: checkedNamespace(namespace), key: toBytes(key), condition: encode(condition) }];
}

function encode(condition: Condition): Extract<Operation, ["require", unknown]>[1]["condition"] {
  if (condition === "absent" || condition === "present") return [condition, null];
  if (typeof condition === "object" && condition !== null) {
    if ("value" in condition) return ["value", toBytes(condition.value, "a value")];
    const { height, position } = condition.version ?? {};
    if (/^\d+\.\d+$/.test(`${height}.${position}`)) {
      return ["version", { height: BigInt(height), position: Number(position) }];
    }
  }
  throw new TypeError('a condition must be "absent", "present", { value } or { version: { height, position } }');
}
