"""Which shard served a bucket in the past. Each shard's own state at a time says which buckets it served then."""

from datetime import date

import quipu
from quipu import verify
from quipu._routes import NoRoute, Routes, Shard, impatient


def shard_at(routes: Routes, namespace: str, bucket: int, at: int | str | date) -> tuple[Shard, int]:
    """The shard that served `bucket` at a time, and its height then. A height is one of the bucket's current shard."""
    when = quipu._checked_at(at)
    path = f"/v1/state/{verify.SYSTEM_NAMESPACE}/{quipu.in_url(f'shard/{namespace}')}"

    def attempt() -> tuple[Shard, int]:
        ring, owners = routes.table()
        # Most buckets have not moved, and a former shard may be shut down, so the current one is asked first.
        others = (*ring.ledgers, *ring.former[::-1]) if quipu._is_time(at) else ()
        failure = None
        for network in dict.fromkeys((owners[bucket], *others)):
            try:
                shard = routes.shard(network)
                record = impatient(shard.client).ask(path, at=when)
            except quipu.Error as error:
                if getattr(error, "code", None) != "not_found":
                    failure = failure or error
                continue
            if bucket in verify.decode(verify.ShardRecord, quipu.as_bytes(record["value"])).serving:
                return shard, int(record["height"])
        if failure:
            raise failure
        if others:
            raise NoRoute("no shard served the key then: it was being moved, or the namespace was not sharded yet")
        raise NoRoute(f"the key's shard did not serve bucket {bucket} at height {at}; give a time instead")

    routes.survey()
    return routes.retry(attempt)
