/** Reads and caches what instructions must know about their asset. */

import type { Client } from "./client.js";
import { decode, fromHex } from "./encoding.js";
import { type Guarded, issuerOf } from "./instructions.js";
import { isSameAccount, segment } from "./owners.js";
import { Account, Definition } from "./records.js";
import type { AssetRecord } from "./responses.js";

/** The first take-over makes no guard fail, so only another read reveals it. */
const MAX_AGE_MS = 5_000;

export type AssetState = Guarded & Pick<AssetRecord, "issued" | "controls">;

export class AssetReader {
  readonly #client: Client;
  readonly #path: string;
  #state: AssetState | null = null;
  #readAt = 0;

  constructor(client: Client, namespace: string, name: string) {
    [this.#client, this.#path] = [client, `/v1/assets/${segment(namespace)}/${segment(name)}`];
  }

  /** Null if the asset is not defined. */
  async current(): Promise<AssetState | null> {
    this.#readAt = performance.now(); // set first, so that concurrent calls of `cached` do not all read
    this.#state = await this.#read();
    return this.#state;
  }

  /** Whether `account` was the issuer before or after this block. */
  async wasIssuer(account: Account, height: string): Promise<boolean> {
    for (const at of [height, String(BigInt(height) - 1n)]) {
      const state = await this.#read(at);
      if (state && isSameAccount(issuerOf(state), account)) return true;
    }
    return false;
  }

  /** Like `current`, but it may be a few seconds old. */
  async cached(): Promise<AssetState | null> {
    return this.#state && performance.now() - this.#readAt <= MAX_AGE_MS ? this.#state : this.current();
  }

  async #read(at?: string): Promise<AssetState | null> {
    type Found = AssetRecord & { definition: string; issuer_record?: string | null };
    const found = await this.#client.find<Found>(this.#path, { at });
    if (!found) return null;
    // Only these bytes are guarded, so the decimal places and the issuer must come from them.
    return {
      definition: decode(Definition, fromHex(found.definition)),
      laterIssuer: found.issuer_record ? decode(Account, fromHex(found.issuer_record)) : null,
      issued: found.issued,
      controls: found.controls ?? false,
    };
  }
}
