"""Owners and accounts, and their text form: `NAME`, `member:NAME` or `organisation:NAME`, then `/LABEL`."""

import hashlib
import itertools
import json
import time
from contextlib import suppress
from typing import TypeAlias

from quipu import Client, InvalidType, InvalidValue, as_bytes, in_url, public_key
from quipu.responses import Member, Network

Owner: TypeAlias = tuple[str, str]  # "member" or "organisation", and a name
Account: TypeAlias = tuple[Owner, str | None]  # with its label
_Digests: TypeAlias = tuple[str, str | None]  # of the members in force, and of the revoked ones if there are any
_Cached: TypeAlias = tuple[float, Network, _Digests]  # with the monotonic time of the read

_MEMBERSHIP_MAX_AGE = 5  # seconds


def checked_name(name: str, what: str) -> str:
    """Checks the name of an owner or an asset, a label or an id."""
    if not isinstance(name, str):
        raise InvalidType(f"{what} must be str, not {type(name).__name__}")
    if not 1 <= (length := len(as_bytes(name, what))) <= 64:
        raise InvalidValue(f"{what} must have 1 to 64 bytes, not {length}")
    return name


def segment(name: str | bytes) -> str:
    """A segment of a URL's path. Proxies remove `.` and `..`, so the API takes them with a leading `=`."""
    encoded = in_url(name)
    return f"={encoded}" if encoded in (".", "..") else encoded


def owner_text(owner: Owner) -> str:
    """Writes an owner without the membership: a member as `NAME`, and an organisation with its prefix."""
    kind, name = owner
    return name if kind == "member" and ":" not in name else f"{kind}:{name}"


def account_text(account: Account) -> str:
    owner, label = account
    return owner_text(owner) if label is None else f"{owner_text(owner)}/{label}"


def explicit_text(account: Account) -> str:
    """Writes an account with its prefix, which every membership reads in the same way."""
    (kind, name), label = account
    return f"{kind}:{name}" if label is None else f"{kind}:{name}/{label}"


class Directory:
    """Resolves names by the network's membership, which it caches, and revalidates after a few seconds."""

    def __init__(self, client: Client, cached: _Cached | None = None) -> None:
        """Pass `client._membership` as `cached` to continue from the last read of another directory."""
        self._client = client
        self._cached = cached

    def signer(self) -> tuple[Owner, Owner]:
        """The member whose key the client signs with, and its organisation."""
        if self._client.key is None:
            raise InvalidValue("to sign, a client needs a key: Client(..., key=quipu.read_key(FILE))")
        key = public_key(self._client.key)
        for is_fresh in (False, True):
            for member in self._network(is_fresh)["members"]:
                if member["key"] == key:
                    return ("member", member["name"]), ("organisation", member["organisation"])
        network = self._network(False)
        ended = [member for member in network["members"] if member.get("listed_key") == key]
        ended += [member for member in network.get("revoked_members", []) if member["key"] == key]
        if ended:
            whose = f"{ended[0]['name']!r} of {ended[0]['organisation']!r}"
            raise InvalidValue(f"the client's key {key} was revoked or replaced; use the current key of {whose}")
        raise InvalidValue(f"the client's key {key} is not a member's; add it with: quipu member add")

    def owner(self, text: str) -> Owner:
        """A bare name is an organisation if there is such an organisation and no such member. Otherwise it is a member,
        who may have been revoked."""
        if not isinstance(text, str):
            raise InvalidType(f"an owner must be str, not {type(text).__name__}")
        kind, colon, name = text.partition(":")
        if colon:
            if kind not in ("member", "organisation"):
                raise InvalidValue(f"{text[:80]!r} is not an owner; write NAME, member:NAME or organisation:NAME")
            return kind, checked_name(name, "an owner's name")
        checked_name(text, "an owner's name")
        return _resolve(text, self._network(False)) or _resolve(text, self._network(True)) or ("member", text)

    def listed_owner(self, text: str) -> Owner:
        """Like `owner`, but it must be an organisation or a member in force now."""
        (kind, name), network = self.owner(text), self._network(True)
        if all(one["name"] != name for one in (network["members"] if kind == "member" else network["organisations"])):
            if kind == "member" and any(one["name"] == name for one in network.get("revoked_members", [])):
                raise InvalidValue(f"the member {name!r} is revoked; see `quipu member list`")
            raise InvalidValue(f"the membership has no {kind} {name!r}; see `quipu member list`")
        return kind, name

    def account(self, text: str) -> Account:
        if not isinstance(text, str):
            raise InvalidType(f"an account must be str, not {type(text).__name__}")
        owner, slash, label = text.partition("/")
        return self.owner(owner), checked_name(label, "an account's label") if slash else None

    def includes(self, owner: Owner) -> bool:
        """Whether `owner` is an organisation or a member in force. Only a yes may be a few seconds old."""
        kind, name = owner
        networks = map(self._network, (False, True))
        listings = (network["members"] if kind == "member" else network["organisations"] for network in networks)
        return any(one["name"] == name for listing in listings for one in listing)

    def are_related(self, one: Owner, other: Owner) -> bool:
        """Whether they are a member and its organisation. A revoked member counts, because a new key brings it back."""
        network = self._network(False)
        listed = itertools.chain(network["members"], network.get("revoked_members", []))
        return any({one, other} == {("member", it["name"]), ("organisation", it["organisation"])} for it in listed)

    def shown(self, owner: Owner) -> str:
        """Writes an owner as a node does: without its prefix, unless the bare name would mean another."""
        kind, name = owner
        with suppress(InvalidValue):
            if ":" not in name and (_resolve(name, self._network(False)) or ("member", name)) == owner:
                return name
        return f"{kind}:{name}"

    def _network(self, is_fresh: bool) -> Network:
        if is_fresh or self._cached is None or time.monotonic() - self._cached[0] > _MEMBERSHIP_MAX_AGE:
            self._cached = time.monotonic(), *self._read_network()
            self._client._membership = self._cached
        return self._cached[1]

    def _read_network(self) -> tuple[Network, _Digests]:
        """The current membership and the digests of its members, which are downloaded only if they have changed."""
        if self._cached is None:
            network = self._client.network()
        else:
            _, cached, digests = self._cached
            summary = self._client._network_summary()
            if (summary.get("members_digest"), summary.get("revoked_digest")) == digests:
                summary["members"] = cached["members"]
                summary["revoked_members"] = cached.get("revoked_members", [])
                return summary, digests
            # An older node sends the members instead of their digest.
            network = summary if summary.get("members_digest") is None else self._client.network()
        revoked = network.get("revoked_members")
        return network, (_digest(network["members"]), _digest(revoked) if revoked else None)


def _digest(members: list[Member]) -> str:
    """The digest of a list of members. The client computes it, so that an honest node never confirms a list that a
    dishonest one has sent."""
    rows = [[member.get("name"), member.get("organisation"), member.get("key")] for member in members]
    text = json.dumps(rows, ensure_ascii=False, separators=(",", ":"), default=repr)
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()


def _resolve(name: str, network: Network) -> Owner | None:
    # Revoked members count, or a revocation would redirect payments to the organisation of the same name.
    listed = itertools.chain(network["members"], network.get("revoked_members", []))
    member = next((member for member in listed if member["name"] == name), None)
    is_organisation = any(organisation["name"] == name for organisation in network["organisations"])
    if member is None:
        return ("organisation", name) if is_organisation else None
    if is_organisation and member["organisation"] != name:
        forms = f"member:{name} or organisation:{name}"
        raise InvalidValue(f"{name!r} is both a member and another organisation; write {forms}")
    return "member", name
