/** Submits transactions with asset instructions so that repeating one has no further effect. */

import { SUBMIT_OPTIONS, checkedOptions } from "./arguments.js";
import { AssetReader } from "./asset-state.js";
import { type Client, Failed, PrecheckFailed, Refused, VERIFIER } from "./client.js";
import { toHex } from "./encoding.js";
import { combine, decodePuts, guardedIssuer, identity, isReplacedBy, issuerGuard, levelOf } from "./instructions.js";
import type { Operation } from "./ledger.js";
import { deepCopy, put, remove } from "./operations.js";
import { explicitText, isSameAccount, segment } from "./owners.js";
import type { InstructionId } from "./records.js";
import type { Applied, Data, Result, StoredInstruction } from "./responses.js";
import { Review, isOfFormerIssuer } from "./review.js";
import { findUndone } from "./undone.js";

/** How often one call renews an issuer guard. Each renewal follows a take-over. */
const MOST_RENEWALS = 4;

/** The options of `Client.submit`. The outcome is always awaited. */
export interface SubmitOptions {
  memo?: Data;
  lifetimeMs?: number;
  wait?: "committed" | "certified";
  lockTimeoutMs?: number;
  precheck?: boolean;
}

/**
 * Submits `combine(...parts)` as one atomic transaction. A refusal throws `Failed`, which has the `detail`.
 *
 * If one earlier transaction has applied the same instructions, and all other puts and deletes, the result is that
 * transaction with `repeated` set. So after any error, and after a crash, it is safe to make the same call again.
 * The call throws instead if a later transaction has undone its change to an allowance, a freeze or a nominee.
 *
 * What `quipu tx apply` would warn of goes to `console.warn`, and into the result's `warnings`.
 */
export async function submitInstructions(
  client: Client,
  parts: (Operation | Operation[])[],
  options: SubmitOptions = {},
  ...surplus: never[]
): Promise<Applied> {
  options = checkedOptions("submitInstructions", SUBMIT_OPTIONS, options, ...surplus);
  if (!["committed", "certified"].includes(options.wait ?? "committed")) {
    throw new RangeError('wait must be "committed" or "certified"; use Client.submit to not wait');
  }
  const operations = combine(...parts);
  // Copied, because the caller may reuse its buffers while the review reads.
  const copy = deepCopy(operations);
  const review = new Review(client, operations);
  await review.readReplaced();
  return review.report(await submitUnreviewed(client, copy, options));
}

/** `submitInstructions` without its warnings, for the result of `combine`. */
export async function submitUnreviewed(
  client: Client,
  operations: Operation[],
  options: SubmitOptions,
): Promise<Applied> {
  try {
    const { id, height, position } = await submitWithCurrentIssuers(client, operations, options);
    return { id, height, position, repeated: false };
  } catch (error) {
    if (error instanceof PrecheckFailed) {
      // The first call may have made a rule or a condition false for its repetition.
      let earlier = await findEarlier(client, operations);
      if (earlier && options.wait === "certified") {
        if (client[VERIFIER].isEnabled) earlier = await proveEarlier(client, earlier.id, operations);
        else if (earlier.id !== null) await client.receipt(earlier.id); // waits for a certificate
      }
      const undone = earlier && (await findUndone(client, operations));
      if (undone) throw new PrecheckFailed("id_used", undone);
      if (earlier) return earlier;
    }
    if (!(error instanceof Failed)) throw error;
    const isFormer = await repeatsFormerIssuer(client, operations, error);
    if (!isFormer && error.result.reason !== "requirement_failed") throw error;
    const { detail, operation } = error;
    const result = isFormer ? { ...error.result, detail: "id_used" } : error.result;
    const explained = (message: string) => new Failed({ ...result, detail_message: message }, operations);
    const [level = 1] = decodePuts(operation ? [operation] : []).map(levelOf);
    if (detail === "malformed" && level > 1) {
      const advice = "ask the administrators to run `quipu network upgrade`";
      throw explained(`this action needs protocol level ${level}; ${advice}`);
    }
    // Not only after `id_used`: a repeated transaction can fail earlier, at a condition that it has made false.
    let earlier = await findEarlier(client, operations);
    const isIdUsed = earlier !== null || result.detail === "id_used";
    if (earlier && options.wait === "certified") {
      if (client[VERIFIER].isEnabled) earlier = await proveEarlier(client, earlier.id, operations);
      // A receipt waits for a certificate, which covers all earlier blocks too.
      else if (!error.result.certified) await client.receipt(error.result.id);
    }
    const undone = earlier && (await findUndone(client, operations));
    if (undone) throw new Failed({ ...result, detail: "id_used", detail_message: undone }, operations);
    if (earlier) return earlier;
    if (!isIdUsed && !detail && operation && decodePuts(operations).some((put) => isReplacedBy(operation, put))) {
      const advice = "look at what is left before you replace it, or revoke it first, which no draw can prevent";
      throw explained(`the allowance has changed since it was read; ${advice}`);
    }
    if (!isIdUsed) throw error;
    // The id may have paid exactly this, in a transaction with other writes, so the advice is not simply to change it.
    throw explained("the owner has already used this id; look up its instruction, because a new id could pay twice");
  }
}

