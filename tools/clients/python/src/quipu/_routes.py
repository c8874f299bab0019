"""Which ledger serves which bucket as far as the client knows, and how to reach that ledger."""

import contextlib
import copy
import re
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple, TypeAlias, TypeVar

import quipu
from quipu import verify
from quipu._ring import BUCKETS, Ring, decode_buckets

T = TypeVar("T")

_MOST_SHARDS = 64
# Seconds after which a survey is repeated, and for which it waits for each node.
_SURVEY_INTERVAL, _SURVEY_WAIT = 30, 2


class Link(NamedTuple):
    """What the administrators have recorded about another ledger."""

    network: str
    name: str
    urls: list[str]


class Shard(NamedTuple):
    """One ledger of a sharded namespace. Its `client` has the receipts of its transactions."""

    network: str
    name: str
    client: quipu.Client


class NoRoute(quipu.Error):
    """The client cannot find the shard of a key, or no shard serves its bucket. Nothing was written."""


Connect: TypeAlias = Callable[[Link], quipu.Client | None]
Urls: TypeAlias = Mapping[str, str | Sequence[str]]


class Claim(NamedTuple):
    """What a shard has said about itself."""

    epoch: int  # of its own ring
    serving: set[int]
    frozen: set[int]
    sent: int  # the number of its last message in a move
    received: dict[str, int]  # that of the last message from each other shard


def assign(ring: Ring, claims: Mapping[str, Claim], responding: set[str]) -> list[str]:
    """The shard with the best claim to each bucket: one that remembers all its moves, then the newest ring, then
    serving rather than frozen, then as planned.

    A shard with an old ring may have been restored from a backup, and still claim what it has handed over since. So it
    gets a bucket only if the planned shard has responded and does not claim it."""
    planned = ring.owners()
    best = [(False, 0, False, False, network) for network in planned]
    for network, (epoch, serving, frozen, sent, _) in claims.items():
        remembers = all(other.received.get(network, 0) <= sent for other in claims.values())
        for bucket in (serving | frozen).intersection(range(BUCKETS)):
            if epoch >= ring.epoch or planned[bucket] in responding:
                rank = remembers, epoch, bucket in serving, network == planned[bucket]
                best[bucket] = max(best[bucket], (*rank, network))
    return [network for *_, network in best]


def impatient(client: quipu.Client, timeout: float | None = None) -> quipu.Client:
    """A copy that gives each node only one attempt, because a shard that does not respond may have been removed."""
    other = copy.copy(client)
    other.nodes, other._is_impatient = list(client.nodes), True
    if timeout is not None:
        other.timeout = min(other.timeout, timeout)
    return other


def _fetch_block_zero(client: quipu.Client, network: str, name: str) -> Any:
    """Block 0 of a ledger. Any node can supply it, because the network id is a hash of its content."""

    def check(data: bytes) -> Any:
        block = verify.read_block(data)
        genesis = verify.encode(verify.Genesis, (block.header.version, name, block.header.time, block.membership))
        verify.expect(verify.H("network", genesis).hex() == network, "it is the genesis of another network")
        return verify.read_block(verify.block_zero(bytes.fromhex(network), verify.decode(verify.Genesis, genesis)))

    if (zero := client._first_valid("/v1/blocks/0", check)) is None:
        raise quipu.CutOff(f"{client.nodes[0]}/v1/blocks/0")
    return zero


