/**
 * Types of the responses of a node. Numbers are decimal strings, and times are milliseconds since the Unix epoch.
 * Older nodes omit the optional fields.
 */

/** A key, value or memo. Responses have a string if the bytes are valid UTF-8. Arguments may be either. */
export type Data = string | Uint8Array;

/** The position in the chain of the transaction that wrote a value. */
export interface Version {
  height: string;
  position: string;
}

export interface Entry {
  namespace: string;
  key: Data;
  value: Data;
  version: Version;
  /** Only from `get`: the id of the intent that has locked the key. */
  in_doubt?: string;
}

export type Condition = "absent" | "present" | { version: Version } | { value: Data };

/** An operation of an executed transaction. */
export type OperationRecord = { namespace: string; key: Data } & (
  | { kind: "put"; value: Data }
  | { kind: "delete" }
  | { kind: "require"; condition: Condition }
);

/** An operation in a history entry, which leaves out values. */
export interface OperationSummary {
  kind: OperationRecord["kind"];
  namespace: string;
  key: Data;
  condition?: Exclude<Condition, { value: Data }> | { value: null };
}

/** One version of a key. The fields from `time` on are null if the node has pruned the block. */
export interface Change extends Omit<Entry, "value"> {
  id: string;
  deleted: boolean;
  value: Data | null;
  time?: string | null;
  sender?: string | null;
  member?: string | null;
  organisation?: string | null;
  /** The first 20 operations of the transaction. */
  operations?: OperationSummary[] | null;
  operation_count?: string | null;
}

/** The outcome of a transaction. With `wait: "none"`, a pending one has only `id` and `status`. */
export interface Result {
  id: string;
  status: "applied" | "failed" | "pending";
  reason: string | null;
  /** The index of the operation that failed, from 0. */
  failed_operation?: string | null;
  height: string;
  position: string;
  block: string;
  certified: boolean;
  /** If a policy refused the transaction, the stable code of the cause. */
  detail?: string;
  detail_message?: string;
  rule?: RefusingRule;
  /** A failed transaction has them too. */
  instructions?: Instruction[];
}

/** The rule that refused a transaction. A node without the history of its block may know only the name. */
export interface RefusingRule {
  namespace: string | null;
  name: string;
  message: string | null;
  /** Why the rule could not be evaluated, such as an exhausted budget. Only in errors that the client throws. */
  error?: string;
  /** The stable code of some errors: `budget_exhausted`. */
  error_code?: string;
}

export type Policy = "write-once" | "owned" | "assets";

export type AccountStatus = "active" | "debits_frozen" | "frozen" | "closed";

/** What a put asks of an asset. A field that does not apply to its `kind` is null or absent. */
export interface Instruction {
  operation: string;
  namespace: string;
  owner: string;
  id: string;
  kind: Posting["kind"] | "define" | "open" | "freeze" | "unfreeze" | "close" | "nominate" | "allow" | "revoke";
  asset: string;
  /** The subject of an action that moves no money, or the issuer's account in a `define`. */
  account: string | null;
  /** The payer. In a `takeover` it is the new issuer, who pays the amount issued to the old one. */
  from: string | null;
  to: string | null;
  /** Null if the decimal places are unknown. */
  amount: string | null;
  /** The amount in the smallest unit. */
  units: string | null;
  deadline: string | null;
  /** The id of the hold that is posted or voided. */
  hold: string | null;
  decimals: string | null;
  issuer: string | null;
  cap: string | null;
  /** In words, with control characters escaped. */
  text: string;
  /** The status that a `freeze`, an `unfreeze` or a `close` gives the account. */
  status?: AccountStatus;
  /** The id of the payment that a `refund` pays back. It belongs to `original_owner`. */
  original?: string;
  original_owner?: string;
  /** In an `allow`, a `revoke`, and a `transfer` that is a draw. */
  spender?: string;
}

