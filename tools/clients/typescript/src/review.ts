/**
 * The warnings that the `quipu` command gives about instructions.
 *
 * The ledger applies a freeze, a revocation or a nomination whatever the record was. Without a review, a revocation
 * that leaves another allowance in force would look like any other success, and a freeze could silently weaken another.
 * A review never stops a transaction, and adds no condition to it. Another transaction can therefore change a record
 * after the review has read it, so the review asks the record's history afterwards what was really replaced.
 */

import { AssetReader, assetPath, pages, unlessForbidden } from "./asset-state.js";
import { type Client, Refused, isPassing } from "./client.js";
import { decode, toHex } from "./encoding.js";
import { type InstructionPut, decodePuts, guardedIssuer, issuerOf, paymentOf } from "./instructions.js";
import type { Operation } from "./ledger.js";
import { toBytes } from "./operations.js";
import { Directory, accountText, explicitText, isSameAccount, ownerText, segment } from "./owners.js";
import { type Account, AccountStatus, type Action, type Owner } from "./records.js";
import type { Allowance, Applied, Change, Hold } from "./responses.js";
import { escaped } from "./rules.js";
import { replacedRecord } from "./undone.js";

type Freeze = Extract<Action, ["freeze", unknown]>[1];

/** A put that replaces a stored status or nominee, with the record's key and its value before sending. */
type Replacement = { put: InstructionPut; key: Uint8Array; seen: Uint8Array | null };

const MOST_LISTED = 3;
const PAYMENTS = ["transfer", "hold", "post", "draw", "order", "refund"];
const AFTER_TAKEOVER = [
  "programs of earlier releases still name the first issuer, and issue from it",
  "a program of release 0.5 or earlier pays again if it repeats a former issuer's issue or forced transfer",
];
const YEAR_10000 = Date.UTC(10_000, 0);

/** The puts of freezes that their callers mean to replace a full freeze. They are signed like any other put. */
export const replacingFreezes = new WeakSet<Operation>();

/** The review of one transaction. */
export class Review {
  readonly #client: Client;
  readonly #operations: Operation[];
  readonly #directory: Directory;
  readonly #puts: InstructionPut[];
  readonly #replacements: Replacement[] = [];
  readonly #warnings = new Set<string>();

  constructor(client: Client, operations: Operation[]) {
    this.#client = client;
    this.#operations = operations;
    this.#directory = Directory.continued(client);
    // Without a guard, a put may be ordinary data.
    const namespaces = new Set(operations.map(([, { namespace }]) => namespace));
    this.#puts = decodePuts(operations).filter(({ namespace }) => namespaces.has(`${namespace}.balance`));
  }

