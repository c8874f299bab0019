/** What a client does about a namespace's rules: it declares the keys that they read, and words their refusals. */

import { listing, toHex } from "./encoding.js";
import { Operation } from "./ledger.js";
import { require } from "./operations.js";
import type { Data, RefusingRule, Result } from "./responses.js";

export const TRY_RULES = "/v1/rules/try";
/** How often one call signs its operations, if the keys that rules read keep changing. */
export const MOST_DECLARATIONS = 5;
/** The time after which the client may ask again which namespaces have rules that read. */
const MAX_AGE_MS = 60_000;

/** The namespaces whose rules read other keys, as far as a client knows. Writes to the others need no dry run. */
export class ReadingNamespaces {
  #names = new Set<string>();
  #validUntil = 0;
  /** The latest refresh, which concurrent writes share. */
  #refreshed: Promise<unknown> | undefined;

  /** Takes them from the description of the network, and returns it. */
  note<T extends Record<string, unknown>>(network: T): T {
    const namespaces = Array.isArray(network.namespaces) ? network.namespaces : [];
    this.#names = new Set(namespaces.filter((one) => one?.rules?.reads).map(({ name }) => name));
    this.#validUntil = performance.now() + MAX_AGE_MS;
    return network;
  }

  add(namespace: string): void {
    this.#names.add(namespace);
  }

  /** Whether the operations write in one of them. An outdated yes is checked again, and a no only if `isBlind`. */
  async cover(operations: Operation[], isBlind: boolean, refresh: () => Promise<unknown>): Promise<boolean> {
    const isCovered = () =>
      operations.some(([kind, { namespace }]) => kind !== "require" && this.#names.has(namespace));
    if (!isBlind && !isCovered()) return false;
    if (performance.now() > this.#validUntil) {
      [this.#validUntil, this.#refreshed] = [performance.now() + MAX_AGE_MS, refresh()];
    }
    await this.#refreshed;
    return isCovered();
  }
}

/** The body of a dry run, which ignores conditions. */
export function dryRunRequest(sender: string, given: Operation[]): Uint8Array {
  const operations = given.map(([kind, fields]) => ({
    kind,
    namespace: fields.namespace,
    key: { hex: toHex(fields.key) },
    ...(kind === "put" && { value: { hex: toHex(fields.value) } }),
  }));
  return new TextEncoder().encode(JSON.stringify({ sender, operations }));
}

/** The requires that declare the reads of a dry run. */
export function requiresOf({ reads }: { reads: { namespace: string; key: Data; present: boolean }[] }): Operation[] {
  return reads.map(({ namespace, key, present }) => require(key, present ? "present" : "absent", namespace));
}

/** A text that is equal for equal operations. */
export const contentOf = (operations: Operation[]): string => toHex(listing(Operation).write(operations));

/** Whether a transaction failed at `operation` because of the declared reads after its first `given` operations. */
export function needsOtherReads(result: Result, operation: Operation, given: number): boolean {
  if (result.reason !== "requirement_failed") return false;
  // The reads of a step are in its signed intent.
  if (result.detail === "undeclared_read") return operation[1].namespace !== "quipu.system";
  return !result.detail && Number(result.failed_operation) >= given;
}

/** Names a rule with its message, in which control characters are escaped. */
export function describeRule({ namespace, name, message }: RefusingRule): string {
  const text = `rule '${name}'${namespace ? ` of namespace ${namespace}` : ""}${message ? `: ${message}` : ""}`;
  return text.replace(/[\p{C}\p{Zl}\p{Zp}]/gu, (letter) => `\\u{${letter.codePointAt(0)!.toString(16)}}`);
}
