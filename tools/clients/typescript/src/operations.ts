/** The operations of a transaction, and the type checks on the keys and values that callers pass. */

import { checkOptions, typeOf, warnOnce } from "./arguments.js";
import { Wrong, decode, toHex } from "./encoding.js";
import { type Operation, TransactionBody } from "./ledger.js";
import type { Condition, Data } from "./responses.js";

/** Encodes a key, value or memo. `what` names it in errors. */
export function toBytes(data: Data, what = "a key"): Uint8Array {
  if (typeof data === "string") {
    // `TextEncoder` would silently write U+FFFD instead.
    if (/\p{Surrogate}/u.test(data)) throw new TypeError(`${what} has an unpaired surrogate, which UTF-8 cannot hold`);
    return new TextEncoder().encode(data);
  }
  const type = typeOf(data);
  if (type === "Uint8Array") return data;
  throw new TypeError(`${what} must be a string or a Uint8Array, not ${type}; use String() or JSON.stringify()`);
}

/** The form in which a node returns bytes: a string if they are valid UTF-8. */
export function toData(bytes: Uint8Array): Data {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return Uint8Array.from(bytes);
  }
}

export function checkedBytes(data: Uint8Array, what: string): Uint8Array {
  if (typeOf(data) !== "Uint8Array") throw new TypeError(`${what} must be a Uint8Array, not ${typeOf(data)}`);
  return data;
}

export function checkedNamespace(namespace: string): string {
  if (typeof namespace !== "string") throw new TypeError(`a namespace must be a string, not ${typeof namespace}`);
  return namespace;
}

export function put(key: Data, value: Data, namespace = "default", ...surplus: never[]): Operation {
  checkOptions("put", [], undefined, ...surplus);
  return ["put", { namespace: checkedNamespace(namespace), key: toBytes(key), value: toBytes(value, "a value") }];
}

export function remove(key: Data, namespace = "default", ...surplus: never[]): Operation {
  checkOptions("remove", [], undefined, ...surplus);
  return ["delete", { namespace: checkedNamespace(namespace), key: toBytes(key) }];
}

/** The transaction has an effect only if the condition holds. A `version` is one that a read has returned. */
export function require(key: Data, condition: Condition, namespace = "default", ...surplus: never[]): Operation {
  checkOptions("require", [], undefined, ...surplus);
  return ["require", { namespace: checkedNamespace(namespace), key: toBytes(key), condition: encode(condition) }];
}

function encode(condition: Condition): Extract<Operation, ["require", unknown]>[1]["condition"] {
  if (condition === "absent" || condition === "present") return [condition, null];
  if (typeof condition === "object" && condition !== null) {
    const ignored = Object.keys(condition).find((name) => name !== ("value" in condition ? "value" : "version"));
    if (ignored && ("value" in condition || "version" in condition)) {
      warnOnce(`a condition is either { value } or { version }, so its '${ignored}' has no effect`);
    }
    if ("value" in condition) return ["value", toBytes(condition.value, "a value")];
    const { height, position } = condition.version ?? {};
    if (/^\d+\.\d+$/.test(`${height}.${position}`)) {
      return ["version", { height: BigInt(height), position: Number(position) }];
    }
  }
  throw new TypeError('a condition must be "absent", "present", { value } or { version: { height, position } }');
}

function isOperation(item: unknown): item is Operation {
  return Array.isArray(item) && ["put", "delete", "require"].includes(item[0]) && typeof item[1]?.key === "object";
}

/** The operations of one transaction, as an array. `what` names the transaction in errors. */
export function checkedOperations(given: Operation | Operation[], what = "the transaction"): Operation[] {
  const operations: unknown[] = Array.isArray(given) && !isOperation(given) ? given : [given];
  if (operations.every(isOperation)) return operations;
  const index = operations.findIndex((item) => !isOperation(item));
  const type = typeOf(operations[index]);
  throw new TypeError(`operation ${index} of ${what} must come from put(), remove() or require(), not be a ${type}`);
}

/** Checks and copies each item before the next is requested, because a generator may reuse its array or buffers. */
export function copyBatch(transactions: Iterable<Operation | Operation[]>): Operation[][] {
  const batch: Operation[][] = [];
  for (const item of transactions) batch.push(deepCopy(checkedOperations(item, `transaction ${batch.length}`)));
  return batch;
}

/** `structuredClone` would copy the whole buffer behind each `Uint8Array`, however large. */
export function deepCopy<T>(value: T): T {
  if (typeOf(value) === "Uint8Array") return new Uint8Array(value as Uint8Array) as T;
  if (Array.isArray(value)) return value.map(deepCopy) as T;
  if (typeOf(value) !== "Object") return value;
  return Object.fromEntries(Object.entries(value as object).map(([name, item]) => [name, deepCopy(item)])) as T;
}

/** The body of a signed transaction. A newer node may accept an encoding that this client cannot read. */
export function bodyOf(signed: Uint8Array): TransactionBody | undefined {
  try {
    return decode(TransactionBody, signed.subarray(0, -64));
  } catch (error) {
    if (error instanceof Wrong) return undefined;
    throw error;
  }
}

/** Names an operation without its value, which may be long or confidential. */
export function describe([kind, operation]: Operation): string {
  const key = toData(operation.key);
  const isPrintable = typeof key === "string" && !/\p{C}/u.test(key);
  const text = `${kind} ${isPrintable ? JSON.stringify(key) : `hex:${toHex(operation.key)}`} in ${operation.namespace}`;
  if (kind !== "require") return text;
  const [condition, wanted] = operation.condition;
  return condition === "version" ? `${text}: version ${wanted.height}.${wanted.position}` : `${text}: ${condition}`;
}
