"""Buckets, and the ring that plans a ledger for each, as specified in section 24 of `ledger/FORMAT.md`."""

import bisect
import re
from collections.abc import Iterable
from typing import NamedTuple

import quipu
from quipu import verify
from quipu.responses import Data

BUCKETS = 4096
_LONGEST_KEY = 1022


class Ring(NamedTuple):
    """The plan for a sharded namespace. Ledgers are given by their network ids."""

    epoch: int  # rises with every change
    ledgers: tuple[str, ...]
    former: tuple[str, ...] = ()  # they may still have buckets, and they keep the history of their keys

    def owners(self) -> list[str]:
        """The ledger that is planned for each bucket."""
        points = sorted(
            (int.from_bytes(verify.H("shard point", bytes.fromhex(network), bytes([index]))[:8]), network)
            for network in self.ledgers
            for index in range(256)
        )
        return [points[bisect.bisect_left(points, (bucket << 52, "")) % len(points)][1] for bucket in range(BUCKETS)]


def tag_of(key: bytes) -> bytes | None:
    """What lies between the first `{` and the next `}`, unless that is nothing."""
    found = re.match(rb"[^{]*\{([^}]+)\}", key)
    return found[1] if found else None


def bucket_of(key: Data) -> int:
    """The bucket of a key. If the key has a `{tag}`, only the tag counts."""
    data = quipu.as_bytes(key)
    return int.from_bytes(verify.H("bucket", tag_of(data) or data)[:2]) >> 4


def stored_key(key: Data) -> bytes:
    """The key as its shard stores it, and as receipts and events show it: after its bucket, in two bytes."""
    data = quipu.as_bytes(key)
    if not 1 <= len(data) <= _LONGEST_KEY:
        raise quipu.InvalidValue(f"a key in a sharded namespace must have 1 to {_LONGEST_KEY} bytes, not {len(data)}")
    return bucket_of(data).to_bytes(2) + data


def encode_buckets(buckets: Iterable[int]) -> str:
    """A bucket set in the hex form of the HTTP API."""
    return sum(1 << bucket for bucket in set(buckets)).to_bytes(BUCKETS // 8, "little").hex()


def decode_buckets(digits: str) -> set[int]:
    if not re.fullmatch("[0-9a-f]{1024}", digits):
        raise quipu.BadResponse("a bucket set must have 1024 hex digits; check that the URL is that of a node")
    bits = int.from_bytes(bytes.fromhex(digits), "little")
    return {bucket for bucket in range(BUCKETS) if bits >> bucket & 1}
