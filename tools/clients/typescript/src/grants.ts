/**
 * Replaces an allowance even while its spender draws.
 *
 * A grant requires the allowance to be as it was read, or the spender could draw both the old and the new limit. So
 * each draw makes it fail. No draw can stop a revocation, so after such a failure the owner revokes, and then grants
 * the new limit less what has been drawn since the read.
 */

import { type Client, Failed, Refused } from "./client.js";
import { type Of, decode, toHex } from "./encoding.js";
import { type InstructionPut, combine, decodePuts } from "./instructions.js";
import type { Operation } from "./ledger.js";
import { put, require, toBytes } from "./operations.js";
import { type Action, AllowanceRecord, Instruction, InstructionId } from "./records.js";
import type { Applied } from "./responses.js";
import { BadResponse } from "./shapes.js";
import { type SubmitOptions, submitInstructions, submitUnreviewed } from "./submit.js";

type Allowance = Of<typeof AllowanceRecord>;
type Allow = Extract<Action, ["allow", unknown]>[1];
type Require = Extract<Operation, ["require", unknown]>;
type StateKey = { namespace: string; key: Uint8Array };

/** Submits the result of `AssetOperations.allow`. Resolves to the last transaction. */
export async function submitGrant(client: Client, operations: Operation[], options: SubmitOptions): Promise<Applied> {
  const [[, record], grant, ...guards] = operations as [Require, Operation, ...Operation[]];
  const { namespace, key, condition } = record;
  const seen = condition[0] === "value" ? decode(AllowanceRecord, condition[1]) : null;
  try {
    return await submitInstructions(client, operations, options);
  } catch (error) {
    const isOutdated = error instanceof Failed && error.failedOperation === 0 && !error.detail;
    if (!isOutdated || seen === null || !(await isDrawn(client, record, seen))) throw error;
  }
  const instruction = decodePuts([grant])[0]!;
  // The grant goes along for two reasons. If the ledger refuses it, the old allowance stays. And it uses up the
  // caller's id, so a repetition of the call grants nothing.
  const present = require(key, "present", namespace);
  const revocation = combine(present, grant, withGrant(instruction, null), guards);
  const revoked = await submitUnreviewed(client, revocation, options);
  try {
    const last = await allowanceBefore(client, record, revoked);
    if (last === null) {
      throw new BadResponse("the allowance is revoked, but the node does not say what was left; grant it again");
    }
    const { limit, deadline } = (instruction.action[1] as Allow).grant!;
    const drawn = seen.left > last.left ? seen.left - last.left : 0n;
    if (drawn >= limit) return revoked;
    const rest = withGrant(instruction, { limit: limit - drawn, deadline });
    return await submitInstructions(client, [require(key, "absent", namespace), rest, guards], options);
  } catch (error) {
    console.warn("the allowance has been revoked, and the new grant may not have followed");
    throw error;
  }
}

/** Whether draws explain how the allowance differs from `seen`. */
async function isDrawn(client: Client, record: StateKey, seen: Allowance): Promise<boolean> {
  try {
    const now = await allowanceBefore(client, record, null);
    return now !== null && now.deadline === seen.deadline && now.left < seen.left;
  } catch (error) {
    // A node that refuses this read could not say what was left after the revocation either.
    if (error instanceof Refused) return false;
    throw error;
  }
}

/**
 * The allowance just before a transaction, or now. A read at a height would miss the draws in the transaction's own
 * block.
 */
async function allowanceBefore(client: Client, record: StateKey, place: Applied | null): Promise<Allowance | null> {
  for await (const { version, value } of client.history(record.key, record.namespace, { reverse: true })) {
    const field = version.height === place?.height ? "position" : "height";
    if (place === null || BigInt(version[field]) < BigInt(place[field])) {
      return value === null ? null : decode(AllowanceRecord, toBytes(value));
    }
  }
  return null;
}

/** The same instruction with a new id and another grant. Null makes it a revocation. */
function withGrant({ namespace, id, asset, action }: InstructionPut, grant: Allow["grant"]): Operation {
  const random = toHex(crypto.getRandomValues(new Uint8Array(16)));
  const key = InstructionId.write({ owner: id.owner, id: `allow-${random}` });
  return put(key, Instruction.write({ asset, action: ["allow", { ...(action[1] as Allow), grant }] }), namespace);
}
