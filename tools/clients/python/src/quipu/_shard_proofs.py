"""Proofs of keys in a sharded namespace, as specified in section 24 of `ledger/FORMAT.md`.

Every shard but one lacks a given key, so a state proof counts only with a proof that its ledger served the bucket.
"""

import os
from datetime import date
from typing import Any

import quipu
from quipu import verify
from quipu._ring import bucket_of, stored_key
from quipu._routes import NoRoute, Shard
from quipu.responses import Data

_VERSION = bytes([131])


def verify_shard_proof(
    proof: bytes,
    genesis: str | os.PathLike[str],
    key: Data,
    namespace: str = "default",
    *,
    at: int | str | None = None,
    max_age: float | None = None,
    trust: tuple[int | str, str] | None = None,
) -> quipu.ProvenValue:
    """Like `quipu.verify_proof`, for a proof from `Shards.proof` or `quipu get --proof --out`. `genesis` is that of the
    key's shard. It also raises `quipu.Wrong` unless that shard served the key's bucket at the height of the proof."""
    question = quipu._key_question(key, namespace)
    return quipu._only_value(quipu._verify_state(proof, genesis, question, at, max_age, trust, _check))


def verify_shard_scan_proof(
    proof: bytes,
    genesis: str | os.PathLike[str],
    prefix: Data,
    namespace: str = "default",
    *,
    after: Data | None = None,
    at: int | str | None = None,
    max_age: float | None = None,
    trust: tuple[int | str, str] | None = None,
) -> quipu.ProvenScan:
    """Like `verify_shard_proof`, for a file from `quipu scan --proof --out`. The prefix must have a `{tag}`."""
    question = quipu._prefix_question(prefix, namespace, after)
    return quipu._verify_state(proof, genesis, question, at, max_age, trust, _check)


def _check(data: bytes, zero: Any, trust: Any) -> Any:
    verify.expect(data[:1] == _VERSION, "it is not a shard proof; use Shards.proof")
    _, (proof, answer, *rest) = verify.check_shard_proof(data, zero, trust)
    return *verify.without_buckets(proof, answer), *rest


def fetch_shard_proof(
    shard: Shard, client: quipu.Client, key: Data, namespace: str, at: int | str | date | None, max_age: float | None
) -> bytes:
    """Fetches both state proofs from `shard`, the first through `client`, which may be impatient. Raises `wrong_shard`
    if the caller should ask another."""
    # The key comes first, because only a proof of the latest state has a time.
    keys = client.proof(stored_key(key), namespace, at, max_age)
    height = verify.decode(verify.StateProof, keys, quipu.LONGEST_ANSWER).height
    # Another node may lack that certificate yet. Wait for it, because a new attempt would begin at a later height.
    ownership = shard.client.proof(f"shard/{namespace}", verify.SYSTEM_NAMESPACE, height)
    record = verify.decode(verify.StateProof, ownership, quipu.LONGEST_ANSWER).shown[-1].value
    if record is not None and bucket_of(key) in verify.decode(verify.ShardRecord, record).serving:
        return _VERSION + ownership + keys
    detail = f"the key's shard did not serve bucket {bucket_of(key)} at height {height}"
    if at is not None:
        raise NoRoute(f"{detail}; each shard has its own heights")
    raise quipu.Refused(409, {"code": "wrong_shard", "detail": detail})
