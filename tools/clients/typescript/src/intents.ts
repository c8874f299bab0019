/**
 * Applies operations on several ledgers as one intent, as specified in section 23 of `ledger/FORMAT.md`.
 *
 * Atomicity does not depend on this code: the ledgers check every step, and `quipu relay` can take over at any point.
 */

import { Backoff } from "./backoff.js";
import { type Client, Failed, Unsettled, VERIFIER, WITH_ERROR, isPassing } from "./client.js";
import { type Of, compare, decode, fromHex, joined, toHex } from "./encoding.js";
import { decodePuts, levelOf } from "./instructions.js";
import { type Operation, hash, readHeader } from "./ledger.js";
import { put, remove, toBytes } from "./operations.js";
import { readGovernance } from "./policies.js";
import { StateProof } from "./proof.js";
import type { Data, RefusingRule, Result } from "./responses.js";
import { describeRule } from "./rules.js";
import { SigningFailed } from "./signer.js";
import type { Decision, Status } from "./steps.js";
import { DecisionRecord, Intent, LinkRecord, SignedIntent, StatusRecord, Step } from "./steps.js";

const SYSTEM = "quipu.system";
const LIFETIME_MS = 60_000;
const [MOST_LEGS, MOST_OPERATIONS, MOST_BYTES] = [8, 128, 32_768];
const LONGEST_PROOF = 3 * 2 ** 20;
/** Details after which the same step would fail again. */
const PERMANENT = ["malformed", "not_signed", "not_linked", "wrong_network"];

/** The intent with the id `intent` has not ended. It may still be applied, and its keys may be locked. */
export class InDoubt extends Error {
  override name = "InDoubt";
  constructor(
    readonly intent: string,
    cause: unknown,
  ) {
    super(`intent ${intent} has not ended yet: ${cause}; run \`quipu relay --once\` to end it`, { cause });
  }
}

/**
 * The intent with the id `intent` had no effect on any ledger. `detail` says why, for example `condition_failed`.
 * `result` has the id and the position of the transaction that recorded the decision.
 */
export class Aborted extends Failed {
  override name = "Aborted";
  constructor(
    readonly intent: string,
    detail: string,
    decision: Result,
    rule: RefusingRule | null = null,
  ) {
    const reason = ["no_grant", "read_only"].includes(detail) ? "not_permitted" : "requirement_failed";
    super({ ...decision, status: "failed", reason, detail, ...(rule && { rule }) });
    const outcome = `intent ${intent} was aborted, and had no effect`;
    this.message = rule ? describeRule(rule, outcome) : `${outcome}: ${detail}`;
  }
}

/** The operations on one ledger. */
export interface Leg {
  network: string;
  client: Client;
  operations: Operation[];
}

/** A leg, and what is known about it. */
interface Party extends Leg {
  locks: string[];
  status?: Status[0] | null;
  /** A height at which the ledger has the records that are known here. */
  height?: string;
}

/** A ledger's answer about an intent. */
interface Progress {
  status: Status[0] | null;
  refusal: string | null;
  rule?: RefusingRule;
  decision: Decision | null;
  height: string;
}

/** One intent, with a leg for each ledger. */
export class IntentRun {
  readonly id: string;
  readonly home: Party;
  readonly #parties: Party[];
  readonly #signed: SignedIntent;
  readonly #memo: Uint8Array;
  #decision: Decision | null = null;
  #decidedBy: Result | null = null;
  #refusal: string | null = null;
  #rule: RefusingRule | null = null;
  #isExpired = false;
  #mayHaveArrived = false;

  /** Checks and signs an intent, and sends nothing. */
  static async sign(legs: Leg[], memo: Data = ""): Promise<IntentRun> {
    const parties = await Promise.all(legs.map(async (leg) => ({ ...leg, locks: await lockKeys(leg) })));
    // All clients prepare in this order, so of two intents on the same keys one gets every lock.
    parties.sort((a, b) => (a.network < b.network ? -1 : 1));
    const memoBytes = toBytes(memo, "a memo");
    const run = new IntentRun(parties, await signIntent(parties), memoBytes);
    // A ledger that is silent or not linked would only leave the keys of the others locked.
    await Promise.all(parties.slice(1).flatMap((other) => [readLink(run.home, other), readLink(other, run.home)]));
    return run;
  }

