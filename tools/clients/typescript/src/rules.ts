/** What a client does about a namespace's rules: it declares the keys that they read, and words their refusals. */

import { listing, toHex } from "./encoding.js";
import { Operation } from "./ledger.js";
import { require, toBytes } from "./operations.js";
import type { Data, RefusingRule, Result } from "./responses.js";

export const TRY_RULES = "/v1/rules/try";
/** How often one call signs its operations, if the keys that rules read keep changing. */
export const MOST_DECLARATIONS = 5;
/** The time after which the client may ask again which namespaces have rules that read. */
const MAX_AGE_MS = 60_000;
/** Part of the `error` of a rule. A node of release 0.5 or older sends no `error_code`. */
const EXHAUSTED = "the budget of steps is exhausted";

/** The result of a dry run. */
export interface Trial {
  verdict?: string;
  detail?: string | null;
  rule?: RefusingRule | null;
  reads: { namespace: string; key: Data; present: boolean }[];
  steps?: string;
  budget?: string;
}

/** The namespaces whose rules read other keys, as far as a client knows. Writes to the others need no dry run. */
export class ReadingNamespaces {
  #names = new Set<string>();
  /** The namespaces that the client has heard of. */
  #listed = new Set<string>();
  /** Those of `#names` that are not private. */
  #ordinary = new Set<string>();
  #isDescribed = false;
  #validUntil = 0;
  /** The latest refresh, which concurrent writes share. */
  #refreshed: Promise<unknown> | undefined;

  /** Takes them from the description of the network, and returns it. */
  note<T extends Record<string, unknown>>(network: T): T {
    const namespaces = Array.isArray(network.namespaces) ? network.namespaces : [];
    this.#names = new Set(namespaces.filter((one) => one?.rules?.reads).map(({ name }) => name));
    namespaces.forEach((one) => this.#listed.add(one?.name));
    [this.#ordinary, this.#isDescribed] = [new Set(), true];
    this.#validUntil = performance.now() + MAX_AGE_MS;
    return network;
  }

  get isKnown(): boolean {
    return this.#isDescribed || this.#listed.size > 0;
  }

  add(namespace: string): void {
    this.#names.add(namespace);
  }

  /**
   * The private namespace for which the operations have a plain value, if there is one. `refresh` is called if a
   * namespace may be new, and resolves to false if asking again is useless. `readRules` resolves to null if no node has
   * responded.
   */
  async exposed(
    operations: Operation[],
    refresh: () => Promise<boolean>,
    readRules: (namespace: string) => Promise<{ rules: { name: string; check: string }[] } | null>,
  ): Promise<string | undefined> {
    const all = new Set(operations.filter(hasPlainValue).map(([, { namespace }]) => namespace));
    const names = [...all].filter((name) => !/^quipu\.system$|\.(owner|balance)$/.test(name));
    // A description that lists no namespace is not worth reading again.
    const mayBeNew = (name: string) => !this.isKnown || (this.#listed.size > 0 && !this.#listed.has(name));
    if (names.some(mayBeNew) && !(await refresh())) {
      names.forEach((name) => this.#listed.add(name));
    }
    for (const name of names.filter((name) => this.#names.has(name) && !this.#ordinary.has(name))) {
      const found = await readRules(name);
      if (found?.rules.some((rule) => rule.name === "private-value" && rule.check.includes("^sha256:"))) return name;
      if (found) this.#ordinary.add(name);
    }
    return undefined;
  }

  /** Whether the operations write in one of them. An outdated yes is checked again, and a no only if `isBlind`. */
  async cover(operations: Operation[], isBlind: boolean, refresh: () => Promise<unknown>): Promise<boolean> {
    // The rules of `NAME` also check claims and hand-overs, which are puts into `NAME.owner`.
    const reads = (name: string) => this.#names.has(name) || this.#names.has(name.replace(/\.owner$/, ""));
    const isCovered = () => operations.some(([kind, { namespace }]) => kind !== "require" && reads(namespace));
    if (!isBlind && !isCovered()) return false;
    if (performance.now() > this.#validUntil) {
      [this.#validUntil, this.#refreshed] = [performance.now() + MAX_AGE_MS, refresh()];
    }
    await this.#refreshed;
    return isCovered();
  }
}

/** Whether the operation puts or compares a value that is none of the public records of a private namespace. */
function hasPlainValue([kind, fields]: Operation): boolean {
  const condition = kind === "require" ? fields.condition : undefined;
  const bytes = kind === "put" ? fields.value : condition?.[0] === "value" ? condition[1] : undefined;
  if (bytes === undefined) return false;
  const text = (data: Uint8Array) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(data);
  const key = text(fields.key);
  if (key.startsWith(".access/")) return !text(bytes).includes('"owner"');
  return !key.startsWith(".reader/") && !(bytes.length === 71 && /^sha256:[0-9a-f]{64}$/.test(text(bytes)));
}

/** The body of a dry run, which ignores conditions. */
export function dryRunRequest(sender: string, given: Operation[], memo: Data): Uint8Array {
  const operations = given.map(([kind, fields]) => ({
    kind,
    namespace: fields.namespace,
    key: { hex: toHex(fields.key) },
    ...(kind === "put" && { value: { hex: toHex(fields.value) } }),
  }));
  const hex = toHex(toBytes(memo, "a memo"));
  return new TextEncoder().encode(JSON.stringify({ sender, operations, ...(hex && { memo: { hex } }) }));
}

/** The requires that declare the reads of a dry run. */
export function requiresOf({ reads }: Trial): Operation[] {
  return reads.map(({ namespace, key, present }) => require(key, present ? "present" : "absent", namespace));
}

/** The rule that refuses a dry run. An older node sends no `error`, but shows that the budget is used up. */
export function ruleOf({ rule, steps, budget }: Trial): RefusingRule | null {
  if (typeof rule?.name !== "string" || typeof (rule.error ?? "") !== "string") return null;
  return steps !== undefined && steps === budget ? { error: EXHAUSTED, ...rule } : rule;
}

/** Adds the error of a later dry run to the rule that has refused a transaction, if the same rule refuses again. */
export function withError(rule: RefusingRule, trial: Trial): RefusingRule {
  const again = ruleOf(trial);
  const isSame = again?.namespace === rule.namespace && again?.name === rule.name;
  if (!isSame || !again.error) return rule;
  return { ...rule, error: again.error, ...(again.error_code && { error_code: again.error_code }) };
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

/** The rule's message, followed by its name and the `outcome`. Control characters are escaped. */
export function describeRule({ namespace, name, message, error, error_code }: RefusingRule, outcome: string): string {
  // If the budget has run out, the message would blame a check that has not ended.
  if (error_code ? error_code === "budget_exhausted" : error?.includes(EXHAUSTED)) message = error || EXHAUSTED;
  else if (error) outcome = `evaluation error: ${error}; ${outcome}`;
  const text = `${message || "refused"} (rule '${name}'${namespace ? ` of namespace ${namespace}` : ""}; ${outcome})`;
  return escaped(text);
}

/** Escapes the control characters in a text for people. */
export function escaped(text: string): string {
  return text.replace(/[\p{C}\p{Zl}\p{Zp}]/gu, (letter) => `\\u{${letter.codePointAt(0)!.toString(16)}}`);
}
