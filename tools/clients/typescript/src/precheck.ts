/** Predicts whether a transaction would fail, because a failed transaction stays in the chain with its values. */

import { type Client, PrecheckFailed, Refused } from "./client.js";
import { same } from "./encoding.js";
import type { Operation } from "./ledger.js";
import { describe, toBytes } from "./operations.js";
import { segment } from "./owners.js";
import { Policy } from "./records.js";
import type { Entry } from "./responses.js";
import { type Trial, describeRule, requiresOf, ruleOf } from "./rules.js";
import { BadResponse } from "./shapes.js";

type Condition = Extract<Operation, ["require", unknown]>[1]["condition"];

/**
 * Resolves to the operations with their declared reads, if their rules, policies and conditions accept them.
 * `tryRules` makes a dry run of them. `earlier` is the id of an attempt of the same call that has failed.
 */
export async function precheck(
  client: Client,
  operations: Operation[],
  tryRules: () => Promise<Trial>,
  earlier?: string,
): Promise<Operation[]> {
  let outcome = "this transaction was not sent";
  if (earlier) outcome += `, but the failed attempt ${earlier} is in the chain`;
  let trial = await acceptedTrial(tryRules, outcome);
  if (trial.steps !== "0" && (await rulesUseTime(client, operations))) {
    // The node's clock may be ahead of the leader's. A fresh proof waits for a block that is as late as that clock, and
    // block time never decreases. So the transaction cannot run before the time of the first trial.
    await client.proof("-", { namespace: "quipu.system", maxAgeMs: 0 });
    trial = await acceptedTrial(tryRules, outcome);
  }
  await checkOperations(client, operations, outcome);
  return [...operations, ...requiresOf(trial)];
}

/** Follows the operations in order, and throws unless their policies and conditions are known to accept them. */
async function checkOperations(client: Client, operations: Operation[], outcome: string): Promise<void> {
  const writeOnce = await writeOnceNamespaces(client, operations, outcome);
  for (const [index, operation] of operations.entries()) {
    const [kind, { namespace, key }] = operation;
    // The caller may act on such a failed condition, for example by correcting its routes.
    if (kind === "require" ? namespace === "quipu.system" : !writeOnce.has(namespace)) continue;
    const writesKey = ([kind, other]: Operation) =>
      kind !== "require" && other.namespace === namespace && same(other.key, key);
    const written = operations.slice(0, index).filter(writesKey).at(-1);
    if (operation[0] === "require") {
      const { condition } = operation[1];
      if (written ? holdsAfter(condition, written) : holds(condition, await client.get(key, { namespace }))) continue;
      throw new PrecheckFailed("condition_failed", `a condition is false (${describe(operation)}; ${outcome})`);
    }
    if (kind === "delete" || written || (await client.get(key, { namespace }))) {
      throw new PrecheckFailed("policy_failed", `the namespace is write-once (${describe(operation)}; ${outcome})`);
    }
  }
}

/** The written namespaces that are write-once. Throws for any other policy, which only the ledger can execute. */
async function writeOnceNamespaces(client: Client, operations: Operation[], outcome: string): Promise<Set<string>> {
  const written = operations.flatMap(([kind, { namespace }]) => (kind === "require" ? [] : [namespace]));
  const writeOnce = new Set<string>();
  for (const name of new Set(written.flatMap((name) => [name, name.replace(/\.(owner|balance)$/, "")]))) {
    const policy = await client.get(`policy/${name}`, { namespace: "quipu.system" });
    if (policy === null) continue;
    if (!holds(["value", Policy.write("write-once")], policy)) {
      const cause = `this client cannot foresee whether the policy of the namespace ${name} accepts the transaction`;
      const advice = "use the precheck of the quipu command or the gateway, or send it without a precheck";
      throw new PrecheckFailed("unforeseeable", `${cause}; ${outcome}; ${advice}`);
    }
    writeOnce.add(name);
  }
  return writeOnce;
}

/** A write's version depends on its block, so a condition on it counts as false. */
function holdsAfter([kind, wanted]: Condition, write: Operation): boolean {
  if (write[0] !== "put") return kind === "absent";
  return kind === "value" ? same(write[1].value, wanted) : kind === "present";
}

async function acceptedTrial(tryRules: () => Promise<Trial>, outcome: string): Promise<Trial> {
  const trial = await tryRules().catch((error) => {
    if (error instanceof Refused) {
      error.message = `the precheck cannot evaluate the rules: ${error.message}; ${outcome}`;
    }
    throw error;
  });
  if (trial.verdict === "pass") return trial;
  const rule = ruleOf(trial);
  if (rule) throw new PrecheckFailed("rule_failed", describeRule(rule, outcome), rule);
  if (trial.detail === "undeclared_read") {
    throw new PrecheckFailed("undeclared_read", `a rule reads a key that cannot exist; ${outcome}`);
  }
  throw new BadResponse(`the precheck got no verdict; check that the URL is that of a node; ${outcome}`);
}

async function rulesUseTime(client: Client, operations: Operation[]): Promise<boolean> {
  const writes = operations.filter(([kind]) => kind !== "require");
  for (const name of new Set(writes.map(([, { namespace }]) => namespace.replace(/\.owner$/, "")))) {
    const { rules } = await client.ask<{ rules: { check: string }[] }>(`/v1/rules/${segment(name)}`);
    if (rules.some(({ check }) => /\btime\b/.test(check))) return true;
  }
  return false;
}

function holds([kind, wanted]: Condition, entry: Entry | null): boolean {
  if (entry === null) return kind === "absent";
  if (kind === "value") return same(toBytes(entry.value), wanted);
  if (kind !== "version") return kind === "present";
  return entry.version.height === String(wanted.height) && entry.version.position === String(wanted.position);
}
