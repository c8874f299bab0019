/**
 * Fetches a proof of the latest state, also from a busy node of release 0.5 or older.
 *
 * Such a node sends one only while no transaction follows its certified state, so never on a busy chain. After its
 * refusal, the client fixes a height and asks for that. Each attempt still begins without a height, because the last
 * empty block of an idle chain may never be certified.
 */

import { Refused, isPassing } from "./client.js";
import { Wrong, decode } from "./encoding.js";
import { readHeader } from "./ledger.js";
import { LONGEST_PROOF, StateProof, newestHeight } from "./proof.js";

/** A node says this only after it has met `max_age`. */
const STATE_NOT_CERTIFIED = "that state is not certified yet";
/** The heights that one attempt tries in a row, if the key keeps changing. */
const MOST_HEIGHTS = 20;

/** Asks one node once for the key's proof. */
type Prove = (node: string, query: Record<string, string | undefined>) => Promise<Uint8Array>;
/** Makes a linearizable read at one node, and resolves to its height. */
type ReadHeight = (node: string) => Promise<string>;

const isUncertified = (error: unknown): error is Refused => error instanceof Refused && error.code === "not_certified";

/** The requests of one call. */
export class LatestProof {
  readonly #maxAge: string | undefined;
  readonly #prove: Prove;
  readonly #readHeight: ReadHeight;
  #height: string | undefined;

  constructor(maxAge: string | undefined, prove: Prove, readHeight: ReadHeight) {
    this.#maxAge = maxAge;
    this.#prove = prove;
    this.#readHeight = readHeight;
  }

  /** Makes one attempt at one node. */
  async fetch(node: string): Promise<Uint8Array> {
    try {
      return await this.#prove(node, { max_age: this.#maxAge });
    } catch (error) {
      if (!isUncertified(error)) throw error;
      // The code is the same if the node has no block that meets `max_age`. Then no height may stand in.
      const isFresh = this.#maxAge === undefined || error.message.startsWith(STATE_NOT_CERTIFIED);
      const proof = isFresh ? await this.#fetchAtHeight(node) : null;
      if (proof === null) throw error;
      return proof;
    }
  }

  /** Whether the error means only that the fixed height is not certified yet. */
  isPending(error: unknown): boolean {
    return this.#height !== undefined && isUncertified(error);
  }

  async #fetchAtHeight(node: string): Promise<Uint8Array | null> {
    try {
      // This height covers all acknowledged writes, and the fresh block.
      this.#height ??= await this.#readHeight(node);
      for (let at = this.#height, tried = 1; ; tried += 1) {
        const data = await this.#prove(node, { at });
        const proof = decode(StateProof, data, LONGEST_PROOF);
        // Only a proof of the newest height under its certificate has a time, which a maximum age demands.
        // Entries that are still active under that certificate prove that height too.
        const height = newestHeight(readHeader((proof.naming ?? proof.certified.footing).header));
        if (proof.shown.every(({ held }) => held[0] === "still")) return StateProof.write({ ...proof, height });
        if (tried === MOST_HEIGHTS) return this.#maxAge === undefined ? data : null;
        at = String(height);
      }
    } catch (error) {
      // A proxy may pass on only proofs, and a gateway answers for a sharded namespace with a shard proof.
      if (!(error instanceof Wrong || (error instanceof Refused && !isPassing(error)))) throw error;
      this.#height = undefined;
      return null;
    }
  }
}
