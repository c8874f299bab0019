/**
 * Whether a receipt is true, by section 18 of `ledger/FORMAT.md`, and by those rules of section 12 that say how a
 * membership follows on another. Needs no node and believes nobody but the genesis.
 */

import {
  type Of,
  BFT_FORMAT,
  about,
  blob,
  decode,
  expect,
  fixed,
  listing,
  nothing,
  only,
  option,
  same,
  structure,
  toHex,
  u32,
  u64,
  variants,
  version2,
} from "./encoding.js";
import {
  type Approvals,
  type Certificate as Certified,
  type Electorate as Voting,
  type Membership as Members,
  type MembershipBlock,
  type Named,
  type Transaction,
  type Voter,
  BlockId,
  Certificate,
  ChangeRequest,
  Electorate,
  Frontier,
  Membership,
  RecoveryRequest,
  bind,
  byText,
  chainRoot,
  checkCertificate,
  checkFitsFormat,
  checkForm,
  climb,
  electorateOf,
  hash,
  isSorted,
  nextResults,
  readHeader,
  readMembershipBlock,
  readTransaction,
  recordRoot,
  verify,
} from "./ledger.js";

const hash32 = fixed(32);
export const path = only(listing(hash32), ({ length }) => length <= 64, "the length of a path");
const Footing = structure({ header: blob, path });
const Roll = structure({ header: option(blob), electorate: Electorate, record: hash32 });
export const Attested = structure({ footing: Footing, certificate: Certificate, roll: option(Roll) });
const Change = structure({
  before: option(blob),
  parent: blob,
  frontier: Frontier,
  block: blob,
  certified: option(Footing),
});
const Step = variants({ signed: Attested, ruled: Change });
const Reason = variants({
  expired: nothing,
  duplicate: nothing,
  expiry_too_far: nothing,
  unknown_member: nothing,
  not_permitted: u32,
  requirement_failed: u32,
});
const Outcome = variants({ applied: nothing, failed: Reason });
const TransactionResult = structure({ id: hash32, outcome: Outcome });
/** The last fields of a receipt or state proof: a certified header, and the way from the genesis to its voters. */
export const certification = {
  naming: option(Footing),
  certified: Attested,
  since: option(structure({ footing: Footing, roll: option(Roll) })),
  steps: only(listing(Step), ({ length }) => length <= 4096, "the number of steps"),
};
const Receipt = structure({
  version: version2,
  transaction: blob,
  outcome: Outcome,
  place: structure({ index: u64, count: u64, path }),
  before: hash32,
  after: only(
    listing(structure({ count: u64, root: hash32 })),
    ({ length }) => length <= 16_384,
    "the number of blocks",
  ),
  ...certification,
});
type Receipt = Of<typeof Receipt>;

/** Throws `Wrong` unless `data` is a complete receipt. Does not verify it. */
export function expectWholeReceipt(data: Uint8Array): void {
  decode(Receipt, data, 3 * 2 ** 20);
}

/** What a receipt proves: the transaction stands in the chain at this place, and this came of it. */
export interface Proven {
  transaction: Transaction;
  /** `["applied", null]`, or `["failed", [reason, operation]]` with the number of the operation where there is one. */
  outcome: Of<typeof Outcome>;
  height: bigint;
  position: number;
  /** The block that a majority has signed, which is this one or a later one. Its time says how old the receipt is. */
  certified: Named;
  /** Names of the nodes that have signed it. */
  signers: string[];
  /** Heights of the blocks in which the organisations decided to go on without a quorum. */
  recoveries: bigint[];
  /** The membership block of the certified block. */
  membership: Named;
  /** The member that block 0 lists with the sender's key, if any. `verifySender` names other keys. */
  senderName: SenderName | null;
}

/** A proven name of a sender's key. A key can be renamed or moved, so show `height` with it. */
export interface SenderName {
  name: string;
  organisation: string;
  source: "genesis" | "membership" | "edit";
  /** The block that gave the name. */
  height: bigint;
  /** Whether that block is proven to be the membership in force at the transaction. */
  atTransaction: boolean;
}

/** A block that the reader knows to be true, from a source of trust. */
export interface Trusted {
  height: bigint;
  /** 64 hex digits. */
  hash: string;
}