/** An applied instruction. `transaction` and `time` are null if the node has pruned the block. */
export interface StoredInstruction extends Omit<Instruction, "operation"> {
  /** Its encoding, in hex. */
  value: string;
  version: Version;
  transaction: string | null;
  time: string | null;
  /** As in `Posting`. Also null if the node has pruned the block. */
  memo?: Data | null;
  /** The sum of the refunds of a transfer or a post. */
  refunded?: string | null;
}

/** The transaction that applied some instructions. */
export interface Applied extends Version {
  /** Null only if `repeated`, and the node has pruned the block. */
  id: string | null;
  /** Whether it is an earlier transaction, so that this call changed nothing. */
  repeated: boolean;
  /** Those that the call has logged about its instructions. Never empty. */
  warnings?: string[];
}

export interface AssetRecord {
  namespace: string;
  asset: string;
  decimals: string;
  /** The current issuer. */
  issuer: string;
  cap: string | null;
  /** Despite its type, it is absent behind a gateway that limits the caller to its own part. */
  issued: string;
  version: Version;
  /** The account that may take over as the issuer. */
  nominee?: string | null;
  /** Whether the issuer may freeze accounts and force transfers. */
  controls?: boolean;
}

export interface AccountRecord {
  namespace: string;
  asset: string;
  account: string;
  owner: string;
  label: string | null;
  available: string;
  held: string;
  version: Version;
  status?: AccountStatus;
}

/** An open hold. */
export interface Hold {
  owner: string;
  id: string;
  from: string;
  to: string;
  amount: string;
  deadline: string;
  version: Version;
}

/** What `spender` may still draw from `account` before `deadline`. */
export interface Allowance {
  account: string;
  spender: string;
  left: string;
  deadline: string;
  version: Version;
}

/** The effect of an instruction on an account. */
export interface Posting {
  time: string;
  transaction: string;
  version: Version;
  owner: string;
  id: string;
  kind: "transfer" | "hold" | "post" | "void" | "order" | "refund" | "takeover";
  counterparty: string;
  hold: string | null;
  /** The change of `balance`. */
  amount: string;
  held_change: string;
  available: string;
  held: string;
  /** The sum of `available` and `held` after the instruction. */
  balance: string;
  /** The memo of the transaction. Null if that is empty, and for a payment in an intent. */
  memo?: Data | null;
  /** The id of the payment that a `refund` pays back. It belongs to `original_owner`. */
  original?: string | null;
  original_owner?: string | null;
}

/** An executed transaction. */
export interface TransactionRecord extends Result, Record<string, unknown> {
  /** The time of its block. */
  time?: string;
  /** The sender's public key, in hex. */
  sender: string;
  /** The sender's name at that height, or null if the sender was not a member. */
  member: string | null;
  organisation?: string | null;
  /** Only in an edit of a member that the administrator of `organisation` has signed. */
  administrator?: true;
  nonce: string;
  expires_at: string;
  memo: Data;
  operations: OperationRecord[];
  signature: string;
  /** Not in events. */
  merkle?: { index: string; size: string; path: string[] };
}

export interface BlockSummary extends Record<string, unknown> {
  height: string;
  hash: string;
  previous: string;
  term: string;
  time: string;
  kind: "opening" | "transactions" | "membership";
  proposer: string;
  leader: string | null;
  count: string;
  failed: string;
  /** The height that the certificate in this block is for, if it carries one. */
  certificate: string | null;
}

/** What `watch` yields: a transaction, or a block after all of its transactions. Checking `kind` narrows `data`. */
export type ChainEvent = { kind: "transaction"; data: TransactionRecord } | { kind: "block"; data: BlockSummary };

/** `Client.watch` resumes `after` either of these. */
export interface EventPosition {
  /** The event's id in the HTTP API. */
  cursor: string;
  /** The cursor and its block's hash, by which a watch notices another chain. */
  checkpoint: string;
}

/** A `ChainEvent` with its position. */
export type WatchEvent = ChainEvent & { data: EventPosition };

/** A `ChainEvent` with untyped data. */
export interface Event {
  kind: "transaction" | "block";
  data: Record<string, unknown>;
}
