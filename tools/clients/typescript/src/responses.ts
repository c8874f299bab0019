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

/** A `ChainEvent` with untyped data. */
export interface Event {
  kind: "transaction" | "block";
  data: Record<string, unknown>;
}
