"""A client for a sharded namespace, whose keys are spread over linked ledgers.

    shards = Shards(quipu.Client("http://127.0.0.1:27500", key=quipu.read_key("net/client.key"), genesis="net/shard1"))
    written = shards.put("greeting", "hello")
    shards.get("greeting")["value"]  # "hello"
    written.shard.client.receipt(written.result["id"])
"""

import heapq
import logging
from collections.abc import Iterable, Iterator
from datetime import date
from functools import partial
from itertools import count
from typing import Any, NamedTuple, Unpack

import quipu
from quipu._intents import Aborted, InDoubt, IntentRun
from quipu._past import shard_at
from quipu._ring import BUCKETS, Ring, bucket_of, decode_buckets, encode_buckets, stored_key, tag_of
from quipu._routes import Connect, Link, NoRoute, Routes, Shard, Urls
from quipu._shard_proofs import fetch_shard_proof, verify_shard_proof, verify_shard_scan_proof
from quipu._submit import Options, refuse_asyncio
from quipu.responses import Change, Data, Entry, Operation, Result, Value

__all__ = [
    "Aborted",
    "InDoubt",
    "Link",
    "NoRoute",
    "Ring",
    "Shard",
    "ShardChange",
    "ShardEntry",
    "ShardProof",
    "ShardValue",
    "Shards",
    "Written",
    "bucket_of",
    "stored_key",
    "verify_shard_proof",
    "verify_shard_scan_proof",
]

_LONGEST_VALUE = 128 * 1024
_PAGE_SIZE = 1000
# Details of a failure after which `Routes.retry` has the operations signed again.
_TEMPORARY = ("locked", "wrong_shard")
_DISCARDED = (
    "shard %r was restored, and has discarded its copy of the key; it lacks the writes after its backup, and any "
    "between the restore and the discard are lost"
)


class ShardEntry(Entry):
    shard: str  # the network id of the ledger to which the version refers


class ShardValue(Value):
    shard: str


class ShardChange(Change):
    shard: str
    moved: bool  # whether it is part of a move (a deletion on one shard and a put on the next), or discards a stale key


class Written(NamedTuple):
    """An applied write. For an intent, `result` is the transaction that recorded its commit on `shard`."""

    shard: Shard
    result: Result
    intent: str | None  # the id of the intent, if the keys were on several shards


class ShardProof(NamedTuple):
    """An unverified proof. Pass `data` to `verify_shard_proof`, with the genesis of `shard`."""

    shard: Shard
    data: bytes