/** Raises `Wrong` unless the receipt is true for whoever has block 0 (`readGenesis`). */
export function verifyReceipt(data: Uint8Array, zero: MembershipBlock, trust?: Trusted): Proven {
  const receipt = decode(Receipt, data, 3 * 2 ** 20);
  const read = () => readTransaction(receipt.transaction, zero.header.network);
  const transaction = about("its transaction", read);
  const { naming, ...signed } = checkCertified(receipt, zero, trust);
  const proven = { transaction, outcome: receipt.outcome, ...checkResult(receipt, transaction.id, naming), ...signed };
  return { ...proven, senderName: listedName(zero, proven) };
}

/** The member with the sender's key in a membership block that is known to be in the chain. */
export function listedName(block: MembershipBlock, receipt: Omit<Proven, "senderName">): SenderName | null {
  const member = block.record[1].membership.members.find(({ key }) => same(key, receipt.transaction.body.sender));
  if (member === undefined) return null;
  const { height } = block.header;
  return {
    name: member.name,
    organisation: member.organisation,
    source: height === 0n ? "genesis" : "membership",
    height,
    atTransaction: same(block.hash, receipt.membership.hash) && height <= receipt.height,
  };
}

/** Verifies the certificate of a receipt or state proof. `naming` is the header that commits to the result. */
export function checkCertified(
  receipt: Pick<Receipt, keyof typeof certification>,
  zero: MembershipBlock,
  trust: Trusted | undefined,
): { naming: Named } & Pick<Proven, "certified" | "signers" | "recoveries" | "membership"> {
  const voters = new Voters(zero, receipt.since, trust);
  receipt.steps.forEach((step, number) => about(`step ${number} to its voters`, () => voters.follow(step)));
  const certified = voters.hear(receipt.certified);
  const naming = receipt.naming === null ? certified : readHeader(receipt.naming.header);
  if (receipt.naming !== null) expectBelow(naming, receipt.naming.path, certified);
  if (trust !== undefined && receipt.since === null) expectShown(trust, [...voters.passed, naming, certified]);
  return {
    naming,
    certified,
    signers: signers(receipt.certified.certificate, voters.electorate).map(({ name }) => name),
    recoveries: voters.recoveries,
    membership: voters.inForce,
  };
}

function expectShown({ height, hash }: Trusted, blocks: Named[]): void {
  const shown = blocks.find(({ header }) => header.height === height);
  expect(shown !== undefined, `it does not show block ${height}, which is to be trusted`);
  expect(toHex(shown.hash) === hash, `it is of another chain, with another block ${height}`);
}

/** The results chain leads from the outcome to what the header names. */
function checkResult(receipt: Receipt, id: Uint8Array, naming: Named): { height: bigint; position: number } {
  const { place, outcome, before, after } = receipt;
  const leaf = hash("result leaf", TransactionResult.write({ id, outcome }));
  const own = { count: place.count, root: climb(leaf, place.index, place.count, place.path) };
  const link = [own, ...after].reduce((link, { count, root }) => nextResults(link, count, root), before);
  const { executed } = naming.header;
  expect(same(link, executed.results_chain), "the certified results do not have this transaction with this outcome");
  const height = executed.height - BigInt(after.length);
  expect(height >= 0n && place.index < 2n ** 32n, "its transaction stands nowhere");
  return { height, position: Number(place.index) };
}

/** The voters who have made its signatures, as far as there are such. */
function signers({ signatures }: Certified, electorate: Voting): Voter[] {
  return signatures.flatMap(({ slot, outgoing }) => {
    const voters = outgoing ? electorate.outgoing : electorate.voters;
    return voters.filter((voter) => voter.slot === slot);
  });
}

/** The path leads from this block to the `chain_root` of the header above; it is empty where both are one block. */
export function expectBelow({ header, hash: blockHash }: Named, path: Uint8Array[], above: Named): void {
  const [height, top] = [header.height, above.header.height];
  const leads = () => {
    const root = climb(hash("chain leaf", blockHash), height, top, path);
    return same(bind("chain root", top, root), above.header.chain_root);
  };
  const isBelow = height === top ? same(blockHash, above.hash) && path.length === 0 : leads();
  expect(isBelow, `block ${height} in it is not in the chain of block ${top}`);
}

