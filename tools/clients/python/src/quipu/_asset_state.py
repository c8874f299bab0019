"""Reads and caches what instructions must know about their asset."""

import time
from collections.abc import Iterator
from datetime import date
from typing import Any, NamedTuple

import quipu
from quipu import verify
from quipu._instructions import issuer_key
from quipu._owners import Account, Owner, explicit_text, segment

# In seconds. The first take-over makes no guard fail, so only another read reveals it.
_MAX_AGE = 5


class AssetState(NamedTuple):
    definition: Any
    later_issuer: Account | None = None  # the account that has taken the asset over
    issued: str = "0"
    controls: bool = False
    nominee: str | None = None

    @property
    def issuer(self) -> Account:
        return self.later_issuer or self.definition.issuer

    def may_have_taken_over(self, account: Account) -> bool:
        """Whether `account` has taken the asset over, or may have done so since this state was read."""
        text = explicit_text(account)
        return account == self.later_issuer or self.nominee in (text, text.partition(":")[2])


class AssetReader:
    def __init__(self, client: quipu.Client, namespace: str, name: str) -> None:
        self._client, self._path = client, asset_path(namespace, name)
        self._issuer_record = issuer_key(name), f"{namespace}.balance"
        self._state: AssetState | None = None
        self._read_at = 0.0
        self._state_from = 0.0

    def current(self) -> AssetState | None:
        """None if the asset is not defined."""
        self._read_at = began = time.monotonic()  # set first, so that concurrent calls of `cached` do not all read
        state = self._read()
        if began >= self._state_from:  # a slow read must not replace the result of a later one
            self._state = state
            self._state_from = began
        return state

    def former_owners(self, asset: AssetState) -> list[Owner]:
        """The owners of the former issuers that a node knows, and always of the first, but not the current issuer's."""
        owners, _ = self.later_owners()
        return sorted((owners | {asset.definition.issuer.owner}) - {asset.issuer[0]})

    def later_owners(self) -> tuple[set[Owner], bool]:
        """The owners that have taken the asset over, and whether a node has the state to know them all. Unlike a
        history, these reads need no pruned block."""
        owners: set[Owner] = set()
        at = None
        try:
            while record := self._client.get(*self._issuer_record, at=at):
                height = int(record["version"]["height"])
                # Heights must decrease, so that a faulty node cannot cause an endless loop.
                if height < 1 or (at is not None and height > at):
                    break
                owners.add(verify.decode(verify.Account, quipu.as_bytes(record["value"])).owner)
                at = height - 1
        except quipu.Refused as refused:
            # A proxy may pass on only the routes of assets.
            if refused.code != "not_known_here" and refused.status not in (403, 404):
                raise
            return owners, refused.code != "not_known_here"
        return owners, True

    def was_issuer(self, account: Account, height: int) -> bool:
        """Whether `account` was the issuer before or after this block. If that state is pruned, the answer is yes,
        because a second payment cannot be taken back."""
        try:
            states = (self._read(at=at) for at in (height, height - 1))
            return any(state and state.issuer == account for state in states)
        except quipu.Refused as refused:
            if refused.code == "not_known_here":
                return True
            raise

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
        controls = found.get("controls", False)
        return AssetState(definition, issuer, found.get("issued", "0"), controls, found.get("nominee"))


def asset_path(namespace: str, name: str) -> str:
    return f"/v1/assets/{segment(namespace)}/{segment(name)}"


def pages(client: quipu.Client, path: str, field: str, at: int | str | date | None, **query: Any) -> Iterator[Any]:
    """The items of a list in the HTTP API, all at one height."""
    at = quipu._checked_at(at)
    page = client.ask(path, at=at, **query)
    while True:
        yield from page[field]
        if page["next"] is None:
            return
        height = page["height"]
        page = client.ask(path, at=at, **query | {"after": page["next"]})
        if page["height"] != height:
            raise quipu.BadResponse(f"a list at height {height} got a page of height {page['height']}")