class Shards:
    """Routes the keys of one namespace. Its methods take and return keys without their bucket.

    `client` is for any one shard. The others are reached at the URLs in their links, or in `urls`, by name or network
    id. They get the client's key, certificates and timeout, but not its token. To change that, pass `connect`, which
    returns the client for a link, or None for the default. A call waits `timeout` seconds for a bucket that is moving,
    a lock, or a shard that does not respond. Threads can share an instance."""

    def __init__(
        self,
        client: quipu.Client,
        namespace: str = "default",
        *,
        urls: Urls | None = None,
        connect: Connect | None = None,
        timeout: float = 30,
    ) -> None:
        refuse_asyncio(client, "Shards")
        if not isinstance(client, quipu.Client):
            raise quipu.InvalidType(f"client must be quipu.Client(URL), not {type(client).__name__}")
        self.namespace = quipu.checked_namespace(namespace)
        self._routes = Routes(client, namespace, urls or {}, connect, quipu._checked_seconds(timeout, "timeout") or 0)

    def ring(self) -> Ring:
        """Reads the newest ring."""
        self._routes.survey()
        return self._routes.table()[0]

    def shard(self, network: str) -> Shard:
        """The shard with this network id, such as the `shard` of an entry."""
        return self._routes.retry(lambda: self._routes.shard(network))

    def shard_of(self, key: Data) -> Shard:
        """The shard that serves a key now."""
        return self.shard(self._read(key)[0])

    def get(self, key: Data, *, at: int | str | date | None = None) -> ShardValue | None:
        """The value of a key and its version. None if it has none. `at` is a time, which is read on the shard that
        served the key then, or a height of the shard that serves it now."""
        if at is None:
            network, value = self._read(key)
        else:
            stored = stored_key(key)
            shard, height = shard_at(self._routes, self.namespace, bucket_of(key), at)
            network, value = shard.network, shard.client.get(stored, self.namespace, height)
        return None if value is None else {**value, "key": quipu._as_data(quipu.as_bytes(key)), "shard": network}

    def proof(self, key: Data, *, at: int | str | date | None = None, max_age: float | None = None) -> ShardProof:
        """Fetches the proof of a key's value or absence, and that its shard served the key's bucket. `at` is as in
        `get`, and `max_age` as in `Client.proof`, which also says what else a proof shows."""
        if at is not None and quipu._is_time(at):
            shard, height = shard_at(self._routes, self.namespace, bucket_of(key), at)
            return ShardProof(shard, fetch_shard_proof(shard, shard.client, key, self.namespace, height, max_age))

        def attempt() -> ShardProof:
            network = self._routes.table()[1][bucket_of(key)]
            client = self._routes.client(network)
            shard = self._routes.shard(network)
            return ShardProof(shard, fetch_shard_proof(shard, client, key, self.namespace, at, max_age))

        return self._routes.retry(attempt)

    def put(self, key: Data, value: Data, **options: Unpack[Options]) -> Written:
        return self.apply(quipu.put(key, value, self.namespace), **options)

    def delete(self, key: Data, **options: Unpack[Options]) -> Written:
        return self.apply(quipu.delete(key, self.namespace), **options)

    def apply(self, *operations: Operation | Iterable[Operation], **options: Unpack[Options]) -> Written:
        """Applies operations atomically: as one transaction if their keys are on one shard, and otherwise as an intent.
        Operations in other namespaces go to the ledger of the first client.

        After `InDoubt` or `quipu.Unsettled`, they may still be applied. After any other error they had no effect,
        as a node reports it."""
        # An intent does not pass its options to `Client.submit`, which would check them.
        if unknown := options.keys() - Options.__optional_keys__:
            raise quipu.InvalidType(f"unknown option {min(unknown)!r}; use {', '.join(Options.__annotations__)}")
        quipu._checked_flag(options.get("precheck", False), "precheck")
        if options.get("wait", "committed") not in ("committed", "certified"):
            raise quipu.InvalidValue('wait must be "committed" or "certified", because a shard may refuse the keys')
        lock_timeout = quipu._checked_seconds(options.get("lock_timeout"), "lock_timeout")
        if not (flat := quipu._flattened(operations)):
            raise quipu.InvalidValue("a transaction needs at least one operation")
        outcome = self._routes.retry(partial(self._apply_once, flat, options), lock_timeout)
        if isinstance(outcome, quipu.Failed):
            raise outcome
        return outcome

    def scan(
        self, prefix: Data = "", *, at: int | str | date | None = None, end: Data | None = None, reverse: bool = False
    ) -> Iterator[ShardEntry]:
        """All keys that begin with `prefix`, in order. It raises an error rather than leave out a bucket. It is no
        snapshot: each page of each shard is read at its own height. `end` and `reverse` are as in `Client.scan`.

        `at` is as in `get`, and needs a prefix with a `{tag}`."""
        if not isinstance(reverse, bool):
            raise quipu.InvalidType(f"reverse must be bool, not {type(reverse).__name__}")
        end = None if end is None else quipu.as_bytes(end, "end")
        prefix = quipu.as_bytes(prefix, "a prefix")
        if at is None:
            return self._scan(prefix, end, reverse)
        if tag_of(prefix) is None:
            # Nodes merge buckets only in their latest state, so each page would cost a request for each bucket.
            raise quipu.InvalidValue("at needs a prefix with a {tag}; for any other prefix, use `quipu scan --at TIME`")
        return self._scan_at(prefix, at, end, reverse)

    def history(
        self,
        key: Data,
        *,
        former: bool = True,
        since: int | str | date | None = None,
        until: int | str | date | None = None,
    ) -> list[ShardChange]:
        """The versions of a key on all shards, by block time. History stays on the ledger where it was made, so this
        also needs the shards that were removed, unless `former` is False. `since` and `until` are as in
        `Client.history`."""
        stored, ring = stored_key(key), self.ring()
        networks = ring.ledgers + (ring.former if former else ())
        if ring.epoch == 1:
            # No key has moved yet.
            networks = (self._routes.table()[1][bucket_of(key)],)
        read = partial(self._history_on, stored=stored, since=since, until=until)
        histories = [self._routes.retry(partial(read, network)) for network in networks]
        return list(heapq.merge(*histories, key=lambda change: int(change.get("time") or 0)))

    def _scan_at(self, prefix: bytes, at: int | str | date, end: bytes | None, reverse: bool) -> Iterator[ShardEntry]:
        stored = stored_key(prefix)
        shard, height = shard_at(self._routes, self.namespace, bucket_of(prefix), at)
        path = f"/v1/state/{quipu.in_url(self.namespace)}"
        stored_end = None if end is None else stored[:2] + end
        query: dict[str, Any] = {"prefix": stored, "end": stored_end, "reverse": "true" if reverse else None}
        after = None
        # `Client.scan` would warn that it covers only one shard.
        while True:
            page = shard.client.ask(path, at=height, after=after, limit=_PAGE_SIZE, **query)
            entries: list[Entry] = page["entries"]
            for entry in entries:
                yield {**entry, "key": quipu._as_data(quipu.as_bytes(entry["key"])[2:]), "shard": shard.network}
            if page["next"] is None:
                return
            after = quipu.position(page["next"])

    def _read(self, key: Data) -> tuple[str, Value | None]:
        stored, bucket = stored_key(key), bucket_of(key)

        def attempt() -> tuple[str, Value | None]:
            network = self._routes.table()[1][bucket]
            return network, self._routes.client(network).get(stored, self.namespace)

        return self._routes.retry(attempt)

    def _split(self, operations: list[Operation]) -> dict[str, list[Operation]]:
        """Groups operations by the shard that is believed to serve them, and adds the bucket to their keys."""
        legs: dict[str, list[Operation]] = {}
        for kind, (namespace, key, *rest) in operations:
            network = self._routes.first()
            if namespace == self.namespace:
                if kind == "put" and len(rest[0]) > _LONGEST_VALUE:
                    limit = f"at most {_LONGEST_VALUE} bytes, not {len(rest[0])}"
                    raise quipu.InvalidValue(f"a value in a sharded namespace must have {limit}")
                network, key = self._routes.table()[1][bucket_of(key)], stored_key(key)
            legs.setdefault(network, []).append((kind, (namespace, key, *rest)))
        return legs

    def _apply_once(self, operations: list[Operation], options: Options) -> Written | quipu.Failed:
        """Raises a failure only if it is safe to sign the operations again, and returns any other."""
        legs = self._split(operations)
        if len(legs) > 1:
            return self._apply_as_intent(legs, options)
        [(network, stored)] = legs.items()
        once: Options = {**options, "lock_timeout": 0}
        shard, client = self._routes.shard(network), self._routes.client(network)
        try:
            return Written(shard, client.submit(stored, **once), None)
        except quipu.Failed as error:
            failed = quipu.Failed(error.result, operations)
        if failed.detail not in _TEMPORARY or not (result := client._confirm(failed.result, self._routes.timeout)):
            return failed
        if result["status"] == "failed":
            raise failed
        return Written(shard, result, None)

    def _apply_as_intent(self, legs: dict[str, list[Operation]], options: Options) -> Written | Aborted:
        timeout, reads = self._routes.timeout, self._missing_reads(legs, options)
        for declarations in count(1):
            declared = {network: legs[network] + reads[network] for network in legs}
            run = IntentRun(declared, self._routes.client, options.get("memo", b""))
            try:
                with quipu._runtime.get().relaying(run):
                    written = Written(self._routes.shard(run.home), run.run(timeout), run.id)
                break
            except Aborted as aborted:
                if aborted.detail in _TEMPORARY and run.confirm_decision(timeout):
                    raise
                is_undeclared = aborted.detail == "undeclared_read"
                may_be_outdated = is_undeclared or aborted.detail == "condition_failed" and any(reads.values())
                # The proof comes first, because `Routes.retry` also signs again if the requests below fail.
                if not (may_be_outdated and declarations < quipu._MOST_DECLARATIONS and run.confirm_decision(timeout)):
                    return aborted
                for network in legs if is_undeclared else ():
                    self._routes.client(network)._network_summary()  # which tells the client about new rules
                # A refusal does not name its condition. If the reads are the same, it was one of the caller's.
                previous, reads = reads, self._missing_reads(legs, options)
                if reads == previous:
                    return aborted
        if options.get("wait") == "certified" and not run.confirm_decision(timeout):
            raise InDoubt(run.id, "no node has proven its commit")
        return written

    def _missing_reads(self, legs: dict[str, list[Operation]], options: Options) -> dict[str, list[Operation]]:
        reads = {}
        for network, operations in legs.items():
            client = self._routes.client(network)
            client._refuse_plain_values(operations)
            if options.get("precheck"):
                reads[network] = client._precheck(operations)
            else:
                reads[network] = client._missing_reads(operations) if client._may_read(operations) else []
        return reads

    def _scan(self, prefix: bytes, end: bytes | None, reverse: bool) -> Iterator[ShardEntry]:
        query = {"prefix": prefix, "end": end, "reverse": "true" if reverse else None, "limit": _PAGE_SIZE}
        after = None
        while True:
            missing = {bucket_of(prefix)} if tag_of(prefix) else set(range(BUCKETS))
            pages: list[tuple[str, Any]] = []
            self._routes.retry(partial(self._read_pages, {**query, "after": after}, missing, pages))
            # Beyond the first key at which a page was cut off, its shard may have keys that were not read.
            ends = [bytes.fromhex(page["next"]) for _, page in pages if page["next"] is not None]
            last = (max if reverse else min)(ends, default=None)
            entries: list[ShardEntry] = []
            for network, page in pages:
                entries += [entry | {"shard": network} for entry in page["entries"]]
            for entry in sorted(entries, key=lambda entry: quipu.as_bytes(entry["key"]), reverse=reverse):
                key = quipu.as_bytes(entry["key"])
                if last is None or (key >= last if reverse else key <= last):
                    yield entry
            if last is None:
                return
            after = last.hex()

    def _read_pages(self, query: dict[str, Any], missing: set[int], pages: list[tuple[str, Any]]) -> None:
        """Adds pages for the `missing` buckets, and removes the buckets that they cover."""
        owners = self._routes.table()[1]
        for network in {owners[bucket] for bucket in missing}:
            buckets = encode_buckets(bucket for bucket in missing if owners[bucket] == network)
            page = self._routes.client(network).ask(f"{self._routes.path}/keys", buckets=buckets, **query)
            missing -= decode_buckets(page["buckets"])
            pages.append((network, page))
        if missing:
            raise quipu.Refused(409, {"code": "wrong_shard", "detail": f"{len(missing)} buckets are not served"})

    def _history_on(self, network: str, stored: bytes, since: Any, until: Any) -> list[ShardChange]:
        key = quipu._as_data(stored[2:])
        move, discard = (("quipu.system", f"step/{kind}/{self.namespace}") for kind in ("move", "discard"))
        changes: list[ShardChange] = []
        for change in self._routes.client(network).history(stored, self.namespace, since=since, until=until):
            step = next(((put["namespace"], put["key"]) for put in change.get("operations") or []), None)
            if step == discard:
                logging.getLogger("quipu").warning(_DISCARDED, self._routes.shard(network).name)
            changes.append({**change, "key": key, "shard": network, "moved": step in (move, discard)})
        return changes