/** The header of a membership block, and the voters that it commits to. */
function readRoll(roll: Of<typeof Roll>, footing: Of<typeof Footing>): { named: Named; electorate: Voting } {
  const named = readHeader(roll.header ?? footing.header);
  const { kind, item_count: count, body_root: root } = named.header;
  const isOf = same(root, bind("body root", 1n, recordRoot(roll.electorate, roll.record)));
  expect(kind === "membership" && count === 1 && isOf, "voters in it are not those of a membership block");
  return { named, electorate: roll.electorate };
}

/** Who may certify: goes from those whom the reader knows to later ones. */
class Voters {
  readonly passed: Named[] = [];
  /** Heights. */
  readonly recoveries: bigint[] = [];
  electorate!: Voting;
  #inForce!: Named;
  /** The last term that those who could decide have signed: only a recovery lifts it. */
  #term!: bigint;
  /** The whole membership block in force, if it was shown. */
  #block: MembershipBlock | null = null;

  /** Begins with block 0, or with a block that the reader trusts. */
  constructor(zero: MembershipBlock, since: Receipt["since"], trust: Trusted | undefined) {
    this.#enterBlock(zero);
    if (since === null) return;
    if (since.roll !== null) {
      const roll = readRoll(since.roll, since.footing);
      // The reader has block 0. No path would have to lead to this one, so its voters could be anybody.
      expect(roll.named.header.height > 0n, "it brings other voters for block 0");
      this.#enter(roll);
    }
    const { header, hash } = this.#stand(since.footing);
    const isTrusted = trust?.height === header.height && trust.hash === toHex(hash);
    expect(isTrusted, `it is for those who trust block ${header.height}, ${toHex(hash)}`);
  }

  /** The membership block that lists these voters. */
  get inForce(): Named {
    return { header: this.#inForce.header, hash: this.#inForce.hash };
  }

  /** From here on these vote. */
  #enter({ named, electorate }: { named: Named; electorate: Voting }, block: MembershipBlock | null = null): void {
    [this.#inForce, this.electorate, this.#block] = [named, electorate, block];
    this.#term = named.header.term;
    this.passed.push(named);
  }

  #enterBlock(block: MembershipBlock): void {
    this.#enter({ named: block, electorate: electorateOf(block.record[1].membership) }, block);
  }

