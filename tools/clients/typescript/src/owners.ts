/** The text form of owners and accounts: `NAME`, `member:NAME` or `organisation:NAME`, then `/LABEL`. */

import { sha256 } from "@noble/hashes/sha2.js";

import type { Client } from "./client.js";
import { toHex } from "./encoding.js";
import { toBytes } from "./operations.js";
import type { Account, Owner } from "./records.js";
import type { Data } from "./responses.js";

interface Member {
  name: string;
  organisation: string;
  key: string;
  /** Only if an edit has given the member its `key`. */
  listed_key?: string;
}

interface Membership {
  organisations: { name: string }[];
  /** The members in force. */
  members: Member[];
  revoked_members?: Member[];
  /** Only if the node has left the members out. */
  members_digest?: string;
  /** Likewise, and only if a member is revoked. */
  revoked_digest?: string;
}

/** A membership with the digests of its two lists of members. */
interface Digested {
  membership: Membership;
  digest: string;
  revokedDigest: string | undefined;
}

const MEMBERSHIP_MAX_AGE_MS = 5_000;

function checkedString(value: string, what: string): string {
  if (typeof value !== "string") throw new TypeError(`${what} must be a string, not of type ${typeof value}`);
  return value;
}

/** Checks the name of an owner or an asset, a label or an id. */
export function checkedName(name: string, what: string): string {
  const { length } = toBytes(checkedString(name, what), what);
  if (length < 1 || length > 64) throw new RangeError(`${what} must have 1 to 64 bytes, not ${length}`);
  return name;
}

/** A segment of a URL's path. `fetch` removes `.` and `..`, so the API takes them with a leading `=`. */
export function segment(name: Data): string {
  const hex = toHex(toBytes(name));
  return /^(2e){1,2}$/.test(hex) ? `=${hex.replaceAll("2e", ".")}` : hex.replace(/../g, "%$&");
}

/** Writes an owner without the membership: a member as `NAME`, and an organisation with its prefix. */
export function ownerText([kind, name]: Owner): string {
  return kind === "member" && !name.includes(":") ? name : `${kind}:${name}`;
}

export function accountText({ owner, label }: Account): string {
  return label === null ? ownerText(owner) : `${ownerText(owner)}/${label}`;
}

/** Writes an account with its prefix, which every membership reads in the same way. */
export function explicitText({ owner, label }: Account): string {
  return label === null ? owner.join(":") : `${owner.join(":")}/${label}`;
}

export const isSameAccount = (a: Account, b: Account): boolean => explicitText(a) === explicitText(b);

const isSameOwner = (a: Owner, b: Owner): boolean => a[0] === b[0] && a[1] === b[1];

type Cached = Digested & { time: number };
/** The last membership that any directory of a client has read. */
const lastRead = new WeakMap<Client, Cached>();

/** Resolves names by the network's membership, which it caches, and revalidates after a few seconds. */
export class Directory {
  readonly #client: Client;
  #cached: Cached | undefined;

  constructor(client: Client) {
    this.#client = client;
  }

  /** A directory that continues from the last read of another one. */
  static continued(client: Client): Directory {
    const directory = new Directory(client);
    directory.#cached = lastRead.get(client);
    return directory;
  }