class Routes:
    """Routes by what the shards serve. A survey reads that at the start, after a refusal, and from time to time."""

    def __init__(
        self, client: quipu.Client, namespace: str, urls: Urls, connect: Connect | None, timeout: float
    ) -> None:
        self._client, self._connect, self.timeout = client, connect, timeout
        self._urls = {
            shard: [quipu.base_url(url) for url in ([given] if isinstance(given, str) else given)]
            for shard, given in urls.items()
        }
        self.path = f"/v1/shards/{quipu.in_url(namespace)}"
        self._links: dict[str, Link] = {}
        self._shards: dict[str, Shard] = {}
        self._hasty: dict[str, quipu.Client] = {}
        self._table: tuple[Ring, list[str]] | None = None
        self._claims: dict[str, Claim] = {}
        self._surveyed_at = 0.0

    def table(self) -> tuple[Ring, list[str]]:
        """The newest ring that the client has seen, and the ledger that is believed to serve each bucket."""
        if self._table is None:
            try:
                ring = self._learn(self._client.ask(self.path))
            except quipu.Refused as refused:
                if refused.code in ("not_sharded", "no_route"):
                    raise NoRoute("the namespace is not sharded on this network; use the Client itself") from refused
                raise
            self._add(self.first(), None, self._client, False, None)
            return self._survey_from(ring)
        return self._table

    def first(self) -> str:
        return self._client.network_id()

    def shard(self, network: str, wait: float | None = None) -> Shard:
        if network not in self._shards:
            link = self._links.get(network, Link(network, network, []))
            link = link._replace(urls=self._urls.get(network) or self._urls.get(link.name) or link.urls)
            client = self._connect(link) if self._connect else None
            needs_genesis = client is None and self._client._verifies()
            self._add(network, link.name, client or self._default_client(link), needs_genesis, wait)
        return self._shards[network]

    def client(self, network: str) -> quipu.Client:
        """An impatient client for a ledger. The caller repeats its requests."""
        self.shard(network)
        if network not in self._claims:
            # Before it has sharded the namespace, it would accept any key, and could then no longer become a shard.
            self._read_claim(network, None)
        return self._hasty[network]

    def retry(self, attempt: Callable[[], T], lock_timeout: float | None = None) -> T:
        """Repeats `attempt` while it has no effect because of a wrong shard, a silent one, or a lock."""
        self.table()
        if time.monotonic() - self._surveyed_at > _SURVEY_INTERVAL:
            self.survey()
        backoff = quipu._Backoff(self.timeout)
        locks = quipu._Backoff(self.timeout if lock_timeout is None else lock_timeout)
        while True:
            try:
                return attempt()
            except (quipu.Failed, quipu.Refused, quipu.Unreachable) as error:
                code = error.detail if isinstance(error, quipu.Failed) else getattr(error, "code", None)
                if code == "locked" and locks.wait():
                    continue
                if code != "wrong_shard" and not isinstance(error, quipu.Busy | quipu.Unreachable):
                    raise
                if not backoff.wait():
                    if code != "wrong_shard":
                        raise
                    cause = "it is being moved, or its shard is not ready"
                    raise NoRoute(f"no shard serves the bucket: {cause}; see `quipu shard list`") from error
            self.survey()

    def survey(self) -> None:
        """Reads what each ledger of the newest ring serves. Former ledgers are read only while buckets are missing."""
        if self._table is None:
            self.table()
        else:
            self._survey_from(self._table[0])

    def _survey_from(self, ring: Ring) -> tuple[Ring, list[str]]:
        self._surveyed_at = time.monotonic()
        asked: set[str] = set()
        responding: set[str] = set()
        held: set[int] = set()
        while True:
            # The latest former ledger comes first, because earlier ones may have been shut down.
            former = ring.former[::-1] if len(held) < BUCKETS else ()
            network = next((network for network in (*ring.ledgers, *former) if network not in asked), None)
            if network is None:
                break
            asked.add(network)
            # The request that needs this ledger reports its error, also one of `connect`.
            with contextlib.suppress(Exception):
                own, claim = self._read_claim(network, max(_SURVEY_WAIT, self.timeout / 15))
                ring = max(ring, own, key=lambda ring: ring.epoch)
                held |= claim.serving | claim.frozen
                responding.add(network)
        claims = {network: claim for network, claim in self._claims.copy().items() if network in asked}
        self._table = table = ring, assign(ring, claims, responding)
        return table

    def _read_claim(self, network: str, wait: float | None) -> tuple[Ring, Claim]:
        name = self.shard(network, wait).name
        try:
            state = impatient(self._hasty[network], wait).ask(self.path)
        except quipu.Refused as refused:
            if refused.code != "not_sharded":
                raise
            self._claims.pop(network, None)
            raise quipu.Refused(409, {"code": "wrong_shard", "detail": f"{name} is not a shard yet"}) from refused
        ring, frozen = self._learn(state), state["outgoing"]["buckets"] if state["outgoing"] else ()
        # Older nodes do not report these numbers.
        sent, received = state.get("sent", 2**64), {source: int(n) for source, n in state.get("received", {}).items()}
        claim = Claim(ring.epoch, decode_buckets(state["serving"]), set(map(int, frozen)), int(sent), received)
        self._claims[network] = claim
        return ring, claim

    def _learn(self, state: Any) -> Ring:
        """Keeps the links in a ledger's description of its shard, and returns its ring."""
        ring = Ring(int(state["ring"]["epoch"]), tuple(state["ring"]["ledgers"]), tuple(state["ring"]["former"]))
        are_ids = all(re.fullmatch("[0-9a-f]{64}", network) for network in ring.ledgers + ring.former)
        if not (are_ids and 1 <= len(ring.ledgers) <= _MOST_SHARDS and len(ring.former) <= _MOST_SHARDS):
            raise quipu.BadResponse("the ring is malformed; check that the URL is that of a node")
        for shard in state["shards"]:
            if shard["name"] is not None and (shard["urls"] or shard["network"] not in self._links):
                self._links[shard["network"]] = Link(shard["network"], shard["name"], shard["urls"])
        return ring

    def _default_client(self, link: Link) -> quipu.Client:
        if not link.urls:
            raise NoRoute(f"the link to shard {link.name!r} has no URL; pass one as urls={{{link.name!r}: URL}}")
        # Without the token, which was issued for the first ledger's nodes.
        client = quipu.Client(*link.urls, key=self._client.key, network=link.network, timeout=self._client.timeout)
        client.tls, client._connection_pool = self._client.tls, self._client._connection_pool
        client._is_local = self._client._is_local
        return client

    def _add(
        self, network: str, name: str | None, client: quipu.Client, needs_genesis: bool, wait: float | None
    ) -> None:
        # Another ledger would report the shard's keys as absent.
        hasty = client if name is None else impatient(client, wait)
        try:
            found = hasty._network_summary()
        except quipu.BadResponse:
            # From a node of another network, the client takes only the status.
            found = hasty.ask("/v1/status")
            if found.get("network", network) == network:
                raise
        if found["network"] != network:
            raise NoRoute(f"{client.nodes[0]} is a node of network {found['network']}, not {network}; correct its URL")
        client.id = client.id or network
        client._note_rules(found)
        if needs_genesis:
            client._zero = _fetch_block_zero(hasty, network, found["name"])
        self._hasty[network] = impatient(client)
        self._shards[network] = Shard(network, name or found["name"], client)