  /** A header must not claim a format with other quorums than the genesis. */
  #expectFormat({ header }: Named): void {
    const isSame = (header.version === BFT_FORMAT) === (this.passed[0]?.header.version === BFT_FORMAT);
    expect(isSame, "a header in it has another chain format than the genesis");
  }

  /** A header that stands on the membership block in force. */
  #stand(footing: Of<typeof Footing>): Named {
    const named = readHeader(footing.header);
    const begin = this.#inForce.header;
    const { network } = (this.passed[0] ?? this.#inForce).header;
    expect(same(named.header.network, network), "a header in it is of another network");
    expect(named.header.membership === begin.height, "a header in it is under another membership");
    if (begin.height > 0n || footing.path.length) expectBelow(this.#inForce, footing.path, named);
    return named;
  }

  /** The header that these voters have certified. */
  #check(footing: Of<typeof Footing>, certificate: Certified): Named {
    const named = this.#stand(footing);
    this.#expectFormat(named);
    checkCertificate(certificate, named, this.electorate);
    return named;
  }

  follow([kind, step]: Of<typeof Step>): void {
    if (kind === "signed") this.hear(step);
    else this.#obey(step);
  }

  /** The header that a majority has certified: of these voters, or of later ones for whom these speak. */
  hear({ footing, certificate, roll }: Of<typeof Attested>): Named {
    const later = roll === null ? null : readRoll(roll, footing);
    if (later !== null && !same(later.named.hash, this.#inForce.hash)) {
      this.#expectConsent(later.named, signers(certificate, later.electorate));
      this.#enter(later);
    }
    return this.#check(footing, certificate);
  }

  /** A majority of the voters in force has signed under a later membership block, with no recovery between. */
  #expectConsent({ header }: Named, signed: Voter[]): void {
    const begin = this.#inForce.header;
    const isNear = header.height > begin.height && header.term < this.#term + 2n ** 24n;
    expect(isNear, `membership block ${header.height} in it cannot be reached in one step`);
    const keys = new Set(signed.map(({ key }) => toHex(key)));
    const { voters, outgoing } = this.electorate;
    // The first half of a change that nobody has certified may still be given up.
    const isOpen = this.#block?.record[0] === "joint";
    for (const known of isOpen ? [voters, outgoing] : [voters]) {
      const agree = known.filter(({ key }) => keys.has(toHex(key)));
      expect(known.length === 0 || 2 * agree.length > known.length, "those who have signed it are strangers");
    }
  }

  /** Goes on to the next membership block, by the rules of section 12. */
  #obey({ before: shown, parent: data, frontier, block: next, certified }: Of<typeof Change>): void {
    const [parent, block] = [readHeader(data), readMembershipBlock(next)];
    this.#expectFormat(block);
    expect((this.#block === null) === (shown !== null), "the membership before is missing or too much");
    const before = this.#block ?? readMembershipBlock(shown!);
    expect(same(before.hash, this.#inForce.hash), "it shows another membership before");
    expect(this.#block !== null || before.signature === null, "it shows a signature that nobody needs");
    const { height } = block.header;
    expect(parent.header.membership === before.header.height, "another one before it is left out");
    expect(frontier.count === height, "its frontier is not over the blocks before");
    checkNext(block, parent, before, frontier);
    const [kind, record] = block.record;
    expect((kind === "final") === (certified !== null), "a certified header is missing or too much");
    // Nobody but its proposer has signed the block that begins a change, so that could name any term.
    let term = this.#term;
    if (kind === "final") {
      expect(record.certificate.height < height, "its certificate is not of a block before");
      term = this.#check(certified!, record.certificate).header.term;
    }
    if (kind === "recovery") {
      term = block.header.term;
      this.recoveries.push(height);
    }
    this.#enterBlock(block);
    this.#term = term;
  }
}

// Section 12, as far as it is about membership blocks.

/** Whether the membership block may follow on `parent`, where `inForce` is in force, and `frontier` over all blocks. */
function checkNext(
  block: MembershipBlock,
  parent: Named,
  inForce: MembershipBlock,
  frontier: Of<typeof Frontier>,
): void {
  const { header } = block;
  const before = parent.header;
  expect(header.version === before.version, "it is of another format than the chain");
  expect(same(header.network, before.network), "it is of another network");
  expect(header.height === before.height + 1n, "its height does not follow");
  expect(same(header.previous, parent.hash), "it names another block before it");
  expect(header.time >= before.time, "its time is before that of the block before");
  expect(same(header.chain_root, chainRoot(frontier)), "its chain_root is not that of the blocks before");
  const { executed } = header;
  const isOrdered = before.executed.height <= executed.height && executed.height < header.height;
  expect(isOrdered, "it names the result of a wrong height");
  const isSame = (["state_digest", "results_chain", "state_root"] as const).every((name) =>
    same(executed[name], before.executed[name]),
  );
  const isLater = executed.height > before.executed.height;
  expect(isLater || isSame, "it names another result than the block before");
  expect(header.membership === header.height, "it names another membership than its own");
  const [kind] = block.record;
  expect(kind !== "genesis", "it carries a genesis");
  checkTerm(block, before, inForce);
  if (kind === "joint") checkJoint(block, inForce);
  if (kind === "final") checkFinal(block, inForce);
  if (kind === "recovery") checkRecovery(block, parent, inForce);
  const { nodes, outgoing } = (kind === "recovery" ? block : inForce).record[1].membership;
  const voters = [...nodes.filter((node) => node.role === "voter"), ...outgoing];
  const { signature } = block;
  const isSigned = voters.some(
    ({ slot, key }) => slot === header.proposer && signature !== null && verify(key, block.hash, signature),
  );
  expect(isSigned, "it is not signed by its proposer");
}

/** A term begins with an opening block and stays with its proposer; nobody leads in that of a recovery. */
function checkTerm({ header, record }: MembershipBlock, before: Named["header"], inForce: MembershipBlock): void {
  if (record[0] === "recovery") {
    expect(header.term >= before.term + 2n ** 24n, "its term is too near to the one before");
    return;
  }
  const isUnled = before.height === inForce.header.height && ["genesis", "recovery"].includes(inForce.record[0]);
  expect(header.term === before.term && !isUnled, "nobody was elected for its term");
  expect(header.proposer === before.proposer, "its proposer is not the one that was elected");
}

/** What is demanded of every request: it is for this network, now and here, and enough organisations want it. */
function checkRequest(
  request: Of<typeof ChangeRequest> | Of<typeof RecoveryRequest>,
  requestHash: Uint8Array,
  approvals: Approvals,
  { header }: MembershipBlock,
  inForce: MembershipBlock,
): void {
  expect(same(request.network, header.network), "its request is of another network");
  expect(request.expires_at > header.time, "its request had expired");
  const isHere = request.expected_height === inForce.header.height && same(request.expected_hash, inForce.hash);
  expect(isHere, "its request is for another membership");
  const { organisations, parameters } = inForce.record[1].membership;
  const keys = new Map(organisations.map(({ name, key }) => [name, key]));
  const names = approvals.map(({ organisation }) => organisation);
  expect(isSorted(names, byText), "its approvals are not sorted, each once");
  for (const { organisation, signature } of approvals) {
    const key = keys.get(organisation);
    const approves = key !== undefined && verify(key, requestHash, signature);
    expect(approves, `the approval of ${organisation} does not verify`);
  }
  expect(approvals.length >= parameters.approvals, "too few organisations have approved it");
}

const changeHash = (request: Of<typeof ChangeRequest>) => hash("membership request", ChangeRequest.write(request));
const equal = (a: Members, b: Members) => same(Membership.write(a), Membership.write(b));

function checkJoint(block: MembershipBlock, inForce: MembershipBlock): void {
  if (block.record[0] !== "joint") return;
  const now = inForce.record[1].membership;
  const {
    membership,
    request: { request, approvals },
  } = block.record[1];
  const asked = request.membership;
  expect(now.parameters.certificates, "without certificates, the membership cannot change");
  expect(inForce.record[0] !== "joint", "another change is under way");
  checkRequest(request, changeHash(request), approvals, block, inForce);
  expect(asked.outgoing.length === 0, "it asks for outgoing nodes");
  checkForm(asked);
  checkFitsFormat(asked, block.header.version);
  const former = now.nodes.filter((node) => node.role === "voter");
  const both = { ...now, nodes: asked.nodes, outgoing: former, next_slot: asked.next_slot };
  expect(equal(membership, both), "its membership is not the one in force with the nodes asked for");
  expect(asked.next_slot >= now.next_slot, "it would give slots again");
  const isKept = asked.parameters.state_proofs === now.parameters.state_proofs;
  expect(isKept, "it would begin or end the state journal");
  for (const { slot, incarnation } of asked.nodes) {
    const known = now.nodes.find((node) => node.slot === slot);
    const belongs = known === undefined ? slot >= now.next_slot : same(known.incarnation, incarnation);
    expect(belongs, `slot ${slot} was that of another node`);
  }
}

/** But for whether its certificate is valid. */
function checkFinal({ record: [kind, record] }: MembershipBlock, inForce: MembershipBlock): void {
  if (kind !== "final") return;
  const [under, joint] = inForce.record;
  expect(under === "joint" && record.joint === inForce.header.height, "it ends a change that is not under way");
  const { request } = joint.request;
  expect(same(record.request, changeHash(request)), "it ends another change");
  expect(equal(record.membership, request.membership), "its membership is not the one asked for");
  expect(record.certificate.membership === record.joint, "its certificate is not by the joint membership");
}

function checkRecovery(block: MembershipBlock, parent: Named, inForce: MembershipBlock): void {
  if (block.record[0] !== "recovery") return;
  const now = inForce.record[1].membership;
  const {
    membership,
    request: { request, approvals },
  } = block.record[1];
  checkRequest(request, hash("recovery request", RecoveryRequest.write(request)), approvals, block, inForce);
  const last = { height: parent.header.height, term: parent.header.term, hash: parent.hash };
  expect(same(BlockId.write(request.tip), BlockId.write(last)), "its request is to go on from another block");
  const isCertified = request.certified === (block.certificate?.height ?? 0n);
  expect(isCertified, "its request names another certified block");
  const known = new Map([...now.nodes, ...now.outgoing].map((node) => [node.slot, node]));
  const kept = [request.survivor, ...request.learners].map((slot, index) => {
    const node = known.get(slot);
    expect(node !== undefined, "it keeps a node that there was not");
    return { ...node, role: index === 0 ? ("voter" as const) : ("learner" as const) };
  });
  kept.sort((a, b) => a.slot - b.slot);
  expect(equal(membership, { ...now, nodes: kept, outgoing: [] }), "its membership is not what its request says");
  checkForm(membership);
}