  private constructor(parties: Party[], signed: SignedIntent, memo: Uint8Array) {
    [this.#parties, this.home, this.#signed, this.#memo] = [parties, parties[0]!, signed, memo];
    this.id = toHex(hash("intent", Intent.write(signed.intent)));
  }

  /** Carries the intent to its end. Resolves to the transaction that recorded the commit on the home ledger. */
  async run(timeoutMs: number): Promise<Result> {
    let result: Result | Aborted | undefined;
    for (let backoff = new Backoff(timeoutMs), isStale = false; !result; isStale = true) {
      try {
        if (isStale) await this.#refresh();
        await this.prepare();
        this.#decision ??= await this.#decide();
        const decision = this.#decision;
        await all(this.#parties.map((party) => this.#finish(party, decision)));
        const decidedBy = this.#decidedBy ?? (await this.#findDecision());
        const refusal = this.#refusal ?? "intent_expired";
        // Built here, so that a `TypeError` from a malformed response cannot pass for an intent that was never sent.
        result = decision === "commit" ? decidedBy : new Aborted(this.id, refusal, decidedBy, this.#rule);
      } catch (error) {
        if (!this.#mayHaveArrived) throw error;
        const isOutdated = error instanceof Failed && !PERMANENT.includes(error.detail ?? "");
        this.#isExpired ||= error instanceof Failed && error.detail === "intent_expired";
        const isTemporary = error instanceof Unsettled || error instanceof SigningFailed || isPassing(error);
        if (!((isTemporary || isOutdated) && (await backoff.wait()))) throw new InDoubt(this.id, error);
      }
    }
    if (result instanceof Aborted) throw result;
    return result;
  }

  /**
   * After `run`, resolves to whether a state proof confirms the decision that the nodes reported, and throws `InDoubt`
   * if one contradicts it. A client that cannot verify believes the nodes.
   */
  async confirmDecision(timeoutMs: number): Promise<boolean> {
    const verifier = this.home.client[VERIFIER];
    if (!verifier.isEnabled) {
      verifier.trustNode();
      return true;
    }
    const record = await verifier.record(SYSTEM, `decision/${this.id}`, this.home.height!, timeoutMs);
    if (record === null) return false;
    const { decision } = decode(DecisionRecord, record);
    if (decision === this.#decision) return true;
    throw new InDoubt(this.id, `its decision is to ${decision}, but a node reported otherwise`);
  }

  /** Locks the keys on each ledger, until one refuses. */
  async prepare(): Promise<void> {
    const signed = this.#signed;
    for (const party of this.#parties) {
      if (this.#decision || this.#refusal || this.#isExpired || party.status) continue;
      const locks = party.locks.map((lock) => put(lock, fromHex(this.id), SYSTEM));
      const effects = [put(this.#openKey(), SignedIntent.write(signed), SYSTEM), ...locks];
      try {
        await this.#setStatus(party, ["prepare", signed], ["prepared", null], effects);
      } catch (error) {
        const code = error instanceof Failed ? error.detail : null;
        if (code === null || ["intent_known", "not_signed"].includes(code)) throw error;
        await this.#setStatus(party, ["refuse", { signed, code }], ["refused", code], []);
        [this.#refusal, this.#rule] = [code, (error as Failed).rule];
        this.#rule &&= await party.client[WITH_ERROR](this.#rule, party.client.publicKey!, party.operations, "");
      }
    }
  }

  async #decide(): Promise<Decision> {
    const [home, others] = [this.home, this.#parties.slice(1)];
    const refusing = others.find(({ status }) => status === "refused");
    const needsNoProof = this.#isExpired || home.status === "refused";
    const decision = needsNoProof || refusing ? "abort" : "commit";
    const prove = async (source: Party) => ({
      network: fromHex(source.network),
      proof: await this.#prove(home, source, `intent/${this.id}`),
    });
    const proofs = await all((needsNoProof ? [] : refusing ? [refusing] : others).map(prove));
    const record = DecisionRecord.write({ decision, ledgers: this.#parties.map(({ network }) => fromHex(network)) });
    const step: Step = ["decide", { intent: this.#signed.intent, decision, proofs }];
    this.#decidedBy = await this.#send(home, this.id, step, [put(`decision/${this.id}`, record, SYSTEM)]);
    home.height = this.#decidedBy.height;
    return decision;
  }

  async #finish(party: Party, decision: Decision): Promise<void> {
    if (party.status !== "prepared") return;
    const proof = party === this.home ? null : await this.#prove(party, this.home, `decision/${this.id}`);
    const { intent } = this.#signed;
    const step: Step = ["finish", { intent, decision, authority: proof ? ["proof", proof] : ["home", null] }];
    const effects = [this.#openKey(), ...party.locks].map((key) => remove(key, SYSTEM));
    if (decision === "commit") effects.push(...party.operations);
    await this.#setStatus(party, step, [decision === "commit" ? "committed" : "rolled_back", null], effects);
  }

  /** Reads what has happened. The home ledger is read first, so no status is older than the decision. */
  async #refresh(): Promise<void> {
    for (const party of this.#parties) {
      const found = await party.client.find<Progress>(`/v1/intents/${this.id}`);
      if (found === null) continue;
      // A proof waits for the certificate of this height, so the height moves only for a new record.
      const isNew = found.status !== party.status || (found.decision !== null && found.decision !== this.#decision);
      if (isNew) party.height = found.height;
      party.status = found.status;
      this.#decision ??= found.decision;
      this.#refusal ??= found.refusal;
      this.#rule ??= found.rule ?? null;
    }
  }

  /** The transaction of another relayer that recorded the decision. */
  async #findDecision(): Promise<Result> {
    for await (const { id } of this.home.client.history(`decision/${this.id}`, SYSTEM)) {
      const record = await this.home.client.transaction(id);
      if (record) return this.home.client[VERIFIER].isEnabled ? { ...record, certified: false } : record;
    }
    throw new Error("the home ledger does not have the transaction of its decision");
  }

  #openKey(): string {
    return `open/${this.home.network}/${this.id}`;
  }

  async #setStatus(party: Party, step: Step, status: Status, effects: Operation[]): Promise<void> {
    const record = StatusRecord.write({ status, home: this.#signed.intent.home });
    const { height } = await this.#send(party, this.id, step, [put(`intent/${this.id}`, record, SYSTEM), ...effects]);
    [party.status, party.height] = [status[0], height];
  }

  async #send({ client }: Party, subject: string, step: Step, effects: Operation[]): Promise<Result> {
    const carrier = [put(`step/${subject}`, Step.write(step), SYSTEM), remove(`step/${subject}`, SYSTEM)];
    try {
      const result = await client.submit([...carrier, ...effects], { memo: this.#memo, lockTimeoutMs: 0 });
      this.#mayHaveArrived = true;
      return result;
    } catch (error) {
      // Anyone can take the signed intent from a failed transaction, so only a decision ends it.
      this.#mayHaveArrived ||= error instanceof Failed || error instanceof Unsettled;
      throw error;
    }
  }

  /**
   * A proof of a record on `source` in the form that the link of `verifier` accepts. Advances that link first if the
   * membership of `source` has changed.
   */
  async #prove(verifier: Party, source: Party, key: string): Promise<Uint8Array> {
    let trusted = (await readLink(verifier, source)).membership.height;
    const data = await source.client.proof(key, { namespace: SYSTEM, at: source.height! });
    const proof = decode(StateProof, data, LONGEST_PROOF);
    const signed = proof.steps.flatMap(([kind, step]) => (kind === "signed" ? [step] : []));
    for (const header of [...signed, proof.certified]) {
      if (header.certificate.membership <= trusted || header.roll === null) continue;
      const block = readHeader(header.roll.header ?? header.footing.header);
      const membership = { height: block.header.height, term: block.header.term, hash: block.hash };
      const link = { network: fromHex(source.network), membership, voters: header.roll.electorate };
      const effects = [put(`link/${source.network}`, LinkRecord.write(link), SYSTEM)];
      await this.#send(verifier, source.network, ["advance", { link, header }], effects);
      trusted = membership.height;
    }
    return StateProof.write({ ...proof, steps: [], certified: { ...proof.certified, roll: null } });
  }
}

/** Builds the intent, and asks each distinct key once for its signature. */
async function signIntent(parties: Party[]): Promise<SignedIntent> {
  const intent = buildIntent(parties);
  const id = hash("intent", Intent.write(intent));
  const signatures = [];
  for (const [key, client] of new Map(parties.map(({ client }) => [client.publicKey!, client]))) {
    signatures.push({ key: fromHex(key), signature: await client.signIntentAsync(id) });
  }
  return { intent, signatures: signatures.sort((a, b) => compare(a.key, b.key)) };
}

/** Like `Promise.all`, but leaves nothing running after an error. */
async function all<T>(work: Promise<T>[]): Promise<T[]> {
  await Promise.allSettled(work);
  return Promise.all(work);
}

function buildIntent(parties: Party[]): Of<typeof Intent> {
  const legs = parties.map(({ network, client: { publicKey }, operations }) => {
    if (publicKey === undefined) throw new Error("to sign, a client needs a key: new Client(url, { key })");
    return { network: fromHex(network), signer: fromHex(publicKey), operations };
  });
  const nonce = crypto.getRandomValues(new Uint8Array(16));
  const intent = { nonce, deadline: BigInt(Date.now() + LIFETIME_MS), home: legs[0]!.network, legs };
  const [encoded, count] = [Intent.write(intent), legs.flatMap(({ operations }) => operations).length];
  if (legs.length > MOST_LEGS || count > MOST_OPERATIONS || encoded.length > MOST_BYTES) {
    throw new RangeError(
      `a transaction across shards has at most ${MOST_LEGS} shards, ${MOST_OPERATIONS} operations and ${MOST_BYTES} ` +
        `bytes, but this one has ${legs.length}, ${count} and ${encoded.length}; split it, or give its keys one {tag}`,
    );
  }
  return decode(Intent, encoded); // checks the limits of each operation
}

async function readLink(verifier: Leg, source: Leg): Promise<Of<typeof LinkRecord>> {
  const entry = await verifier.client.get(`link/${source.network}`, { namespace: SYSTEM });
  if (entry !== null) return decode(LinkRecord, toBytes(entry.value));
  throw new Error(`ledger ${verifier.network} has no link to ledger ${source.network}; see \`quipu link add\``);
}

/** The keys in the system namespace of the locks that a leg takes, in order. */
async function lockKeys({ client, operations }: Leg): Promise<string[]> {
  const { policies } = await readGovernance(client);
  const unfit = decodePuts(operations).find((put) => policies.get(put.namespace) === "assets" && levelOf(put) > 1);
  if (unfit) {
    const action = `the action ${unfit.action[0]} in namespace ${unfit.namespace}`;
    throw new RangeError(`${action} cannot be part of an intent; submit it in a transaction on its own ledger`);
  }
  // By the state key in hex, which sorts as its bytes do.
  const locks = new Map<string, string>();
  for (const [, { namespace, key }] of operations) {
    if (namespace === SYSTEM || policies.get(namespace.replace(/\.balance$/, "")) === "assets") {
      const advice = "use `quipu tx apply`";
      throw new RangeError(`this client cannot use namespace ${namespace} in a transaction across shards; ${advice}`);
    }
    for (const name of policies.get(namespace) === "owned" ? [namespace, `${namespace}.owner`] : [namespace]) {
      const lock = `lock/${name}/${toHex(key.subarray(0, 2))}/${toHex(hash("locked key", key))}`;
      locks.set(toHex(joined(Uint8Array.of(name.length), toBytes(name), key)), lock);
    }
  }
  return [...locks.keys()].sort().map((stateKey) => locks.get(stateKey)!);
}
