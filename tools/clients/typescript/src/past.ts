/** Which shard served a key in the past. Each shard's own state at a time says which buckets it served then. */

import { Refused } from "./client.js";
import type { Data } from "./responses.js";
import { bucketOf } from "./ring.js";
import { NoRoute, type Routes, type Shard } from "./routes.js";
import { serves } from "./shard-proofs.js";
import { type When, atParameter, isTime } from "./time.js";

/** The shard that served `key` at a time, and its height then. A height is one of the key's current shard. */
export async function shardAt(
  routes: Routes,
  namespace: string,
  key: Data,
  when: When,
): Promise<{ shard: Shard; height: string }> {
  const bucket = bucketOf(key);
  const at = atParameter(when);
  const path = `/v1/state/quipu.system/${encodeURIComponent(`shard/${namespace}`)}`;
  await routes.survey();
  return routes.retry(async ({ ring, owners }) => {
    // Most buckets have not moved, and a former shard may be shut down, so the current one is asked first.
    const others = isTime(when) ? [...ring.ledgers, ...[...ring.former].reverse()] : [];
    let failure: unknown;
    for (const network of new Set([owners[bucket]!, ...others])) {
      try {
        const shard = await routes.shard(network);
        const { value, height } = await shard.client.impatient().ask<{ value: Data; height: string }>(path, { at });
        if (serves(value, key)) return { shard, height };
      } catch (error) {
        if (!(error instanceof Refused && error.code === "not_found")) failure ??= error;
      }
    }
    if (failure) throw failure;
    if (isTime(when)) {
      throw new NoRoute("no shard served the key then: it was being moved, or the namespace was not sharded yet");
    }
    throw new NoRoute(`the key's shard did not serve bucket ${bucket} at height ${at}; give a time instead`);
  });
}