  /** Reads the records that the transaction replaces. Call it before that is sent. */
  async readReplaced(): Promise<void> {
    const planned = new Map<string, Action>();
    for (const put of this.#puts) {
      const key = replacedRecord(put);
      if (key === null) continue;
      const record = `${put.namespace}/${toHex(key)}`;
      const earlier = planned.get(record);
      planned.set(record, put.action);
      const [kind, content] = put.action;
      if (kind === "freeze" && earlier) {
        this.#checkStatus(put, content, earlier[0] === "freeze" ? earlier[1].status : "closed");
      } else if (kind === "freeze" || (kind === "nominate" && content === null && !earlier)) {
        await this.#check(replacementSubject(put), async () => {
          this.#replacements.push({ put, key, seen: await this.#read(put, key) });
        });
      }
    }
  }

  /** Reads what the transaction has left in force, logs all warnings, and adds them to its result. */
  async report(applied: Applied): Promise<Applied> {
    if (applied.repeated) this.#warnings.clear(); // a repetition has replaced nothing
    else for (const replacement of this.#replacements) await this.#checkReplaced(replacement, applied);
    for (const put of this.#puts) {
      const [kind, content] = put.action;
      if (kind === "allow" && content.grant === null) {
        await this.#checkOtherAllowances(put, content.account, content.spender);
      } else if (kind === "close") {
        await this.#checkHolds(put, content);
      } else if (kind === "takeover") {
        for (const warning of AFTER_TAKEOVER) this.#warnings.add(warning);
      } else if (PAYMENTS.includes(kind)) {
        // The payment is made, and a proxy that hides the membership must not cause a warning for each one.
        await this.#checkPayee(paymentOf(put.action).payee!).catch(() => {});
      }
      if (!isByLaterIssuer(this.#operations, put)) continue;
      await (applied.repeated ? this.#checkFormerIssuer(put) : this.#checkUnknownIssuers(put));
    }
    // Names are chosen by other members, and must not imitate further lines of a log.
    const warnings = [...this.#warnings].map(escaped).sort();
    for (const warning of warnings) console.warn(warning);
    return warnings.length > 0 ? { ...applied, warnings } : applied;
  }

  async #check(subject: string, check: () => Promise<void>): Promise<void> {
    await check().catch((error: Error) => this.#warnings.add(`cannot check ${subject}: ${error.message}`));
  }

  async #read({ namespace }: InstructionPut, key: Uint8Array): Promise<Uint8Array | null> {
    const entry = await this.#client.get(key, { namespace: `${namespace}.balance` });
    return entry && toBytes(entry.value);
  }

  #checkReplaced(replacement: Replacement, applied: Applied): Promise<void> {
    const { put } = replacement;
    return this.#check(replacementSubject(put), async () => {
      const stored = await this.#recordBefore(replacement, applied);
      const [kind, content] = put.action;
      if (kind === "freeze") this.#checkStatus(put, content, stored && decode(AccountStatus, stored));
      else if (!stored) this.#warnings.add(`${put.asset} had no nominee, so nothing was withdrawn`);
    });
  }

  /**
   * The record just before the transaction, or `seen` if its history cannot be read. A read at a height would miss a
   * change in the transaction's own block.
   */
  async #recordBefore({ put, key, seen }: Replacement, { height, position }: Applied): Promise<Uint8Array | null> {
    const path = `/v1/history/${segment(`${put.namespace}.balance`)}/${segment(key)}`;
    try {
      const query = { reverse: "true", after: `${height}.${position}`, limit: "1" };
      const { entries } = await this.#client.ask<{ entries: Change[] }>(path, query);
      const value = entries[0]?.value ?? null;
      return value === null ? null : toBytes(value);
    } catch (error) {
      // A pruned version is older than the review, and a node before release 0.5 has no reverse history.
      if (!(error instanceof Refused) || isPassing(error)) {
        this.#warnings.add(`cannot check ${replacementSubject(put)}: ${(error as Error).message}`);
      }
      return seen;
    }
  }

  #checkStatus(put: InstructionPut, freeze: Freeze, old: string | null): void {
    const account = accountText(freeze.account);
    const mayWeaken = replacingFreezes.has(this.#operations[put.operation]!);
    if (old === "frozen" && freeze.status === "debits_frozen" && !mayWeaken) {
      this.#warnings.add(
        `${account} was frozen in full, and this weaker freeze of only its debits lets it receive ${put.asset} again`,
      );
    } else if (old === freeze.status && old !== null) {
      this.#warnings.add(`${account} was already frozen; one unfreeze ends both freezes`);
    } else if (old === freeze.status) {
      this.#warnings.add(`the ${put.asset} account of ${account} was not frozen, so no freeze has ended`);
    }
  }

  /** Warns of the allowance of a member's organisation, or of an organisation's members. */
  #checkOtherAllowances({ namespace, asset }: InstructionPut, account: Account, spender: Owner): Promise<void> {
    return this.#check(`whether ${spender[1]} can draw on another allowance`, async () => {
      const name = await this.#directory.shown(spender);
      const path = `${assetPath(namespace, asset)}/allowances`;
      const query = { account: explicitText(account) };
      for await (const other of pages<Allowance>(this.#client, path, "allowances", query)) {
        const isUsable = /[1-9]/.test(other.left) && Number(other.deadline) > Date.now();
        if (!isUsable || !(await this.#directory.areRelated(spender, await this.#directory.owner(other.spender)))) {
          continue;
        }
        const text = `${other.left} ${asset} for ${other.spender}, until ${timeText(other.deadline)}`;
        this.#warnings.add(
          spender[0] === "member"
            ? `${name} can still draw through its organisation's allowance: ${text}`
            : `a member of ${name} still has its own allowance: ${text}`,
        );
      }
    });
  }

  #checkHolds({ namespace, asset }: InstructionPut, closed: Account): Promise<void> {
    const account = accountText(closed);
    return this.#check(`for holds that are payable to ${account}`, async () => {
      // Only an empty account can be closed, so it is the payee of all its holds.
      const path = `${assetPath(namespace, asset)}/holds`;
      const listed: string[] = [];
      const list = async () => {
        for await (const hold of pages<Hold>(this.#client, path, "holds", { account: explicitText(closed) })) {
          listed.push(`${hold.id} (${hold.amount} ${asset} from ${hold.from})`);
        }
      };
      // A caller that has only its own part cannot post a hold anyway.
      await unlessForbidden(list(), undefined);
      if (listed.length === 0) return;
      const rest = listed.splice(MOST_LISTED);
      if (rest.length > 0) listed.push(`and ${rest.length} more`);
      this.#warnings.add(
        `holds that are payable to ${account} can no longer be posted: ${listed.join(", ")}; release them with ` +
          "`quipu asset void`, which their payers cannot do before the deadline",
      );
    });
  }

  /** The ledger still credits an account whose owner has left. */
  async #checkPayee({ owner, label }: Account): Promise<void> {
    if (await this.#directory.includes(owner)) return;
    const name = await this.#directory.shown(owner);
    const account = label === null ? name : `${name}/${label}`;
    const cause = `${name} has been ${owner[0] === "member" ? "revoked" : "removed"}`;
    this.#warnings.add(`the owner of ${account} is no longer in the network, so nobody can spend from it: ${cause}`);
  }

  #checkFormerIssuer(put: InstructionPut): Promise<void> {
    return this.#check("whether a former issuer has made this payment", async () => {
      if (!(await isOfFormerIssuer(this.#client, this.#operations, put))) return;
      this.#warnings.add(
        `the former issuer ${ownerText(put.id.owner)} has made the payment ${put.id.id}, so it is not made again; ` +
          "a new id pays again",
      );
    });
  }

  #checkUnknownIssuers({ namespace, asset }: InstructionPut): Promise<void> {
    return this.#check("whether a former issuer has made this payment", async () => {
      if ((await new AssetReader(this.#client, namespace, asset).laterIssuers()).isComplete) return;
      this.#warnings.add(
        `the nodes lack the state from before a take-over of ${asset}, so a payment that repeats one of an issuer ` +
          "between the first and the current one is not recognised; ask a node with the whole history",
      );
    });
  }
}

