/** Reads and caches what instructions must know about their asset. */

import type { Client } from "./client.js";
import { decode, fromHex } from "./encoding.js";
import type { Guarded } from "./instructions.js";
import { segment } from "./owners.js";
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
    type Found = AssetRecord & { definition: string; issuer_record?: string | null };
    const found = await this.#client.find<Found>(this.#path);
    // Only these bytes are guarded, so the decimal places and the issuer must come from them.
    this.#state = found && {
      definition: decode(Definition, fromHex(found.definition)),
      laterIssuer: found.issuer_record ? decode(Account, fromHex(found.issuer_record)) : null,
      issued: found.issued,
      controls: found.controls ?? false,
    };
    return this.#state;
  }

  /** Like `current`, but it may be a few seconds old. */
  async cached(): Promise<AssetState | null> {
    return this.#state && performance.now() - this.#readAt <= MAX_AGE_MS ? this.#state : this.current();
  }
}