/**
 * Submits, and signs again if an issuer guard is outdated. That needs no proof of the failure, because the instructions
 * keep their ids.
 */
async function submitWithCurrentIssuers(client: Client, given: Operation[], options: SubmitOptions): Promise<Result> {
  for (let operations = given, renewals = 0; ; renewals += 1) {
    try {
      return await client.submit(operations, options);
    } catch (error) {
      if (!(error instanceof Failed) || error.operation === null || renewals === MOST_RENEWALS) throw error;
      const failed = error.operation;
      const puts = decodePuts(operations).filter((put) => guardedIssuer(failed, put));
      if (!puts[0]) throw error;
      const [{ namespace, asset }, former] = [puts[0], guardedIssuer(failed, puts[0])!];
      const issuer = (await new AssetReader(client, namespace, asset).current())?.laterIssuer;
      if (!issuer || isSameAccount(issuer, former)) throw error;
      // With a new guard, an issue would spend the former issuer's own money.
      const payments = puts.flatMap(({ action: [kind, paid] }) => (kind === "transfer" || kind === "draw" ? paid : []));
      if (payments.some(({ payer }) => isSameAccount(payer, former))) {
        throw new Failed({ ...error.result, detail_message: "the payer is no longer the asset's issuer" }, operations);
      }
      operations = operations.map((old) =>
        identity(old) === identity(failed) ? issuerGuard(namespace, asset, issuer) : old,
      );
    }
  }
}

/** Whether the ledger has refused a payment of a former issuer that exists. It checks the signer before the id. */
async function repeatsFormerIssuer(client: Client, operations: Operation[], failed: Failed): Promise<boolean> {
  const [put] = failed.operation && failed.detail === "not_owner" ? decodePuts([failed.operation]) : [];
  if (!put || !(await isOfFormerIssuer(client, operations, put))) return false;
  return (await readInstruction(client, put.namespace, put.id)) !== null;
}

/** The stored instruction with this id, or null. */
export function readInstruction(client: Client, namespace: string, { owner, id }: InstructionId) {
  const path = [namespace, explicitText({ owner, label: null }), id].map(segment).join("/");
  return client.find<StoredInstruction>(`/v1/instructions/${path}`);
}

/** Finds the transaction that stored the instructions among `operations`, if it also made all their other writes. */
async function findEarlier(client: Client, operations: Operation[]): Promise<Applied | null> {
  let earlier: Applied | undefined;
  const instructions = new Set<number>();
  for (const { operation, namespace, id, value } of decodePuts(operations)) {
    let stored;
    try {
      stored = await readInstruction(client, namespace, id);
    } catch (error) {
      // In a namespace without the policy, the put is ordinary data.
      if (error instanceof Refused && ["wrong_policy", "no_route"].includes(error.code)) continue;
      throw error;
    }
    if (stored === null || stored.value !== toHex(value)) return null;
    earlier ??= { id: stored.transaction, ...stored.version, repeated: true };
    if (stored.version.height !== earlier.height || stored.version.position !== earlier.position) return null;
    instructions.add(operation);
    // The transaction shows all other writes at once. Only without its block is each instruction read.
    if (earlier.id !== null) break;
  }
  if (earlier === undefined) return null;
  const others = operations.filter(([kind], index) => kind !== "require" && !instructions.has(index));
  return others.length === 0 || (await hasWritten(client, earlier.id, others)) ? earlier : null;
}

/** The transaction `id`, if its receipt proves that it has made all the writes among `operations`. */
async function proveEarlier(client: Client, id: string | null, operations: Operation[]): Promise<Applied | null> {
  const receipt = id === null ? null : await client[VERIFIER].receipt(id);
  if (receipt?.outcome[0] !== "applied") return null;
  const done = new Set(receipt.transaction.body.operations.map(identity));
  if (!operations.every((operation) => operation[0] === "require" || done.has(identity(operation)))) return null;
  return { id, height: String(receipt.height), position: String(receipt.position), repeated: true };
}

async function hasWritten(client: Client, id: string | null, writes: Operation[]): Promise<boolean> {
  const record = id === null ? null : await client.transaction(id);
  const done = new Set<string>();
  for (const write of record?.operations ?? []) {
    if (write.kind === "put") done.add(identity(put(write.key, write.value, write.namespace)));
    if (write.kind === "delete") done.add(identity(remove(write.key, write.namespace)));
  }
  return writes.every((write) => done.has(identity(write)));
}
