/** Detects a repeated instruction whose effect a later one has undone, such as a revocation before a new grant. */

import type { Client } from "./client.js";
import { decode, same, toHex } from "./encoding.js";
import { type InstructionPut, allowanceKey, decodePuts, issuerKey } from "./instructions.js";
import type { Operation } from "./ledger.js";
import { Account, AccountStatus, type Action, AllowanceRecord, RecordKey } from "./records.js";

/** For a transaction that was applied earlier: says which of its allowances, freezes or nominations is undone. */
export async function findUndone(client: Client, operations: Operation[]): Promise<string | null> {
  const lastPuts = new Map<string, [Uint8Array, InstructionPut]>();
  for (const put of decodePuts(operations)) {
    const key = replacedRecord(put);
    // Without a guard, the put may be ordinary data.
    const isGuarded = operations.some(([, { namespace }]) => namespace === `${put.namespace}.balance`);
    if (key && isGuarded) lastPuts.set(`${put.namespace}/${toHex(key)}`, [key, put]);
  }
  for (const [key, { namespace, id, asset, action }] of lastPuts.values()) {
    const read = async (key: Uint8Array) => {
      const value = (await client.get(key, { namespace: `${namespace}.balance` }))?.value;
      return typeof value === "string" ? new TextEncoder().encode(value) : value;
    };
    const change = changeSince(action, await read(key));
    // A nomination that its nominee has accepted has had its effect.
    if (change && action[0] === "nominate" && isAccount(await read(issuerKey(asset)), action[1])) continue;
    if (!change) continue;
    return `${id.id} was made earlier, but has since been undone: ${change}; to make it again, give it a new id`;
  }
  return null;
}

/** The key of the record that an instruction sets or removes, whatever its value was. */
export function replacedRecord({ asset, action: [kind, content] }: InstructionPut): Uint8Array | null {
  if (kind === "allow") return allowanceKey(asset, content);
  if (kind === "freeze") return RecordKey.write(["status", { account: content.account, asset }]);
  if (kind === "nominate" || kind === "takeover") return RecordKey.write(["nominee", asset]);
  return kind === "close" ? RecordKey.write(["status", { account: content, asset }]) : null;
}

function changeSince([kind, content]: Action, stored: Uint8Array | undefined): string | null {
  if (kind === "freeze") {
    if (!stored) return content.status ? "the status is now active" : null;
    const isKept = content.status && same(stored, AccountStatus.write(content.status));
    return isKept ? null : `the status is now ${decode(AccountStatus, stored)}`;
  }
  if (kind === "nominate") return (stored ? isAccount(stored, content) : !content) ? null : "the nominee has changed";
  if (kind !== "allow") return null;
  if (!stored) return content.grant ? "the allowance is now revoked" : null;
  // Draws lower the amount, so only a higher amount or another deadline shows a later grant.
  const { left, deadline } = decode(AllowanceRecord, stored);
  const isKept = content.grant && deadline === content.grant.deadline && left <= content.grant.limit;
  return isKept ? null : "a later allowance is in force";
}

function isAccount(stored: Uint8Array | undefined, account: Account | null): boolean {
  return stored !== undefined && account !== null && same(stored, Account.write(account));
}