  /** The member whose key the client signs with, and its organisation. */
  async signer(): Promise<{ member: Owner; organisation: Owner }> {
    const key = this.#client.publicKey;
    if (key === undefined) throw new Error("to sign, a client needs a key: new Client(url, { key })");
    const signer = await this.#search(({ members }) => members.find((member) => member.key === key));
    if (signer) return { member: ["member", signer.name], organisation: ["organisation", signer.organisation] };
    const ended = listedMembers(this.#cached?.membership).find((member) => (member.listed_key ?? member.key) === key);
    if (!ended) throw new Error(`the client's key ${key} is not a member's; add it with: quipu member add`);
    const member = `${JSON.stringify(ended.name)} of ${JSON.stringify(ended.organisation)}`;
    throw new Error(`the client's key ${key} was revoked or replaced; use the current key of ${member}`);
  }

  /**
   * A bare name is an organisation if there is such an organisation and no such member. Otherwise it is a member, who
   * may have been revoked.
   */
  async owner(text: string): Promise<Owner> {
    const [, kind, name = ""] = /^([^:]*):(.*)$/s.exec(checkedString(text, "an owner")) ?? [];
    if (kind === "member" || kind === "organisation") return [kind, checkedName(name, "an owner's name")];
    if (kind !== undefined) {
      const forms = "NAME, member:NAME or organisation:NAME";
      throw new RangeError(`${JSON.stringify(text.slice(0, 80))} is not an owner; write ${forms}`);
    }
    checkedName(text, "an owner's name");
    return (await this.#search((membership) => resolve(text, membership))) ?? ["member", text];
  }

  /** Like `owner`, but it must be an organisation or a member in force now. */
  async listedOwner(text: string): Promise<Owner> {
    if (this.#cached) this.#cached.time = -Infinity;
    const owner = await this.owner(text);
    const [kind, name] = owner;
    if (await this.#search((membership) => membership[`${kind}s`].find((one) => one.name === name))) return owner;
    if (kind === "member" && this.#cached?.membership.revoked_members?.some((one) => one.name === name)) {
      throw new RangeError(`the member ${JSON.stringify(name)} is revoked; see \`quipu member list\``);
    }
    throw new RangeError(`the membership has no ${kind} ${JSON.stringify(name)}; see \`quipu member list\``);
  }

  async account(text: string): Promise<Account> {
    const [, owner = text, label] = /^([^/]*)\/(.*)$/s.exec(checkedString(text, "an account")) ?? [];
    return {
      owner: await this.owner(owner),
      label: label === undefined ? null : checkedName(label, "an account's label"),
    };
  }

  /** Whether the signer is `owner` or belongs to it. */
  async actsFor(owner: Owner): Promise<boolean> {
    return Object.values(await this.signer()).some((own) => isSameOwner(own, owner));
  }

  /** Whether `owner` is an organisation or a member in force. Only a yes may be a few seconds old. */
  async includes([kind, name]: Owner): Promise<boolean> {
    return (await this.#search((membership) => membership[`${kind}s`].find((one) => one.name === name))) !== undefined;
  }

  /** Whether they are a member and its organisation. A revoked member counts, because a new key brings it back. */
  async areRelated(one: Owner, other: Owner): Promise<boolean> {
    if (one[0] === other[0]) return false;
    const [[, member], [, organisation]] = one[0] === "member" ? [one, other] : [other, one];
    const listed = await this.#search((membership) => listedMembers(membership).find(({ name }) => name === member));
    return listed?.organisation === organisation;
  }

  /** Writes an owner as a node does: without its prefix, unless the bare name would mean another. */
  async shown(owner: Owner): Promise<string> {
    const [kind, name] = owner;
    const membership = (await this.#search((membership) => membership))!;
    try {
      if (!name.includes(":") && isSameOwner(resolve(name, membership) ?? ["member", name], owner)) return name;
    } catch {
      // The bare name is ambiguous.
    }
    return `${kind}:${name}`;
  }

  /** Looks in the cached membership, and then in the current one. */
  async #search<T>(find: (membership: Membership) => T | undefined): Promise<T | undefined> {
    if (this.#cached && performance.now() - this.#cached.time <= MEMBERSHIP_MAX_AGE_MS) {
      const found = find(this.#cached.membership);
      if (found !== undefined) return found;
    }
    const current = await this.#read();
    this.#cached = { ...current, time: performance.now() };
    lastRead.set(this.#client, this.#cached);
    return find(current.membership);
  }

  /** The current membership and the digests of its members, which are downloaded only if they have changed. */
  async #read(): Promise<Digested> {
    const cached = this.#cached;
    const read = async (members: boolean) => (await this.#client.network({ members })) as unknown as Membership;
    let membership = await read(cached === undefined);
    if (cached && membership.members_digest === cached.digest && membership.revoked_digest === cached.revokedDigest) {
      const { members, revoked_members = [] } = cached.membership;
      return { ...cached, membership: { ...membership, members, revoked_members } };
    }
    // An older node sends the members instead of their digest.
    if (membership.members_digest !== undefined) membership = await read(true);
    const { members, revoked_members: revoked = [] } = membership;
    return { membership, digest: digestOf(members), revokedDigest: revoked.length > 0 ? digestOf(revoked) : undefined };
  }
}

/**
 * The digest of a list of members. The client computes it, so that an honest node never confirms a list that a
 * dishonest one has sent.
 */
function digestOf(members: Member[]): string {
  const rows = members.map(({ name, organisation, key }) => [name, organisation, key]);
  return toHex(sha256(new TextEncoder().encode(JSON.stringify(rows))));
}

/** The members in force and the revoked ones. */
function listedMembers(membership: Membership | undefined): Member[] {
  return membership?.members.concat(membership.revoked_members ?? []) ?? [];
}

function resolve(name: string, membership: Membership): Owner | undefined {
  const { organisations } = membership;
  // Revoked members count, or a revocation would redirect payments to the organisation of the same name.
  const member = listedMembers(membership).find((member) => member.name === name);
  const isOrganisation = organisations.some((organisation) => organisation.name === name);
  if (member === undefined) return isOrganisation ? ["organisation", name] : undefined;
  if (isOrganisation && member.organisation !== name) {
    const forms = `member:${name} or organisation:${name}`;
    throw new RangeError(`${JSON.stringify(name)} is both a member and another organisation; write ${forms}`);
  }
  return ["member", name];
}
