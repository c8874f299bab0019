"""Reads and caches what instructions must know about their asset."""

import time
from typing import Any, NamedTuple

import quipu
from quipu import verify
from quipu._owners import Account, segment

# In seconds. The first take-over makes no guard fail, so only another read reveals it.
_MAX_AGE = 5


class AssetState(NamedTuple):
    definition: Any
    later_issuer: Account | None = None  # the account that has taken the asset over
    issued: str = "0"
    controls: bool = False

    @property
    def issuer(self) -> Account:
        return self.later_issuer or self.definition.issuer


class AssetReader:
    def __init__(self, client: quipu.Client, namespace: str, name: str) -> None:
        self._client, self._path = client, f"/v1/assets/{segment(namespace)}/{segment(name)}"
        self._state: AssetState | None = None
        self._read_at = 0.0

    def current(self) -> AssetState | None:
        """None if the asset is not defined."""
        self._read_at = time.monotonic()  # set first, so that concurrent calls of `cached` do not all read
        self._state = state = self._read()
        return state

    def was_issuer(self, account: Account, height: int) -> bool:
        """Whether `account` was the issuer before or after this block."""
        states = (self._read(at=at) for at in (height, height - 1))
        return any(state and state.issuer == account for state in states)

    def cached(self) -> AssetState | None:
        """Like `current`, but it may be a few seconds old."""
        return self._state if self._state and time.monotonic() - self._read_at <= _MAX_AGE else self.current()

    def _read(self, **query: int) -> AssetState | None:
        if not (found := self._client.find(self._path, **query)):
            return None
        # Only these bytes are guarded, so the decimal places and the issuer must come from them.
        definition = verify.decode(verify.Definition, bytes.fromhex(found["definition"]))
        record = found.get("issuer_record")
        issuer = verify.decode(verify.Account, bytes.fromhex(record)) if record else None
        return AssetState(definition, issuer, found.get("issued", "0"), found.get("controls", False))