/** Whether `put` is an issue or a forced transfer in an asset that has been taken over. */
function isByLaterIssuer(operations: Operation[], put: InstructionPut): boolean {
  const [issuer] = operations.flatMap((operation) => guardedIssuer(operation, put) ?? []);
  const [kind, content] = put.action;
  return issuer !== undefined && (kind === "order" || (kind === "transfer" && isSameAccount(content.payer, issuer)));
}

/** Whether `put` is an issue or a forced transfer that the current issuer signs under the id of another owner. */
export async function isOfFormerIssuer(client: Client, operations: Operation[], put: InstructionPut): Promise<boolean> {
  if (!isByLaterIssuer(operations, put)) return false;
  const directory = Directory.continued(client);
  if (await directory.actsFor(put.id.owner)) return false;
  const asset = await new AssetReader(client, put.namespace, put.asset).current();
  return asset !== null && directory.actsFor(issuerOf(asset).owner);
}

/** What the review of a freeze or of a withdrawn nomination checks. */
function replacementSubject({ asset, action: [kind, content] }: InstructionPut): string {
  return kind === "freeze" ? `whether ${accountText(content.account)} was frozen` : `whether ${asset} had a nominee`;
}

/** RFC 3339, or the number if it is beyond the year 9999. */
function timeText(milliseconds: string): string {
  if (Number(milliseconds) >= YEAR_10000) return milliseconds;
  return new Date(Number(milliseconds)).toISOString().replace(/\.?0*Z$/, "Z");
}
