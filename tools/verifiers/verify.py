#!/usr/bin/env python3
"""Checks what a Quipu network hands out, without any of its code: the export of a chain, a receipt, a state proof, or
evidence.

    verify.py export   FILE --genesis genesis.toml [--expect HEIGHT:HASH] [--witnesses FILE --cosignatures FILE]
    verify.py receipt  FILE --genesis genesis.toml [--trust HEIGHT:HASH] [--max-age 1h]
                            [--file DOCUMENT] [--sender-proof FILE] [--witnesses FILE [--cosignatures FILE]]
    verify.py proof    FILE --genesis genesis.toml [--trust HEIGHT:HASH] [--max-age 1h]
    verify.py evidence FILE --genesis genesis.toml

It was written from `ledger/FORMAT.md` alone. "Section" and "rule" mean those of that text, and structures and fields
have the names that they have there. It trusts the genesis file that you give it and nothing else, stops at the first
thing that is wrong, and says what it is.

This is one file, to be copied anywhere. It needs Python 3.11 and `pip install blake3 cryptography`.

Exit codes: 0 all is true; 1 something cannot be read; 2 wrong usage; 3 something is false, or less than was demanded;
7 upgrade needed: the chain moves to a protocol level that this file does not implement.
"""

import argparse
import base64
import bisect
import contextlib
import functools
import hashlib
import ipaddress
import itertools
import json
import operator
import os
import re
import sys
import time
import tomllib
from collections import ChainMap, namedtuple
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from datetime import datetime, timezone
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

from blake3 import blake3
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey


class Error(Exception):
    """The base class of `Wrong`, and of every exception of the Python client, which is built on this file."""

    def __reduce__(self):
        # The default passes `args` to the constructor, but subclasses have other parameters.
        return _blank_error, (type(self),), vars(self) | {"args": self.args}


def _blank_error(kind):
    return (OSError if issubclass(kind, OSError) else Exception).__new__(kind)


class Wrong(Error):
    """What is checked is not what it claims to be; the text says why."""


class UpgradeNeeded(Error):
    """The chain has a valid upgrade to a protocol level that this file does not implement. It is not invalid."""


def expect(holds, what):
    """Ends the check unless `holds`; `what` is the sentence that says what is wrong then."""
    if not holds:
        raise Wrong(what)


@contextlib.contextmanager
def about(part):
    """Adds to such a sentence which part it is about."""
    try:
        yield
    except Wrong as fault:
        raise Wrong(f"{part}: {fault}") from None


# --- Section 1: encoding --------------------------------------------------------------------------------------------

# How values of one kind are read from a `Source`, and how they are written: hashes are over encodings.
Kind = namedtuple("Kind", "read write")


class Source:
    """Bytes that are read from the front."""

    def __init__(self, data):
        self.data, self.at = data, 0

    def take(self, count):
        start, self.at = self.at, self.at + count
        expect(self.at <= len(self.data), "it ends too early")
        return self.data[start : self.at]

    def varint(self, bits):
        value = shift = 0
        while True:
            byte = self.take(1)[0]
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                break
            shift += 7
            expect(shift < bits, "a number in it does not end")
        expect(value >> bits == 0, "a number in it is too great")
        expect(byte > 0 or shift == 0, "a number in it is longer than it needs to be")
        return value


def varint(number):
    data = bytearray()
    while number > 0x7F:
        data.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes(data + bytes([number]))


def encode(kind, value):
    return kind.write(value)


def decode(kind, data, most=2**20):
    """Strict: every value has one encoding, and nothing may be left over."""
    expect(len(data) <= most, f"it has more than {most} bytes")
    source = Source(data)
    value = kind.read(source)
    expect(source.at == len(data), "bytes are left over in it")
    return value


def only(kind, holds, what):
    """Those values of `kind` for which `holds` is true."""

    def read(source):
        value = kind.read(source)
        expect(holds(value), f"{what} in it is not within the limits")
        return value

    return Kind(read, kind.write)


def fixed(length):
    return Kind(lambda source: source.take(length), bytes)


def listing(kind):
    return Kind(
        lambda source: [kind.read(source) for _ in range(source.varint(64))],
        lambda values: varint(len(values)) + b"".join(map(kind.write, values)),
    )


def option(kind):
    return Kind(
        lambda source: kind.read(source) if boolean.read(source) else None,
        lambda value: b"\0" if value is None else b"\1" + kind.write(value),
    )


@functools.cache
def _structure_class(names):
    kind = namedtuple("Structure", names)
    kind.__reduce__ = lambda self: (_restore_structure, (names, tuple(self)))  # pickle cannot find the class by name
    return kind


def _restore_structure(names, values):
    return _structure_class(names)._make(values)


def structure(**fields):
    """A named tuple with these fields. Any tuple in the same order is written as one."""
    kinds, make = tuple(fields.values()), _structure_class(tuple(fields))._make
    return Kind(
        lambda source: make([kind.read(source) for kind in kinds]),
        lambda value: b"".join([kind.write(part) for kind, part in zip(kinds, value, strict=True)]),
    )


def enum(**variants):
    """A pair: the name of the variant, and its content, which is None where it has no fields."""
    names, kinds = tuple(variants), tuple(variants.values())

    def read(source):
        number = source.varint(32)
        expect(number < len(names), "it has an unknown variant")
        return names[number], kinds[number].read(source)

    def write(value):
        number = names.index(value[0])
        return varint(number) + kinds[number].write(value[1])

    return Kind(read, write)


def choice(*names):
    """An enum in which no variant has fields: the name alone."""
    pair = enum(**dict.fromkeys(names, nothing))
    return Kind(lambda source: pair.read(source)[0], lambda name: pair.write((name, None)))


def read_text(source):
    try:
        return blob.read(source).decode()
    except UnicodeDecodeError:
        raise Wrong("a text in it is not UTF-8") from None


nothing = Kind(lambda source: None, lambda _: b"")
u8 = Kind(lambda source: source.take(1)[0], lambda number: bytes([number]))
u32 = Kind(lambda source: source.varint(32), varint)
u64 = Kind(lambda source: source.varint(64), varint)
boolean = only(u8, lambda byte: byte <= 1, "a bool")
version1 = only(u8, lambda version: version == 1, "a version")
version2 = only(u8, lambda version: version == 2, "a version")
BFT_FORMAT = 3  # section 31
chain_format = only(u8, lambda version: version in (1, 2, BFT_FORMAT), "a version")
blob = Kind(lambda source: source.take(source.varint(64)), lambda data: varint(len(data)) + data)
text = Kind(read_text, lambda string: blob.write(string.encode()))
nonce16, hash32, key32, signature64 = fixed(16), fixed(32), fixed(32), fixed(64)


# --- Section 2: hashes ----------------------------------------------------------------------------------------------

ZERO = bytes(32)


def H(context, *parts):
    return blake3(b"".join(parts), derive_key_context="quipu v1 " + context).digest()


def le64(number):
    return number.to_bytes(8, "little")


def merkle_node(left, right):
    return H("merkle node", left, right)


def split(count):
    """How many of several leaves stand on the left: the greatest power of two below their number."""
    return 1 << ((count - 1).bit_length() - 1)


def merkle_root(leaves):
    if len(leaves) < 2:
        return leaves[0] if leaves else H("merkle empty")
    left = split(len(leaves))
    return merkle_node(merkle_root(leaves[:left]), merkle_root(leaves[left:]))


def bind(context, count, root):
    return H(context, le64(count), root)


Frontier = structure(count=u64, peaks=listing(hash32))
NO_BLOCKS = decode(Frontier, b"\0\0")


def grown(frontier, leaf):
    """The frontier with one more leaf: two complete subtrees of one size become one."""
    count, peaks = frontier.count, [*frontier.peaks, leaf]
    while count & 1:
        right = peaks.pop()
        peaks.append(merkle_node(peaks.pop(), right))
        count >>= 1
    return frontier._replace(count=frontier.count + 1, peaks=peaks)


def frontier_root(frontier):
    expect(len(frontier.peaks) == frontier.count.bit_count(), "a frontier in it has not one peak for each bit")
    if not frontier.peaks:
        return merkle_root([])
    return functools.reduce(lambda right, left: merkle_node(left, right), reversed(frontier.peaks))


def chain_root(frontier):
    """The `chain_root` of the block that follows on those in the frontier."""
    return bind("chain root", frontier.count, frontier_root(frontier))


# --- Section 3: signatures ------------------------------------------------------------------------------------------

# Ed25519 (RFC 8032): the field, the order of the base point, the constant of the curve. Points are (x, y, z, t).
P = 2**255 - 19
ORDER = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P) % P
NEUTRAL = (0, 1, 1, 0)


def add(p, q):
    a, b = (p[1] - p[0]) * (q[1] - q[0]), (p[1] + p[0]) * (q[1] + q[0])
    c, d = 2 * D * p[3] * q[3], 2 * p[2] * q[2]
    e, f, g, h = b - a, d - c, d + c, b + a
    return e * f % P, g * h % P, f * g % P, e * h % P


def multiply(scalar, point):
    result = NEUTRAL
    for bit in f"{scalar:b}":
        result = add(result, result)
        if bit == "1":
            result = add(result, point)
    return result


def is_neutral(point):
    return point[0] == 0 and point[1] == point[2]


def read_point(data):
    """The point that 32 bytes stand for, None if there is none. By ZIP-215, y is taken modulo P."""
    number = int.from_bytes(data, "little")
    sign, y = number >> 255, number % 2**255 % P
    square = (y * y - 1) * pow(D * y * y + 1, -1, P) % P
    x = pow(square, (P + 3) // 8, P)
    if x * x % P != square:
        x = x * pow(2, (P - 1) // 4, P) % P
    if x * x % P != square:
        return None
    x = x if x & 1 == sign else -x % P
    return x, y, 1, x * y % P


BASE = read_point((4 * pow(5, -1, P) % P).to_bytes(32, "little"))


def verify_slowly(key, message, signature):
    """ZIP-215: whether 8 (s B - R - k A) is the neutral point, and s below the order."""
    public, commitment = read_point(key), read_point(signature[:32])
    s = int.from_bytes(signature[32:], "little")
    if public is None or commitment is None or s >= ORDER:
        return False
    k = int.from_bytes(hashlib.sha512(signature[:32] + key + message).digest(), "little") % ORDER
    return is_neutral(multiply(8, add(multiply(ORDER - s, BASE), add(commitment, multiply(k, public)))))


@functools.lru_cache(maxsize=10_000)
def public_key(key):
    return Ed25519PublicKey.from_public_bytes(key)


def verify(key, message, signature):
    """What the library accepts, ZIP-215 accepts too; it takes a few more, so what is refused is looked at again."""
    try:
        public_key(key).verify(signature, message)
        return True
    except InvalidSignature:
        return verify_slowly(key, message, signature)


@functools.lru_cache(maxsize=10_000)
def is_sound_key(key):
    """Section 7: a canonical point of the prime-order group other than the neutral one."""
    point = read_point(key)
    if point is None or is_neutral(point) or not is_neutral(multiply(ORDER, point)):
        return False
    return key == (point[1] | (point[0] & 1) << 255).to_bytes(32, "little")


SignatureEntry = structure(slot=u32, outgoing=boolean, signature=signature64)


def check_majority(electorate, entries, statement, is_bft: bool = False):
    """More than half of the voters have signed, of both sets while a change is under way. What the one in a slot has
    signed is `statement(slot)`. A BFT chain needs two thirds of each set."""
    places = [(entry.slot, entry.outgoing) for entry in entries]
    expect(len(places) <= 128 and is_sorted(places), "its signatures are not sorted, each once")
    incoming, outgoing = ({voter.slot: voter.key for voter in voters} for voters in electorate)
    made = set()
    for slot, leaves, signature in entries:
        key = (outgoing if leaves else incoming).get(slot)
        expect(key is not None, f"slot {slot} has signed without a vote")
        expect(not leaves or incoming.get(slot) != key, f"slot {slot} has signed as one that leaves, but stays")
        expect(verify(key, statement(slot), signature), f"the signature of slot {slot} does not verify")
        made.add((slot, key))
    for voters in [incoming, outgoing] if outgoing else [incoming]:
        expect(2 * len(voters.items() & made) > len(voters), "its signatures are no majority")
        if is_bft:
            expect(3 * len(voters.items() & made) >= 2 * len(voters), "fewer than two thirds of the voters have signed")


def is_sorted(values):
    """Sorted, and none twice."""
    return all(earlier < later for earlier, later in zip(values, values[1:]))


# --- Section 4: transactions ----------------------------------------------------------------------------------------

namespace = only(text, re.compile("[a-z0-9_.-]{1,64}").fullmatch, "a namespace")
state_key = only(blob, lambda key: 1 <= len(key) <= 1024, "a key")
Version = structure(height=u64, position=u32)
Operation = enum(
    put=structure(namespace=namespace, key=state_key, value=blob),
    delete=structure(namespace=namespace, key=state_key),
    require=structure(
        namespace=namespace, key=state_key, condition=enum(absent=nothing, present=nothing, version=Version, value=blob)
    ),
)
TransactionBody = structure(
    version=version1, network=hash32, sender=key32, nonce=nonce16, expires_at=u64,
    operations=only(listing(Operation), lambda operations: 1 <= len(operations) <= 1024, "the number of operations"),
    memo=only(blob, lambda memo: len(memo) <= 1024, "a memo"),
)
Transaction = namedtuple("Transaction", "id body")


def read_transaction(data, network):
    """A transaction of this network, signed by its sender."""
    expect(len(data) <= 262_144, "it is too long")
    body, signature = data[:-64], data[-64:]
    transaction = Transaction(H("transaction", body), decode(TransactionBody, body))
    expect(transaction.body.network == network, "it is of another network")
    expect(verify(transaction.body.sender, transaction.id, signature), "it is not signed by its sender")
    return transaction


# --- Sections 6 and 7: votes, certificates, membership --------------------------------------------------------------

Engine = choice("raft")
BlockId = structure(height=u64, term=u64, hash=hash32)
VoteStatement = structure(network=hash32, engine=Engine, term=u64, candidate=u32, voter=u32, last=BlockId)
CommitStatement = structure(network=hash32, engine=Engine, view=u64, height=u64, hash=hash32, membership=u64)
Certificate = structure(
    engine=Engine, view=u64, height=u64, hash=hash32, membership=u64, signatures=listing(SignatureEntry)
)

GRANTS = {"everyone": nothing, "role": text, "organisation": text, "member": text}
Role = choice("voter", "learner")
Node = structure(slot=u32, name=text, organisation=text, key=key32, incarnation=nonce16, address=text, role=Role)
Membership = structure(
    nodes=listing(Node),
    outgoing=listing(Node),
    next_slot=u32,
    organisations=listing(structure(name=text, key=key32)),
    members=listing(structure(key=key32, name=text, organisation=text, roles=listing(text))),
    namespaces=listing(structure(name=namespace, writers=listing(enum(**GRANTS)))),
    parameters=structure(max_lifetime_ms=u64, certificates=boolean, approvals=u32, state_proofs=boolean),
)

Voter = structure(slot=u32, name=text, organisation=text, key=key32)
Voters64 = only(listing(Voter), lambda voters: len(voters) <= 64, "the number of voters")
Electorate = structure(voters=Voters64, outgoing=Voters64)

ChangeRequest = structure(
    network=hash32, nonce=nonce16, expires_at=u64, expected_height=u64, expected_hash=hash32, membership=Membership
)
RecoveryRequest = structure(
    network=hash32, expires_at=u64, tip=BlockId, certified=u64, expected_height=u64, expected_hash=hash32,
    survivor=u32, learners=listing(u32),
)
approvals = listing(structure(organisation=text, signature=signature64))
MembershipRecord = enum(
    genesis=structure(membership=Membership),
    joint=structure(membership=Membership, request=structure(request=ChangeRequest, approvals=approvals)),
    final=structure(membership=Membership, joint=u64, request=hash32, certificate=Certificate),
    recovery=structure(membership=Membership, request=structure(request=RecoveryRequest, approvals=approvals)),
)


def electorate_of(membership):
    """Who votes by a membership."""
    voters = [node for node in membership.nodes if node.role == "voter"]
    seats = lambda nodes: [(node.slot, node.name, node.organisation, node.key) for node in nodes]
    return decode(Electorate, encode(Electorate, (seats(voters), seats(membership.outgoing))))


def check_certificate(certificate, named, electorate):
    """A majority of `electorate` has signed that it stored the block of `named`, a header with its hash."""
    header = named.header
    expect(len(encode(Certificate, certificate)) <= 9344, "the certificate is too long")
    expect((certificate.height, certificate.hash) == (header.height, named.hash), "the certificate is of another block")
    expect(certificate.membership == header.membership, "the certificate is not by the membership in force")
    expect(certificate.view == header.term, "the certificate is not of the term of its block")
    is_bft = header.version == BFT_FORMAT
    statement = H("bft commit" if is_bft else "commit", encode(CommitStatement, (header.network, *certificate[:-1])))
    check_majority(electorate, certificate.signatures, lambda _: statement, is_bft)


def signers(certificate, electorate):
    """The voters who have made its signatures, as far as there are such."""
    seats = {(voter.slot, leaves): voter for leaves, of in enumerate(electorate) for voter in of}
    places = [(entry.slot, entry.outgoing) for entry in certificate.signatures]
    return [seats[place] for place in places if place in seats]


def full_name(node):
    """Administrators may have agreed on any names, also on such as would look like lines of this program."""
    return f"{shown(node.name.encode())} of {shown(node.organisation.encode())}"


def names(voters):
    return ", ".join(map(full_name, voters))


def grant_order(grant):
    return list(GRANTS).index(grant[0]), grant[1] or ""


def check_form(membership, check_member_keys=True):
    """What section 7 demands of a membership by itself. Checking a key takes milliseconds."""
    nodes, outgoing, next_slot, organisations, members, namespaces, parameters = membership
    for name, entries, most in (
        ("nodes", nodes, 64),
        ("outgoing nodes", outgoing, 64),
        ("organisations", organisations, 4096),
        ("members", members, 4096),
        ("namespaces", namespaces, 4096),
    ):
        expect(len(entries) <= most, f"it has too many {name}")
        expect(is_sorted([entry[0] for entry in entries]), f"its {name} are not sorted, each once")
        expect(len({entry.name for entry in entries}) == len(entries), f"two of its {name} have one name")
        if entries is not namespaces:
            expect(len({entry.key for entry in entries}) == len(entries), f"two of its {name} have one key")
            if check_member_keys or name != "members":
                expect(all(is_sound_key(entry.key) for entry in entries), f"a key of its {name} is not sound")
    known = {organisation.name for organisation in organisations}
    expect(all(entry.organisation in known for entry in [*nodes, *members]), "it does not list an organisation")
    expect(all(is_sorted(member.roles) for member in members), "roles of a member are unsorted")
    expect(all(is_sorted([*map(grant_order, entry.writers)]) for entry in namespaces), "writers are unsorted")
    expect(any(node.role == "voter" for node in nodes), "it has no voter")
    expect(all(node.slot < next_slot for node in [*nodes, *outgoing]), "one of its slots is still to be given")
    expect(10_000 <= parameters.max_lifetime_ms <= 86_400_000, "its longest lifetime is out of range")
    expect(1 <= parameters.approvals <= len(organisations), "its number of approvals is out of range")


def check_fits_format(membership: Any, version: int) -> None:
    """What section 31 requires of a membership in a chain of this format."""
    expect(version != BFT_FORMAT or membership.parameters.certificates, "certificates must stay on in a BFT chain")


# --- Section 5: blocks ----------------------------------------------------------------------------------------------

Executed = structure(height=u64, state_digest=hash32, results_chain=hash32, state_root=hash32)
Header = structure(
    version=chain_format,
    network=hash32,
    height=u64,
    term=u64,
    previous=hash32,
    kind=choice("opening", "transactions", "membership"),
    body_root=hash32,
    item_count=u32,
    membership=u64,
    time=u64,
    proposer=u32,
    executed=Executed,
    certificate=hash32,
    chain_root=hash32,
)
Items = enum(opening=listing(SignatureEntry), transactions=listing(blob), membership=MembershipRecord)
Body = structure(items=Items, certificate=option(Certificate))
TravellingBlock = structure(header=blob, signature=option(signature64), body=blob)

Named = namedtuple("Named", "header hash")


class Block(namedtuple("Block", "header hash signature items certificate")):
    """A block whose body is the one that its header names."""

    @property
    def change(self):
        """The variant of a membership record; None for other blocks."""
        return self.items[0] if self.header.kind == "membership" else None

    @property
    def record(self):
        return self.items[1]

    @property
    def membership(self):
        return self.record.membership

    @functools.cached_property
    def members(self):
        return {member.key: member for member in self.membership.members}

    @functools.cached_property
    def writers(self):
        return {namespace.name: namespace.writers for namespace in self.membership.namespaces}


def read_header(data):
    return Named(decode(Header, data, 512), H("header", data))


def block_id(named):
    return named.header.height, named.header.term, named.hash


def item_leaves(kind, items):
    if kind == "opening":
        return [H("vote leaf", encode(SignatureEntry, entry)) for entry in items]
    if kind == "transactions":
        return [H("transaction leaf", signed) for signed in items]
    _, (membership, *_) = items
    return [record_root(electorate_of(membership), H("membership leaf", encode(MembershipRecord, items)))]


def record_root(electorate, leaf):
    """What stands for a membership record: its voters can be shown without the rest of it."""
    return merkle_node(H("voters leaf", encode(Electorate, electorate)), leaf)


def read_block(data):
    """Rule 1, and the limits of section 11."""
    travelling = decode(TravellingBlock, data)
    header, block_hash = read_header(travelling.header)
    (kind, items), certificate = decode(Body, travelling.body)
    expect(len(travelling.header) + len(travelling.body) + 80 <= 2**20, "it is too long")
    leaves = item_leaves(kind, items)
    expect((kind, len(leaves)) == (header.kind, header.item_count), "its header names another kind or number of items")
    expect(bind("body root", len(leaves), merkle_root(leaves)) == header.body_root, "its header names another body")
    digest = ZERO if certificate is None else H("certificate", encode(Certificate, certificate))
    expect(digest == header.certificate, "its header names another certificate")
    return Block(header, block_hash, travelling.signature, items, certificate)


# --- Section 8: genesis ---------------------------------------------------------------------------------------------

Genesis = structure(version=chain_format, name=text, time=u64, membership=Membership)
UNITS = {"ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}


def fields(table, *names):
    """The values of a table that has these fields and no others."""
    expect(table.keys() == set(names), f"a table has the fields {', '.join(table)} instead of {', '.join(names)}")
    hexes = ("key", "incarnation", "signature")
    return [bytes.fromhex(table[name]) if name in hexes else table[name] for name in names]


def read_time(value):
    if isinstance(value, int):
        return value
    moment = datetime.fromisoformat(value) if isinstance(value, str) else value
    expect(moment.tzinfo is not None, "its time does not say how far it is from UTC")
    return round(moment.timestamp() * 1000)


def read_duration(value, unit="ms"):
    """In milliseconds; `unit` is that of a number without one."""
    found = re.fullmatch("([0-9]+) *(ms|s|min|h|d|)", str(value))
    if not found:
        raise ValueError("a length of time is a whole number of ms, s, min, h or d, like 10min")
    return int(found[1]) * UNITS[found[2] or unit]


def read_grant(grant):
    variant, _, name = grant.partition(":")
    return variant, name or None


def read_membership(table):
    """What the tables of a genesis file present."""
    several = lambda name, *of: [fields(entry, *of) for entry in table.get(name, [])]
    nodes = several("node", "slot", "name", "organisation", "key", "incarnation", "address", "role")
    members = several("member", "key", "name", "organisation", "roles")
    namespaces = several("namespace", "name", "writers")
    names = "max_lifetime", "certificates", "approvals", "state_proofs"
    lifetime, certificates, approvals, state_proofs = fields(table["parameters"], *names)
    return (
        sorted(nodes),
        [],
        max(slot for slot, *_ in nodes) + 1,
        sorted(several("organisation", "name", "key")),
        sorted([key, name, organisation, sorted(roles)] for key, name, organisation, roles in members),
        sorted([name, sorted(map(read_grant, writers), key=grant_order)] for name, writers in namespaces),
        (read_duration(lifetime), certificates, approvals, state_proofs),
    )


def read_genesis(data, check_member_keys=True):
    """The name of the network, and block 0 as it travels, by a genesis file that every organisation has signed."""
    table = tomllib.loads(data.decode())
    version = table.pop("format")
    expect(type(version) is int and version in (1, 2, BFT_FORMAT), "its format is unknown")
    engine = "bft" if version == BFT_FORMAT else None
    expect(table.pop("engine", None) == engine, 'it must have engine = "bft" in format 3, and no engine otherwise')
    approvals = [fields(entry, "organisation", "network", "signature") for entry in table.pop("approval", [])]
    unknown = table.keys() - {"name", "time", "parameters", "organisation", "member", "namespace", "node"}
    expect(not unknown, f"it has unknown fields: {', '.join(unknown)}")
    canonical = encode(Genesis, (version, table["name"], read_time(table["time"]), read_membership(table)))
    genesis, network = decode(Genesis, canonical), H("network", canonical)
    check_form(genesis.membership, check_member_keys)
    check_fits_format(genesis.membership, version)
    for name, key in genesis.membership.organisations:
        signatures = [signature for by, signed, signature in approvals if (by, signed) == (name, network.hex())]
        expect(signatures, f"{name} has not signed it, or has signed another text of it")
        expect(verify(key, H("genesis approval", network), signatures[0]), f"the signature of {name} does not verify")
    return genesis.name, block_zero(network, genesis)


def block_zero(network, genesis):
    record = "genesis", (genesis.membership,)
    body_root = bind("body root", 1, merkle_root(item_leaves("membership", record)))
    executed, root = State(genesis.version).quadruple(0), chain_root(NO_BLOCKS)
    place = genesis.version, network, 0, 0, ZERO
    header = *place, "membership", body_root, 1, 0, genesis.time, 0, executed, ZERO, root
    return encode(TravellingBlock, (encode(Header, header), None, encode(Body, (("membership", record), None))))


# --- Section 9: execution -------------------------------------------------------------------------------------------

Reason = enum(
    expired=nothing,
    duplicate=nothing,
    expiry_too_far=nothing,
    unknown_member=nothing,
    not_permitted=u32,
    requirement_failed=u32,
)
Outcome = enum(applied=nothing, failed=Reason)
TransactionResult = structure(id=hash32, outcome=Outcome)
Element = structure(namespace=text, key=blob, stand_in=blob, version=Version)

# An accumulator is 1024 numbers of 16 bits. Python adds them all at once if there is room for carries between them. So
# those at even places are kept in one great number, those at odd ones in another, and each has 32 bits there.
LOWER_HALVES = int.from_bytes(b"\xff\xff\0\0" * 512, "little")
CARRIES = int.from_bytes(b"\0\0\1\0" * 512, "little")


def failed(reason, operation=None):
    return "failed", (reason, operation)


class State:
    """What follows from the blocks so far: values with their versions, the replay memory, the results chain, the state
    journal."""

    def __init__(self, version):
        """After block 0 of a chain of that format."""
        self.version = version
        self.journal, self.state_root = Journal(), ZERO
        self.written = {}  # by the block that is executed
        self.entries = {}
        self.even = self.odd = 0
        self.recent, self.cleared = {}, 0
        self.results_chain = H("results chain", ZERO, le64(0), merkle_root([]))

    def execute(self, header, transactions, in_force):
        """Executes the next block; answers the outcomes."""
        self.written = {}
        boundary = header.time // 10_000 * 10_000
        if boundary > self.cleared:
            self.recent = {id: expires_at for id, expires_at in self.recent.items() if expires_at > boundary}
            self.cleared = boundary
        outcomes = []
        for position, transaction in enumerate(transactions):
            outcome = self.run(transaction, header.time, (header.height, position), in_force)
            if outcome not in (failed("expired"), failed("duplicate")):
                self.recent[transaction.id] = transaction.body.expires_at
            outcomes.append(outcome)
        results = [(transaction.id, outcome) for transaction, outcome in zip(transactions, outcomes)]
        leaves = [H("result leaf", encode(TransactionResult, result)) for result in results]
        self.results_chain = H("results chain", self.results_chain, le64(len(leaves)), merkle_root(leaves))
        if in_force.membership.parameters.state_proofs:
            self.journal.execute(header.height, self.written)
            self.state_root = self.journal.root()
        return outcomes

    def run(self, transaction, now, version, in_force):
        """The first outcome of the table that applies."""
        body, sender = transaction.body, in_force.members.get(transaction.body.sender)
        if now >= body.expires_at:
            return failed("expired")
        if transaction.id in self.recent:
            return failed("duplicate")
        if body.expires_at > now + in_force.membership.parameters.max_lifetime_ms:
            return failed("expiry_too_far")
        if sender is None:
            return failed("unknown_member")
        for number, (name, operation) in enumerate(body.operations):
            if not is_permitted(sender, name, in_force.writers.get(operation.namespace)):
                return failed("not_permitted", number)
        return self.apply(body.operations, version)

    def apply(self, operations, version):
        """All puts and deletes take effect, or none."""
        changes = {}
        for number, (name, operation) in enumerate(operations):
            place = operation.namespace, operation.key
            if name == "put":
                changes[place] = operation.value, version
            elif name == "delete":
                changes[place] = None
            elif not is_met(operation.condition, changes.get(place, self.entries.get(place))):
                return failed("requirement_failed", number)
        for place, entry in changes.items():
            self.replace(place, entry)
            self.written[state_key_of(*place)] = entry and entry[0], version
        return "applied", None

    def replace(self, place, entry):
        """Puts `entry` in the place of what is there; None for nothing."""
        if place in self.entries:
            even, odd = lanes(self.element(place, self.entries.pop(place)))
            self.even = self.even + CARRIES - even & LOWER_HALVES
            self.odd = self.odd + CARRIES - odd & LOWER_HALVES
        if entry is not None:
            even, odd = lanes(self.element(place, entry))
            self.even = self.even + even & LOWER_HALVES
            self.odd = self.odd + odd & LOWER_HALVES
            self.entries[place] = entry

    def element(self, place, entry):
        value, version = entry
        return encode(Element, (*place, value if self.version == 1 else H("state value", value), version))

    def accumulator(self):
        return (self.even | self.odd << 16).to_bytes(2048, "little")

    def quadruple(self, height):
        """What headers name as `executed`, `height` being that of the last block."""
        return height, H("state digest", self.accumulator()), self.results_chain, self.state_root


def lanes(element):
    """The 1024 numbers of an element: those at even places, and those at odd ones."""
    expanded = blake3(element, derive_key_context="quipu v1 state element").digest(length=2048)
    number = int.from_bytes(expanded, "little")
    return number & LOWER_HALVES, number >> 16 & LOWER_HALVES


def is_permitted(sender, operation, writers):
    """`writers` are the grants of the namespace, None where it is not listed. Everyone may require."""
    if writers is None or operation == "require":
        return writers is not None
    fitting = [("everyone", None), ("organisation", sender.organisation), ("member", sender.name)]
    return any(grant in fitting or (grant[0] == "role" and grant[1] in sender.roles) for grant in writers)


def is_met(condition, entry):
    name, wanted = condition
    if name in ("absent", "present"):
        return (entry is None) == (name == "absent")
    return entry is not None and wanted == entry[1 if name == "version" else 0]


# --- Section 20: the state journal ----------------------------------------------------------------------------------

Link = structure(version=Version, value=option(hash32), next=option(blob), since=u64)
Entry = structure(key=option(blob), link=Link, height=u64, supersedes=option(u64))
BEFORE_ALL = b""  # stands for the key of entry 0, which has none: every state key is greater


def state_key_of(name, key):
    return bytes([len(name)]) + name.encode() + key


def is_state_key(key):
    name = key[1 : 1 + key[0]] if key else b""
    well_named = re.fullmatch(b"[a-z0-9_.-]{1,64}", name) and len(name) == key[0]
    return well_named and 1 <= len(key) - 1 - len(name) <= 1024


class Journal:
    """What each key has held, and which key was the next one, in a list that only grows."""

    def __init__(self):
        """After block 0."""
        self.keys = [BEFORE_ALL]  # those with a value, in order
        self.held = {}  # for each of them, the index and the link of its entry
        self.entries = NO_BLOCKS  # a frontier
        self.pieces = []  # the bits of each 256 entries, as a number
        self.append(BEFORE_ALL, ((0, 0), None, None, 0), 0)

    def execute(self, height, written):
        """`written` has the value and the version of each key that the block wrote; no value where it was deleted."""
        touched = set(written)
        for key, (value, _) in written.items():
            if (value is None) == (key in self.held):  # it comes or goes: so the one before has another next key
                at = bisect.bisect_left(self.keys, key)
                self.keys[at : at + (value is None)] = [] if value is None else [key]
                touched.add(self.keys[at - 1])
        for key in sorted(touched):
            at = bisect.bisect_right(self.keys, key)
            following = self.keys[at] if at < len(self.keys) else None
            self.enter(key, written.get(key), following, height)

    def enter(self, key, write, following, height):
        """Appends an entry if there is something to say of the key."""
        _, (version, value, known, since) = self.held.get(key, (None, (None, None, None, None)))
        if write is None and following == known:
            return
        if write is not None:
            value, version = write
            value = None if value is None else H("state value", value)
        if key != BEFORE_ALL and value is None:
            if key in self.held:
                self.append(key, (version, None, None, height), height)
        else:
            stays = key in self.held and following == known
            self.append(key, (version, value, following, since if stays else height), height)

    def append(self, key, link, height):
        index, (before, _) = self.entries.count, self.held.pop(key, (None, None))
        if index % 256 == 0:
            self.pieces.append(0)
        if before is not None:
            self.pieces[before // 256] ^= 1 << before % 256
        if key == BEFORE_ALL or link[1] is not None:
            self.held[key] = index, link
            self.pieces[-1] |= 1 << index % 256
        self.entries = grown(self.entries, H("journal leaf", encode(Entry, (key or None, link, height, before))))

    def root(self):
        bits = [H("journal bits", piece.to_bytes(32, "little")) for piece in self.pieces]
        return H("state root", le64(self.entries.count), frontier_root(self.entries), merkle_root(bits))


# --- Sections 21, 25 and 30: protocol levels, policies and assets ---------------------------------------------------

HIGHEST_LEVEL = 8
SYSTEM_NAMESPACE = "quipu.system"
MAX_AMOUNT = 10**38 - 1
COMPANION_SUFFIXES = {"owned": ".owner", "assets": ".balance"}
NOT_PERMITTED_DETAILS = {"read_only", "no_owner", "not_owner", "not_approved", "wrong_network", "no_controls"}


def read_i128(source: Source) -> int:
    """Reads a signed number in zigzag encoding."""
    number = source.varint(128)
    return -(number + 1) // 2 if number & 1 else number // 2


u128 = Kind(lambda source: source.varint(128), varint)
i128 = Kind(read_i128, lambda number: varint(2 * number if number >= 0 else -2 * number - 1))

Policy = choice("write-once", "owned", "assets")
Upgrade = structure(network=hash32, level=u32, expires_at=u64)
ApprovedUpgrade = structure(request=Upgrade, approvals=approvals)
GovernanceRequest = structure(
    network=hash32, sequence=u64, expires_at=u64, action=enum(set_policy=structure(namespace=namespace, policy=Policy))
)
ApprovedGovernanceRequest = structure(request=GovernanceRequest, approvals=approvals)

Name = only(text, lambda name: 1 <= len(name.encode()) <= 64, "a name")
Owner = enum(member=Name, organisation=Name)
Amount = only(u128, lambda amount: 1 <= amount <= MAX_AMOUNT, "an amount")
Account = structure(owner=Owner, label=option(Name))
Payment = structure(payer=Account, payee=Account, amount=Amount)
Definition = structure(
    issuer=Account, decimals=only(u8, lambda decimals: decimals <= 18, "the number of decimals"), cap=option(Amount)
)
InstructionId = structure(owner=Owner, id=Name)
LEVEL_1_ACTIONS = {
    "define": Definition,
    "open": Account,
    "transfer": Payment,
    "hold": structure(payment=Payment, deadline=u64),
    "post": structure(hold=Name, payment=Payment),
    "void": structure(hold=Name, payer=Account, payee=Account),
}
FROZEN_STATUSES = "debits_frozen", "frozen"
AccountStatus = choice(*FROZEN_STATUSES, "closed")
# What decodes below level 4, and in a leg at any level.
Level1Instruction = structure(asset=Name, action=enum(**LEVEL_1_ACTIONS))
Instruction = structure(
    asset=Name,
    action=enum(
        **LEVEL_1_ACTIONS,
        freeze=structure(account=Account, status=option(choice(*FROZEN_STATUSES))),
        order=Payment,
        close=Account,
        refund=structure(original=InstructionId, payment=Payment),
        nominate=option(Account),
        take_over=structure(from_=Account, to=Account, issued=option(Amount), limit=Amount),
        allow=structure(account=Account, spender=Owner, grant=option(structure(limit=Amount, deadline=u64))),
        draw=Payment,
    ),
)
LEVEL_6_ACTIONS = "allow", "draw"
AccountKey = structure(account=Account, asset=Name)
RecordKey = enum(
    asset=Name,
    account=AccountKey,
    hold=InstructionId,
    status=AccountKey,
    issuer=Name,
    nominee=Name,
    refunded=InstructionId,
    allowance=structure(account=Account, asset=Name, spender=Owner),
)
Balance = structure(available=i128, held=i128, credit_limit=option(Amount))
OpenHold = structure(asset=Name, payment=Payment, deadline=u64)
Allowance = structure(left=u128, deadline=u64)


class Refusal(Exception):
    """A rule refuses an operation. The argument is the detail. This fails a transaction; the chain remains valid."""


def ensure(condition: object, detail: str) -> None:
    """Refuses the current operation with `detail` unless `condition` holds."""
    if not condition:
        raise Refusal(detail)


def decode_or_refuse(kind: Kind, data: bytes) -> Any:
    """Decodes the key or the value of a put. A sender may put any bytes, so an error only fails its transaction."""
    try:
        return decode(kind, data)
    except Wrong:
        raise Refusal("malformed") from None


def check_authorised(approved: Any, request_hash: bytes, header: Any, membership: Any) -> None:
    """Checks the network, the expiry and the approvals of an upgrade or a governance request."""
    request, signatures = approved
    ensure(request.network == header.network, "wrong_network")
    ensure(header.time < request.expires_at, "request_expired")
    keys = dict(membership.organisations)
    ensure(len(signatures) >= membership.parameters.approvals, "not_approved")
    ensure(is_sorted([name for name, _ in signatures]), "not_approved")
    for name, signature in signatures:
        ensure(name in keys and verify(keys[name], request_hash, signature), "not_approved")


def is_upgrade_attempt(body: Any, header: Any, in_force: Block, level: int = 0) -> bool:
    """Whether a transaction is a single put under the key of an upgrade, with an acceptable sender and expiry."""
    name, operation = body.operations[0]
    return (
        operation.namespace == SYSTEM_NAMESPACE
        and (name, len(body.operations)) == ("put", 1)
        and operation.key.startswith(b"level/")
        and (body.sender in in_force.members or level >= 8)
        and header.time < body.expires_at <= header.time + in_force.membership.parameters.max_lifetime_ms
    )


def request_key(sequence: int) -> bytes:
    """The key of the governance request with this sequence number."""
    return b"request/%020d" % sequence


def acts_for(sender: Any, owner: tuple[str, str]) -> bool:
    """Whether the member `sender` is `owner`, or belongs to it."""
    return owner in (("member", sender.name), ("organisation", sender.organisation))


class PendingWrites:
    """The state as one transaction sees it. Its writes stay in `changes` until the whole transaction has succeeded."""

    def __init__(
        self,
        entries: dict[tuple[str, bytes], Any],
        version: tuple[int, int],
        declaring: Sequence[Any] = (),
        level: int = 0,
    ) -> None:
        self.entries, self.version, self.declaring, self.level = entries, version, declaring, level
        self.changes: dict[tuple[str, bytes], Any] = {}
        # Section 30: the sender's key, the namespace and the name of each rule on the transaction that has run.
        self.finished_rules: set[tuple[bytes, str, str]] = set()
        # The namespace, the key without a bucket and the key of all puts and deletes, sorted at the first `changes`.
        self.sorted_writes: list[tuple[str, bytes, bytes]] = []

    @functools.cached_property
    def declared(self) -> set[tuple[str, bytes]]:
        """Section 26: the namespace and the key of everything that the transaction's rules may read."""
        return {(each.namespace, each.key) for _, each in self.declaring}

    @functools.cached_property
    def budget(self) -> "Budget":
        size = sum(len(each.key) + len(getattr(each, "value", b"")) for _, each in self.declaring)
        return Budget((4000 if self.level >= 6 else 1000) + 4 * size)

    @functools.cached_property
    def instructions(self) -> dict[tuple[str, bytes], list[Any]]:
        """Section 30: the instructions among the declaring operations, by their namespace and their `id`."""
        found: dict[tuple[str, bytes], list[Any]] = {}
        for put in (each for name, each in self.declaring if name == "put"):
            key, instruction = decode_or_none(InstructionId, put.key), decode_or_none(Instruction, put.value)
            if key and instruction:
                found.setdefault((put.namespace, key.id.encode()), []).append(instruction)
        return found

    def entry(self, name: str, key: bytes) -> Any:
        """The value and the version of `key` in the namespace `name`, or None if the key is absent."""
        return self.changes.get((name, key), self.entries.get((name, key)))

    def write(self, name: str, key: bytes, value: bytes | None) -> None:
        """Sets the key's value. None deletes the key."""
        self.changes[name, key] = None if value is None else (value, self.version)


class AssetBooks:
    """The records of one asset in a companion namespace, and the actions on them in a block with the time `now`."""

    def __init__(self, pending: PendingWrites, companion: str, asset: str, now: int) -> None:
        self.pending, self.companion, self.asset, self.now = pending, companion, asset, now
        self.namespace = companion.removesuffix(COMPANION_SUFFIXES["assets"])

    def read(self, key: Any, kind: Kind) -> Any:
        """The decoded record under a record key, or None if it is absent."""
        entry = self.pending.entry(self.companion, encode(RecordKey, key))
        return None if entry is None else decode(kind, entry[0])

    def write(self, key: Any, kind: Kind, record: Any) -> None:
        """Writes a record. None deletes it."""
        self.pending.write(self.companion, encode(RecordKey, key), None if record is None else encode(kind, record))

    def account_key(self, account: Any) -> Any:
        return "account", (account, self.asset)

    def check_accounts(self, payment: Any) -> None:
        ensure(payment.payer != payment.payee, "same_account")
        ensure(self.read(self.account_key(payment.payer), Balance), "unknown_payer")
        ensure(self.read(self.account_key(payment.payee), Balance), "unknown_payee")

    def status(self, account: Any) -> Any:
        """The account's status, or None if it is active. Below level 4, every account is active."""
        return self.read(("status", (account, self.asset)), AccountStatus)

    def issuer(self) -> Any:
        """The current issuer's account."""
        definition = self.read(("asset", self.asset), Definition)
        ensure(definition, "unknown_asset")
        return self.read(("issuer", self.asset), Account) or definition.issuer

    def check_controls(self, owner: Any) -> None:
        """Refuses a freeze or an order unless `owner` is the issuer's and the namespace allows controls."""
        ensure(owner == self.issuer().owner, "not_owner")
        ensure(self.pending.entry(SYSTEM_NAMESPACE, system_key("controls", self.namespace)), "no_controls")

    def check_open(self, account: Any) -> None:
        ensure(self.read(self.account_key(account), Balance), "unknown_account")
        ensure(self.status(account) != "closed", "account_closed")

    def check_may_pay(self, account: Any) -> None:
        status = self.status(account)
        ensure(status is None, "account_closed" if status == "closed" else "account_frozen")

    def check_may_receive(self, account: Any) -> None:
        if self.status(account) != "debits_frozen":
            self.check_may_pay(account)

    def check_statuses(self, payment: Any) -> None:
        self.check_may_pay(payment.payer)
        self.check_may_receive(payment.payee)

    def adjust(self, account: Any, add_available: int, add_held: int) -> None:
        """Adds to the two parts of an existing account's balance."""
        available, held, limit = self.read(self.account_key(account), Balance)
        available, held = available + add_available, held + add_held
        ensure(available >= -(limit or 0), "insufficient_funds" if limit is None else "cap_exceeded")
        ensure(max(available, held) <= MAX_AMOUNT, "overflow")
        self.write(self.account_key(account), Balance, (available, held, limit))

    def pay(self, payment: Any) -> None:
        self.adjust(payment.payer, -payment.amount, 0)
        self.adjust(payment.payee, payment.amount, 0)

    def take_hold(self, name: str, payer: Any, payee: Any) -> tuple[int, int]:
        """Deletes an open hold, and returns its amount and its deadline."""
        key = "hold", (payer.owner, name)
        hold = self.read(key, OpenHold)
        ensure(hold, "unknown_hold")
        ensure((hold.asset, hold.payment.payer, hold.payment.payee) == (self.asset, payer, payee), "hold_mismatch")
        self.write(key, OpenHold, None)
        return hold.payment.amount, hold.deadline

    def apply(self, instruction_id: Any, action: str, content: Any) -> None:
        """Runs the steps of an action. The caller has checked the sender and the id."""
        if action == "define":
            ensure(not self.read(("asset", self.asset), Definition), "asset_exists")
            self.write(("asset", self.asset), Definition, content)
            self.write(self.account_key(content.issuer), Balance, (0, 0, content.cap or MAX_AMOUNT))
        elif action == "open":
            ensure(self.read(("asset", self.asset), Definition), "unknown_asset")
            ensure(not self.read(self.account_key(content), Balance), "account_exists")
            self.write(self.account_key(content), Balance, (0, 0, None))
        elif action == "transfer":
            self.check_accounts(content)
            self.check_statuses(content)
            self.pay(content)
        elif action == "hold":
            payment, deadline = content
            self.check_accounts(payment)
            ensure(self.now < deadline, "deadline_passed")
            self.check_statuses(payment)
            self.adjust(payment.payer, -payment.amount, payment.amount)
            self.write(("hold", instruction_id), OpenHold, (self.asset, payment, deadline))
        elif action == "post":
            payer, payee, amount = content.payment
            reserved, deadline = self.take_hold(content.hold, payer, payee)
            ensure(self.now < deadline, "deadline_passed")
            ensure(amount <= reserved, "exceeds_hold")
            self.check_statuses(content.payment)
            self.adjust(payer, reserved - amount, -reserved)
            self.adjust(payee, amount, 0)
        elif action == "void":
            reserved, deadline = self.take_hold(*content)
            by_issuer = self.status(content.payer) in FROZEN_STATUSES and instruction_id.owner == self.issuer().owner
            ensure(instruction_id.owner == content.payee.owner or self.now >= deadline or by_issuer, "not_owner")
            self.adjust(content.payer, reserved, -reserved)
        elif action == "allow":
            self.allow(*content)
        elif action == "draw":
            self.lower_allowance(content, instruction_id.owner)
            self.apply(instruction_id, "transfer", content)
        else:
            self.apply_level_4(instruction_id, action, content)

    def apply_level_4(self, instruction_id: Any, action: str, content: Any) -> None:
        """Runs the steps of an action of section 25."""
        if action == "freeze":
            self.check_controls(instruction_id.owner)
            self.check_open(content.account)
            self.write(("status", (content.account, self.asset)), AccountStatus, content.status)
        elif action == "order":
            self.check_controls(instruction_id.owner)
            self.check_accounts(content)
            ensure(self.status(content.payer) in FROZEN_STATUSES, "not_frozen")
            self.check_may_receive(content.payee)
            self.pay(content)
        elif action == "close":
            self.check_open(content)
            self.check_may_pay(content)
            ensure(self.read(self.account_key(content), Balance) == (0, 0, None), "account_not_empty")
            self.write(("status", (content, self.asset)), AccountStatus, "closed")
        elif action == "refund":
            self.count_refund(*content)
            self.apply(instruction_id, "transfer", content.payment)
        elif action == "nominate":
            ensure(instruction_id.owner == self.issuer().owner, "not_owner")
            if content:
                self.check_open(content)
                ensure(content != self.issuer(), "same_account")
            self.write(("nominee", self.asset), Account, content)
        else:
            self.take_over(content.from_, content.to, content.issued or 0, content.limit)

    def allow(self, account: Any, spender: Any, grant: Any) -> None:
        """Grants an allowance, or revokes it if `grant` is None."""
        if grant:
            self.check_open(account)
            self.check_may_pay(account)
            ensure(self.now < grant.deadline, "deadline_passed")
        self.write(("allowance", (account, self.asset, spender)), Allowance, grant)

    def lower_allowance(self, payment: Any, spender: Any) -> None:
        key = "allowance", (payment.payer, self.asset, spender)
        allowance = self.read(key, Allowance)
        ensure(allowance, "no_allowance")
        ensure(self.now < allowance.deadline, "deadline_passed")
        ensure(payment.amount <= allowance.left, "exceeds_allowance")
        self.write(key, Allowance, (allowance.left - payment.amount, allowance.deadline))

    def count_refund(self, original: Any, refund: Any) -> None:
        """Checks a refund against the payment with the id `original`, and adds it to what was refunded of that."""
        entry = self.pending.entry(self.namespace, encode(InstructionId, original))
        ensure(entry, "unknown_payment")
        asset, (action, content) = decode(Instruction, entry[0])
        ensure(action in ("transfer", "draw", "post"), "unknown_payment")
        paid = content.payment if action == "post" else content
        ensure((asset, paid.payer, paid.payee) == (self.asset, refund.payee, refund.payer), "refund_mismatch")
        refunded = (self.read(("refunded", original), Amount) or 0) + refund.amount
        ensure(refunded <= paid.amount, "exceeds_payment")
        self.write(("refunded", original), Amount, refunded)

    def take_over(self, old: Any, new: Any, issued: int, limit: int) -> None:
        """Moves the negative balance and the limit from the old issuer's account to the nominee's."""
        ensure(new == self.read(("nominee", self.asset), Account), "not_owner")
        self.check_may_pay(old)
        self.check_may_pay(new)
        ensure(self.read(self.account_key(old), Balance) == (-issued, 0, limit), "issuer_mismatch")
        self.write(self.account_key(old), Balance, (0, 0, None))
        available, held, _ = self.read(self.account_key(new), Balance)
        self.write(self.account_key(new), Balance, (available, held, limit))
        self.adjust(new, -issued, 0)
        self.write(("issuer", self.asset), Account, new)
        self.write(("nominee", self.asset), Account, None)


class SettlingBooks(AssetBooks):
    """The books for the effects of an execute or a finish, which check no status."""

    def check_statuses(self, payment: Any) -> None:
        pass


def acting_owner(action: str, content: Any) -> Any:
    """The owner under whose ids an action must be given. None if any owner may attempt it."""
    if action == "define":
        return content.issuer.owner
    if action in ("open", "close"):
        return content.owner
    if action == "take_over":
        return content.to.owner
    if action == "allow":
        return content.account.owner
    if action == "transfer":
        return content.payer.owner
    if action in ("hold", "refund"):
        return content.payment.payer.owner
    return content.payment.payee.owner if action == "post" else None


def apply_instruction(put: Any, sender: Any, now: int, pending: PendingWrites, membership: Any) -> None:
    """The rule for a put into an assets namespace."""
    instruction_id = decode_or_refuse(InstructionId, put.key)
    asset, (action, content) = decode_or_refuse(Instruction, put.value)
    ensure(pending.level >= 6 or action not in LEVEL_6_ACTIONS, "malformed")
    ensure(acting_owner(action, content) in (None, instruction_id.owner), "not_owner")
    ensure(acts_for(sender, instruction_id.owner), "not_owner")
    ensure(pending.entry(put.namespace, put.key) is None, "id_used")
    if action == "draw":
        check_listed(content.payer.owner, membership)
    AssetBooks(pending, put.namespace + COMPANION_SUFFIXES["assets"], asset, now).apply(instruction_id, action, content)


def check_owned_write(operation: Any, sender: Any, pending: PendingWrites) -> None:
    """The rule for a put or a delete in an owned namespace."""
    record = pending.entry(operation.namespace + COMPANION_SUFFIXES["owned"], operation.key)
    ensure(record, "no_owner")
    ensure(acts_for(sender, decode(Owner, record[0])), "not_owner")


def check_new_owner(put: Any, sender: Any, membership: Any, pending: PendingWrites) -> None:
    """The rule for a put into the companion of an owned namespace."""
    owner = decode_or_refuse(Owner, put.value)
    record = pending.entry(put.namespace, put.key)
    ensure(record is None or acts_for(sender, decode(Owner, record[0])), "not_owner")
    check_listed(owner, membership)


def check_listed(owner: Any, membership: Any) -> None:
    variant, name = owner
    listed = membership.members if variant == "member" else membership.organisations
    ensure(any(entry.name == name for entry in listed), "unknown_owner")


def check_not_reserved(name: str) -> None:
    """Refuses a namespace whose name does not allow a policy."""
    is_reserved = name == SYSTEM_NAMESPACE or name.endswith(tuple(COMPANION_SUFFIXES.values()))
    ensure(len(name) <= 56 and not is_reserved, "reserved_name")


def check_sequence(sequence: int, pending: PendingWrites) -> None:
    """Refuses a governance request unless it has the next sequence number."""
    ensure(pending.entry(SYSTEM_NAMESPACE, request_key(sequence)) is None, "wrong_sequence")
    ensure(sequence == 0 or pending.entry(SYSTEM_NAMESPACE, request_key(sequence - 1)), "wrong_sequence")


class GovernedState(State):
    """A state that follows the chain's protocol level. `State` executes the transactions that no level affects."""

    def __init__(self, version: int) -> None:
        super().__init__(version)
        self.level, self.is_upgradable = 0, True
        self.policies: dict[str, str] = {}
        # For each namespace that is not an ordinary one: its kind, and the namespace whose grants apply to it. The kind
        # is "system", a policy, or the suffix of a companion.
        self.kinds: dict[str, tuple[str, str]] = {}
        # The rest describes the current block. The keys of `attempts` and `details` are positions in it.
        self.header: Any = None
        self.next_level = 0
        self.new_policies: dict[str, str] = {}
        self.attempts: dict[int, int | str] = {}
        self.details: dict[int, str] = {}

    def execute(self, header: Any, transactions: list[Transaction], in_force: Block) -> list[Any]:
        """Executes the next block and returns its outcomes, or raises `UpgradeNeeded` without executing any of it."""
        if self.level == 0 and SYSTEM_NAMESPACE in in_force.writers:
            self.is_upgradable = False
        self.header, self.new_policies, self.details = header, {}, {}
        self.attempts = self.judge_upgrades(transactions, in_force)
        outcomes = super().execute(header, transactions, in_force)
        if self.next_level > self.level:
            self.level = self.next_level
            self.kinds[SYSTEM_NAMESPACE] = "system", SYSTEM_NAMESPACE
        for name, policy in self.new_policies.items():
            self.policies[name] = policy
            self.kinds[name] = policy, name
            if suffix := COMPANION_SUFFIXES.get(policy):
                self.kinds[name + suffix] = suffix, name
        return outcomes

    def judge_upgrades(self, transactions: list[Transaction], in_force: Block) -> dict[int, int | str]:
        """Returns the level of each valid upgrade attempt and, from level 1 on, the detail of each invalid one."""
        attempts: dict[int, int | str] = {}
        for position, (_, body) in enumerate(transactions):
            if not is_upgrade_attempt(body, self.header, in_force, self.level):
                continue
            try:
                attempts[position] = level = self.check_upgrade(body.operations[0][1], in_force.membership)
            except Refusal as refusal:
                if self.level > 0:
                    attempts[position] = str(refusal)
                continue
            if level > HIGHEST_LEVEL:
                raise UpgradeNeeded(
                    f"upgrade needed: block {self.header.height} moves the chain to protocol level {level}, and this "
                    f"verifier implements levels up to {HIGHEST_LEVEL}. It found no fault before that block. Use a "
                    "newer verify.py to check the rest"
                )
        return attempts

    def check_upgrade(self, put: Any, membership: Any) -> int:
        """Returns the level of an upgrade attempt, or refuses it if it is not valid."""
        approved = decode_or_refuse(ApprovedUpgrade, put.value)
        level = approved.request.level
        ensure(level >= 1 and put.key == b"level/%d" % level, "malformed")
        check_authorised(approved, H("upgrade request", encode(Upgrade, approved.request)), self.header, membership)
        ensure(self.is_upgradable, "not_upgradable")
        ensure(level > self.level, "already_upgraded")
        return level

    def run(self, transaction: Transaction, now: int, version: tuple[int, int], in_force: Block) -> Any:
        """Executes one transaction and returns its outcome."""
        body, position = transaction.body, version[1]
        attempt = self.attempts.get(position)
        if attempt is None and not self.has_rules_for(body.operations):
            return super().run(transaction, now, version, in_force)
        if isinstance(attempt, int) and attempt > self.next_level:
            self.next_level = attempt
            return self.apply(body.operations, version)
        # Without its operations, the transaction goes through exactly the first four checks of section 9.
        outcome = super().run(Transaction(transaction.id, body._replace(operations=[])), now, version, in_force)
        if outcome == failed("unknown_member") and self.level >= 8:
            # Section 33: an upgrade may have any sender, and an administrator need not be a member to send an edit.
            if attempt is None and not is_administrators_edit(body, in_force.membership):
                return outcome
        elif outcome[0] == "failed":
            return outcome
        if attempt is not None:
            return self.refuse(position, 0, attempt if isinstance(attempt, str) else "already_upgraded")
        return self.run_with_rules(body, version, in_force)

    def has_rules_for(self, operations: list[Any]) -> bool:
        """Whether a rule beyond those of section 9 may apply to one of the operations."""
        return bool(self.kinds) and any(each.namespace in self.kinds for _, each in operations)

    def run_with_rules(self, body: Any, version: tuple[int, int], in_force: Block) -> Any:
        """Steps 2 and 3 of section 21. Returns the outcome."""
        return self.check_rights(body, version[1], in_force) or self.apply_with_rules(body, version, in_force)

    def refuse(self, position: int, operation: int, detail: str) -> Any:
        """Records the detail of a transaction, and returns the outcome that it stands for."""
        self.details[position] = detail
        return failed("not_permitted" if detail in NOT_PERMITTED_DETAILS else "requirement_failed", operation)

    def check_rights(self, body: Any, position: int, in_force: Block) -> Any:
        """Returns the failed outcome if the sender may not perform one of the operations, and None otherwise."""
        sender = in_force.members[body.sender]
        for number, (name, operation) in enumerate(body.operations):
            if not self.has_grant(sender, name, operation.namespace, in_force):
                return failed("not_permitted", number)
            if self.is_read_only(name, operation.namespace):
                return self.refuse(position, number, "read_only")
        return None

    def has_grant(self, sender: Any, operation: str, name: str, in_force: Block) -> bool:
        """Whether the membership permits `sender` this kind of operation in the namespace `name`."""
        kind, granting = self.kinds.get(name, (None, name))
        return kind == "system" or is_permitted(sender, operation, in_force.writers.get(granting))

    def is_read_only(self, operation: str, name: str) -> bool:
        """Whether no member may perform this kind of operation in the namespace `name`."""
        kind, _ = self.kinds.get(name, (None, None))
        return (operation == "put" and kind == ".balance") or (operation == "delete" and kind not in (None, "owned"))

    def apply_with_rules(self, body: Any, version: tuple[int, int], in_force: Block) -> Any:
        """Applies all operations together with their computed records, or none of them. Returns the outcome."""
        pending = PendingWrites(self.entries, version, body.operations, self.level)
        for number, (name, operation) in enumerate(body.operations):
            try:
                if not self.apply_operation(name, operation, body, in_force, pending):
                    return failed("requirement_failed", number)
            except Refusal as refusal:
                return self.refuse(version[1], number, str(refusal))
        for number, (name, operation) in enumerate(body.operations):
            try:
                self.run_triggered(name, operation, body, in_force, pending)
            except Refusal as refusal:
                return self.refuse(version[1], number, str(refusal))
        return self.commit(pending)

    def run_triggered(self, name: str, operation: Any, body: Any, in_force: Block, pending: PendingWrites) -> None:
        """Runs the rules on the transaction that an operation triggers (section 30). Only `RuledState` has any."""

    def apply_operation(self, name: str, operation: Any, body: Any, in_force: Block, pending: PendingWrites) -> bool:
        """Applies one operation of `body`. Returns False for a require whose condition does not hold."""
        if name == "require":
            return bool(is_met(operation.condition, pending.entry(operation.namespace, operation.key)))
        self.apply_rule(operation, body, in_force, pending)
        pending.write(operation.namespace, operation.key, operation.value if name == "put" else None)
        return True

    def commit(self, pending: PendingWrites) -> Any:
        """Makes the writes of a transaction part of the state, and returns its outcome."""
        for place, entry in pending.changes.items():
            self.replace(place, entry)
            self.written[state_key_of(*place)] = entry and entry[0], pending.version
        return "applied", None

    def apply_rule(self, operation: Any, body: Any, in_force: Block, pending: PendingWrites) -> None:
        """Checks a put or a delete by the rule for its namespace, if there is one, and writes its computed records."""
        kind, _ = self.kinds.get(operation.namespace, (None, None))
        sender = in_force.members[body.sender]
        if kind == "write-once":
            ensure(pending.entry(operation.namespace, operation.key) is None, "already_written")
        elif kind == "owned":
            check_owned_write(operation, sender, pending)
        elif kind == ".owner":
            check_new_owner(operation, sender, in_force.membership, pending)
        elif kind == "assets":
            if self.level < 4:
                decode_or_refuse(Level1Instruction, operation.value)
            apply_instruction(operation, sender, self.header.time, pending, in_force.membership)
        elif kind == "system":
            ensure(len(body.operations) == 1, "malformed")
            self.apply_request(operation, in_force, pending)

    def apply_request(self, put: Any, in_force: Block, pending: PendingWrites) -> None:
        """The rule for a put into the system namespace that is its transaction's only operation."""
        approved = decode_or_refuse(ApprovedGovernanceRequest, put.value)
        sequence, (_, (name, policy)) = approved.request.sequence, approved.request.action
        ensure(put.key == request_key(sequence), "malformed")
        request_hash = H("governance request", encode(GovernanceRequest, approved.request))
        check_authorised(approved, request_hash, self.header, in_force.membership)
        check_not_reserved(name)
        check_sequence(sequence, pending)
        record_key = b"policy/" + name.encode()
        ensure(pending.entry(SYSTEM_NAMESPACE, record_key) is None, "policy_exists")
        affected = {name, name + COMPANION_SUFFIXES.get(policy, "")}
        ensure(not any(in_force.writers.get(each) for each in affected), "namespace_in_use")
        # Nobody can write in these namespaces, so their keys are still those from before the block.
        ensure(not any(each in affected for each, _ in self.entries), "namespace_in_use")
        self.adopt_policy(name, policy, pending)

    def adopt_policy(self, name: str, policy: str, pending: PendingWrites) -> None:
        """Gives the namespace `name` its policy from the next block on."""
        pending.write(SYSTEM_NAMESPACE, b"policy/" + name.encode(), encode(Policy, policy))
        self.new_policies[name] = policy


# A put that decodes as an instruction. `definition` is None unless the transaction has both guards. Its
# `issuer` is the one that section 25 tells a reader to name, who need not be the first issuer.
FoundInstruction = namedtuple("FoundInstruction", "operation namespace id instruction definition")


def decode_or_none(kind: Kind, data: bytes) -> Any:
    try:
        return decode(kind, data)
    except Wrong:
        return None


def guarded_definition(operations: list[Any], name: str, asset: str) -> Any:
    """The definition of `asset` in the namespace `name`, if `operations` has both guards for it."""
    policy = SYSTEM_NAMESPACE, b"policy/" + name.encode(), ("value", encode(Policy, "assets"))
    if ("require", policy) not in operations:
        return None
    return required_record(operations, name, ("asset", asset), Definition)


def required_record(operations: list[Any], name: str, key: Any, value_kind: Kind) -> Any:
    """The first value that decodes, among those that `operations` require of a record of the namespace `name`."""
    record = name + COMPANION_SUFFIXES["assets"], encode(RecordKey, key)
    conditions = [each.condition for kind, each in operations if kind == "require" and each[:2] == record]
    values = [decode_or_none(value_kind, value) for kind, value in conditions if kind == "value"]
    return next(filter(None, values), None)


def later_issuer(operations: list[Any], name: str, instruction: Any) -> Any:
    """The issuer that a take-over or an issuer guard shows for an instruction, or None."""
    asset, (action, content) = instruction
    return content.from_ if action == "take_over" else required_record(operations, name, ("issuer", asset), Account)


def instructions_in(operations: list[Any]) -> Iterator[FoundInstruction]:
    """Yields the puts among `operations` that decode as instructions, in order."""
    for number, (kind, put) in enumerate(operations):
        if kind != "put":
            continue
        instruction_id, instruction = decode_or_none(InstructionId, put.key), decode_or_none(Instruction, put.value)
        if instruction_id and instruction:
            definition = guarded_definition(operations, put.namespace, instruction.asset)
            if definition and (issuer := later_issuer(operations, put.namespace, instruction)):
                definition = definition._replace(issuer=issuer)
            yield FoundInstruction(number, put.namespace, instruction_id, instruction, definition)


# The results of a block that no header has committed to yet. `before` is the results chain after the previous block,
# `results` has (transaction id, outcome) in block order, and `details` has the details by position.
BlockResults = namedtuple("BlockResults", "height before results details")

# Limits the search for a false outcome, in hashes, so that a forged export cannot keep the verifier busy for long.
MAX_SEARCH_HASHES = 2_000_000


def results_root(results: list[Any]) -> bytes:
    """The Merkle root of transaction results."""
    return merkle_root([H("result leaf", encode(TransactionResult, result)) for result in results])


def roots_with_one_applied(results: list[Any]) -> Iterator[tuple[int, bytes]]:
    """Yields the position of each failed transaction, with the root that `results` would have if it were applied."""
    if len(results) == 1 and results[0][1][0] == "failed":
        yield 0, results_root([(results[0][0], ("applied", None))])
    elif len(results) > 1:
        middle = split(len(results))
        left, right = results_root(results[:middle]), results_root(results[middle:])
        for position, root in roots_with_one_applied(results[:middle]):
            yield position, merkle_node(root, right)
        for position, root in roots_with_one_applied(results[middle:]):
            yield middle + position, merkle_node(left, root)


def find_falsely_applied(blocks: list[BlockResults], claimed: bytes) -> tuple[BlockResults, int] | None:
    """Finds the one failed transaction that, counted as applied, gives the results chain `claimed` after `blocks`."""
    links = [(le64(len(block.results)), results_root(block.results)) for block in blocks]
    budget = MAX_SEARCH_HASHES
    for index, block in enumerate(blocks):
        for position, root in roots_with_one_applied(block.results):
            link = H("results chain", block.before, links[index][0], root)
            for count, later_root in links[index + 1 :]:
                link = H("results chain", link, count, later_root)
            if link == claimed:
                return block, position
            budget -= len(blocks) - index + len(block.results).bit_length()
            if budget < 0:
                return None
    return None


def describe_failure(block: BlockResults, position: int) -> str:
    """Names a failed transaction, and says why it fails."""
    transaction_id, (_, (reason, operation)) = block.results[position]
    cause = block.details.get(position, reason) + ("" if operation is None else f" in operation {operation}")
    return f"transaction {transaction_id.hex()} (block {block.height}, position {position}) fails with {cause}"


def explain_false_commitment(blocks: list[BlockResults], claimed: Any, results_chain: bytes) -> str:
    """Says what is false in the execution commitment `claimed`, as far as an export reveals it. `blocks` are those
    that it newly covers, and `results_chain` is the true one after them."""
    span = f"blocks {blocks[0].height} to {claimed.height}" if len(blocks) > 1 else f"block {claimed.height}"
    if claimed.results_chain == results_chain:
        return f"the outcomes are right, but the state that it claims after {span} does not follow from them"
    if found := find_falsely_applied(blocks, claimed.results_chain):
        return f"a rule was broken: {describe_failure(*found)}, but the chain counts it as applied"
    refused = [describe_failure(block, position) for block in blocks for position in block.details]
    words = f"it claims false outcomes by the end of {span}, and no single transaction was found that explains them"
    return words + (f". Policies refuse {len(refused)} there: {'; '.join(refused[:5])}" if refused else "")


# --- Section 12: what makes a chain valid ---------------------------------------------------------------------------


def check_next(block, parent, in_force, frontier):
    """Rules 2 to 5 and 7 to 9: whether `block` may follow on `parent`, a header with its hash. `in_force` is the
    membership block in force there, `frontier` is over all blocks up to there."""
    header, before = block.header, parent.header
    expect(header.version == before.version, "it is of another format than the chain")
    expect(header.network == before.network, "it is of another network")
    expect(header.height == before.height + 1, "its height does not follow")
    expect(header.previous == parent.hash, "it names another block before it")
    expect(header.time >= before.time, "its time is before that of the block before")
    expect(header.chain_root == chain_root(frontier), "its chain_root is not that of the blocks before")
    check_term(block, before, in_force)
    named, known = header.executed, before.executed
    expect(known.height <= named.height < header.height, "it names the result of a wrong height")
    expect(named.height > known.height or named == known, "it names another result than the block before")
    last = header.height if block.change else in_force.header.height
    expect(header.membership == last, "it names another membership than the one in force")
    if header.kind == "opening":
        check_votes(block, parent, electorate_of(in_force.membership))
    elif block.change == "joint":
        check_joint(block, in_force)
    elif block.change == "final":
        check_final(block.record, in_force)
    elif block.change == "recovery":
        check_recovery(block, parent, in_force)
    expect(block.change != "genesis", "it carries a genesis")
    check_proposer(block, block.membership if block.change == "recovery" else in_force.membership)


def check_term(block, before, in_force):
    """Rule 3: a term begins with an opening block and stays with its proposer; nobody leads in that of a recovery."""
    header = block.header
    if header.kind == "opening" or block.change == "recovery":
        expect(header.term > before.term, "its term is not greater than the one before")
        return
    unled = before.height == in_force.header.height and in_force.change in ("genesis", "recovery")
    expect(header.term == before.term and not unled, "nobody was elected for its term")
    expect(header.proposer == before.proposer, "its proposer is not the one that was elected")


def check_votes(block, parent, electorate):
    """Rule 7."""
    header = block.header
    expect(header.proposer in [vote.slot for vote in block.items], "its proposer has not voted for itself")

    def statement(voter):
        vote = header.network, "raft", header.term, header.proposer, voter, block_id(parent)
        return H("vote", encode(VoteStatement, vote))

    check_majority(electorate, block.items, statement, header.version == BFT_FORMAT)


def check_proposer(block, membership):
    """Rule 9."""
    voters = [node for node in membership.nodes if node.role == "voter"] + membership.outgoing
    keys = {node.key for node in voters if node.slot == block.header.proposer}
    is_signed = block.signature is not None and any(verify(key, block.hash, block.signature) for key in keys)
    expect(is_signed, "it is not signed by its proposer")


def check_request(request, request_hash, approvals, block, in_force):
    """What rule 8 demands of every request: it is for this network, now and here, and enough organisations want it."""
    expect(request.network == block.header.network, "its request is of another network")
    expect(request.expires_at > block.header.time, "its request had expired")
    expected = request.expected_height, request.expected_hash
    expect(expected == (in_force.header.height, in_force.hash), "its request is for another membership")
    keys = {organisation.name: organisation.key for organisation in in_force.membership.organisations}
    expect(is_sorted([approval.organisation for approval in approvals]), "its approvals are not sorted, each once")
    for name, signature in approvals:
        expect(name in keys and verify(keys[name], request_hash, signature), f"the approval of {name} does not verify")
    expect(len(approvals) >= in_force.membership.parameters.approvals, "too few organisations have approved it")


def change_hash(request):
    return H("membership request", encode(ChangeRequest, request))


def check_joint(block, in_force):
    now, (request, approvals) = in_force.membership, block.record.request
    asked = request.membership
    expect(now.parameters.certificates, "without certificates, the membership cannot change")
    expect(in_force.change != "joint", "another change is under way")
    check_request(request, change_hash(request), approvals, block, in_force)
    expect(not asked.outgoing, "it asks for outgoing nodes")
    check_form(asked)
    check_fits_format(asked, block.header.version)
    former = [node for node in now.nodes if node.role == "voter"]
    both = now._replace(nodes=asked.nodes, outgoing=former, next_slot=asked.next_slot)
    expect(block.membership == both, "its membership is not the one in force with the nodes asked for")
    expect(asked.next_slot >= now.next_slot, "it would give slots again")
    journal = asked.parameters.state_proofs, now.parameters.state_proofs
    expect(journal[0] == journal[1], "it would begin or end the state journal")
    known = {node.slot: node.incarnation for node in now.nodes}
    for slot, *_, incarnation, _, _ in asked.nodes:
        belongs = known[slot] == incarnation if slot in known else slot >= now.next_slot
        expect(belongs, f"slot {slot} was that of another node")


def check_final(record, in_force):
    """But for whether its certificate is valid."""
    joint = in_force.header.height if in_force.change == "joint" else None
    expect(record.joint == joint, "it ends a change that is not under way")
    request = in_force.record.request.request
    expect(record.request == change_hash(request), "it ends another change")
    expect(record.membership == request.membership, "its membership is not the one asked for")
    expect(record.certificate.membership == record.joint, "its certificate is not by the joint membership")


def check_recovery(block, parent, in_force):
    now, (request, approvals) = in_force.membership, block.record.request
    expect(block.header.term >= parent.header.term + 2**24, "its term is too near to the one before")
    check_request(request, H("recovery request", encode(RecoveryRequest, request)), approvals, block, in_force)
    expect(request.tip == block_id(parent), "its request is to go on from another block")
    certified = 0 if block.certificate is None else block.certificate.height
    expect(request.certified == certified, "its request names another certified block")
    known = {node.slot: node for node in [*now.nodes, *now.outgoing]}
    roles = sorted([(slot, "learner") for slot in request.learners] + [(request.survivor, "voter")])
    expect(all(slot in known for slot, _ in roles), "it keeps a node that there was not")
    kept = [known[slot]._replace(role=role) for slot, role in roles]
    expect(block.membership == now._replace(nodes=kept, outgoing=[]), "its membership is not what its request says")
    check_form(block.membership)


class Chain:
    """The blocks from genesis to `last`, all of them checked and executed."""

    def __init__(self, zero):
        """`zero` is block 0, from a source of trust."""
        self.headers = []  # encoded, for certificates to come
        self.memberships = {}  # the membership blocks by height
        self.frontier = NO_BLOCKS
        self.state = RuledState(zero.header.version)
        self.unconfirmed = []  # `BlockResults` that no header has committed to yet, from the upgrade on
        self.executed = {}  # quadruples by height, from the last one on that a header has named
        self.certificate = None  # the one of the highest block
        self.transactions = 0
        self.extend(zero)

    def extend(self, block):
        header = block.header
        self.last = block
        self.headers.append(encode(Header, header))
        self.frontier = grown(self.frontier, H("chain leaf", block.hash))
        if block.change:
            self.memberships[header.height] = block
        self.in_force = self.memberships[header.membership]
        self.executed[header.height] = self.state.quadruple(header.height)

    def take(self, block):
        """Checks the next block by all rules and executes it; answers its transactions and their outcomes."""
        header = block.header
        check_next(block, self.last, self.in_force, self.frontier)
        if block.certificate is not None:
            self.certify(block.certificate)
        if block.change == "final":
            self.certify(block.record.certificate)
        for height in range(self.last.header.executed.height, header.executed.height):
            del self.executed[height]
        self.confirm_results(header.executed)
        expect(header.executed == self.executed[header.executed.height], "executing the chain gives another result")
        transactions = self.read_transactions(block) if header.kind == "transactions" else []
        before = self.state.results_chain
        outcomes = self.state.execute(header, transactions, self.in_force)
        if self.state.level > 0:
            results = [(transaction.id, outcome) for transaction, outcome in zip(transactions, outcomes, strict=True)]
            self.unconfirmed.append(BlockResults(header.height, before, results, self.state.details))
        self.transactions += len(transactions)
        self.extend(block)
        return transactions, outcomes

    def confirm_results(self, claimed: Any) -> None:
        """Rule 11 on an upgraded chain, where the error also names the transaction that broke a rule, if it can."""
        count = bisect.bisect_right(self.unconfirmed, claimed.height, key=lambda block: block.height)
        computed = self.executed[claimed.height]
        if count and claimed != computed:
            _, _, results_chain, _ = computed
            explanation = explain_false_commitment(self.unconfirmed[:count], claimed, results_chain)
            raise Wrong(f"executing the chain gives another result: {explanation}")
        del self.unconfirmed[:count]

    def certify(self, certificate):
        """Rule 6: the certificate is valid for a block of this chain."""
        expect(certificate.height < len(self.headers), "a certificate in it is not of a block before")
        named = read_header(self.headers[certificate.height])
        check_certificate(certificate, named, electorate_of(self.memberships[named.header.membership].membership))
        if self.certificate is None or certificate.height > self.certificate.height:
            self.certificate = certificate

    def read_transactions(self, block):
        """Rule 10."""
        expect(len(block.items) <= 8192, "it has too many transactions")
        latest = block.header.time + 2 * self.in_force.membership.parameters.max_lifetime_ms
        transactions = []
        for position, signed in enumerate(block.items):
            with about(f"transaction {position}"):
                transactions.append(read_transaction(signed, block.header.network))
                expect(transactions[-1].body.expires_at <= latest, "it expires too late")
        return transactions


# --- Section 18: receipts -------------------------------------------------------------------------------------------

path = only(listing(hash32), lambda hashes: len(hashes) <= 64, "the length of a path")
Footing = structure(header=blob, path=path)
Roll = structure(header=option(blob), electorate=Electorate, record=hash32)
Attested = structure(footing=Footing, certificate=Certificate, roll=option(Roll))
Change = structure(before=option(blob), parent=blob, frontier=Frontier, block=blob, certified=option(Footing))
Steps = only(listing(enum(signed=Attested, ruled=Change)), lambda steps: len(steps) <= 4096, "the number of steps")
Since = option(structure(footing=Footing, roll=option(Roll)))
Receipt = structure(
    version=version2,
    transaction=blob,
    outcome=Outcome,
    place=structure(index=u64, count=u64, path=path),
    before=hash32,
    after=only(listing(structure(count=u64, root=hash32)), lambda after: len(after) <= 16_384, "the number of blocks"),
    naming=option(Footing),
    certified=Attested,
    since=Since,
    steps=Steps,
)


def climb(leaf, index, count, beside):
    """The root of the tree of `count` leaves that has `leaf` at `index`, by the roots beside the way."""
    expect(index < count, "a path in it begins outside of its tree")
    if count == 1:
        expect(not beside, "a path in it is too long")
        return leaf
    expect(beside, "a path in it is too short")
    left = split(count)
    if index < left:
        return merkle_node(climb(leaf, index, left, beside[:-1]), beside[-1])
    return merkle_node(beside[-1], climb(leaf, index - left, count - left, beside[:-1]))


def expect_below(height, block_hash, beside, above):
    """The path leads from this block to the `chain_root` of the header above; it is empty where both are one block."""
    top = above.header.height
    if height == top:
        leads = block_hash == above.hash and not beside
    else:
        root = climb(H("chain leaf", block_hash), height, top, beside)
        leads = bind("chain root", top, root) == above.header.chain_root
    expect(leads, f"block {height} in it is not in the chain of block {top}")


def read_roll(roll, footing, read: Callable[[bytes], Any] = read_header):
    """The header of a membership block, and the voters that it commits to."""
    named = read(footing.header if roll.header is None else roll.header)
    root = bind("body root", 1, record_root(roll.electorate, roll.record))
    committed = named.header.kind, named.header.item_count, named.header.body_root
    expect(committed == ("membership", 1, root), "voters in it are not those of a membership block")
    return named, roll.electorate


class Voters:
    """Who may certify: goes from those whom the reader knows to later ones."""

    def __init__(self, zero, since=None, trust=None):
        """Begins with block 0, or with a block that the reader trusts."""
        self.passed, self.known, self.recoveries = [], [], []
        self.enter(zero, electorate_of(zero.membership), zero)
        if since is None:
            return
        if since.roll is not None:
            named, electorate = read_roll(since.roll, since.footing)
            # The reader has block 0. No path would have to lead to this one, so its voters could be anybody.
            expect(named.header.height > 0, "it brings other voters for block 0")
            self.enter(named, electorate)
        height, _, block_hash = block_id(self.stand(since.footing))
        expect(trust == (height, block_hash), f"it is for those who --trust {height}:{block_hash.hex()}")

    def enter(self, named, electorate, block=None, term=None):
        """From here on these vote. `block` is the whole membership block, if it was shown; `term` the last one that those
        who could decide have signed, if that is not its own."""
        self.term = named.header.term if term is None else term
        self.in_force, self.electorate, self.block = named, electorate, block
        # The first half of a change that nobody has certified may still be given up.
        self.settled = block is None or block.change != "joint"
        self.passed.append(named)
        self.known += [*electorate.voters, *electorate.outgoing]

    def read_header(self, data: bytes) -> Any:
        """Decodes a header of a proof."""
        return read_header(data)

    def expect_format(self, header: Any) -> None:
        """A header must not claim a format with other quorums than the genesis."""
        is_same = (header.version == BFT_FORMAT) == (self.passed[0].header.version == BFT_FORMAT)
        expect(is_same, "a header in it has another chain format than the genesis")

    def stand(self, footing):
        """A header that stands on the membership block in force."""
        named, begin = self.read_header(footing.header), self.in_force.header
        expect(named.header.network == self.passed[0].header.network, "a header in it is of another network")
        expect(named.header.membership == begin.height, "a header in it is under another membership")
        if begin.height > 0 or footing.path:
            expect_below(begin.height, self.in_force.hash, footing.path, named)
        return named

    def check(self, footing, certificate):
        """The header that these voters have certified."""
        named = self.stand(footing)
        self.expect_format(named.header)
        check_certificate(certificate, named, self.electorate)
        return named

    def hear(self, attested):
        """The header that a majority has certified: of these voters, or of later ones for whom these speak."""
        footing, certificate, roll = attested
        if roll is not None:
            later, electorate = read_roll(roll, footing, self.read_header)
            if later.hash != self.in_force.hash:
                self.expect_consent(later, signers(certificate, electorate))
                self.enter(later, electorate)
        return self.check(footing, certificate)

    def expect_consent(self, later, signed):
        """A majority of the voters in force has signed under a later membership block, with no recovery between."""
        begin, keys = self.in_force.header, {voter.key for voter in signed}
        near = later.header.height > begin.height and later.header.term < self.term + 2**24
        expect(near, f"membership block {later.header.height} in it cannot be reached in one step")
        for voters in self.electorate[: 1 if self.settled else 2]:
            agree = [voter for voter in voters if voter.key in keys]
            expect(not voters or 2 * len(agree) > len(voters), "those who have signed it are strangers")

    def check_naming(self, shown):
        """The certified header, and the one that names a result: that one, or another one below it."""
        certified = self.hear(shown.certified)
        if shown.naming is None:
            return certified, certified
        naming = self.read_header(shown.naming.header)
        expect_below(naming.header.height, naming.hash, shown.naming.path, certified)
        return certified, naming

    def follow(self, steps):
        for number, (kind, step) in enumerate(steps):
            with about(f"step {number} to its voters"):
                self.hear(step) if kind == "signed" else self.obey(step)

    def obey(self, change):
        """Goes on to the next membership block, by the rules of section 12."""
        parent, block = read_header(change.parent), read_block(change.block)
        expect(block.change, "it is no membership block")
        self.expect_format(block.header)
        expect((self.block is None) == (change.before is not None), "the membership before is missing or too much")
        before = self.block or read_block(change.before)
        expect(before.hash == self.in_force.hash, "it shows another membership before")
        expect(self.block or before.signature is None, "it shows a signature that nobody needs")
        expect(parent.header.membership == before.header.height, "another one before it is left out")
        expect(change.frontier.count == block.header.height, "its frontier is not over the blocks before")
        check_next(block, parent, before, change.frontier)
        expect((block.change == "final") == (change.certified is not None), "a certified header is missing or too much")
        # Nobody but its proposer has signed the block that begins a change, so that could name any term.
        term = self.term
        if block.change == "final":
            expect(block.record.certificate.height < block.header.height, "its certificate is not of a block before")
            term = self.check(change.certified, block.record.certificate).header.term
        if block.change == "recovery":
            term = block.header.term
            self.recoveries.append(block)
        self.enter(block, electorate_of(block.membership), block, term)


def check_certified(proof, zero, trust):
    """Points 2 to 5 of what makes a receipt true: who may certify, what they have certified, and the header below it
    that names the result."""
    voters = Voters(zero, proof.since, trust)
    voters.follow(proof.steps)
    certified, naming = voters.check_naming(proof)
    if trust is not None and proof.since is None:
        shown = {block.header.height: block.hash for block in [*voters.passed, naming, certified]}
        expect(trust[0] in shown, f"it does not show block {trust[0]}, which is to be trusted")
        expect(trust[1] == shown[trust[0]], f"it is of another chain, with another block {trust[0]}")
    return voters, certified, naming


def check_result(receipt, transaction_id, executed):
    """The results chain leads from the outcome to what a header names; answers where the transaction stands."""
    index, count, beside = receipt.place
    leaf = H("result leaf", encode(TransactionResult, (transaction_id, receipt.outcome)))
    link = receipt.before
    for number, root in [(count, climb(leaf, index, count, beside)), *receipt.after]:
        link = H("results chain", link, le64(number), root)
    expect(link == executed.results_chain, "the certified results do not have this transaction with this outcome")
    height = executed.height - len(receipt.after)
    expect(height >= 0 and index < 2**32, "its transaction stands nowhere")
    return height, index


Proven = namedtuple("Proven", "transaction outcome place certified signers voters")


def check_receipt(data, zero, trust=None):
    """What a receipt proves to a reader who has block 0, and perhaps trusts a later one."""
    receipt = decode(Receipt, data, 3 * 2**20)
    with about("its transaction"):
        transaction = read_transaction(receipt.transaction, zero.header.network)
    voters, certified, naming = check_certified(receipt, zero, trust)
    place = check_result(receipt, transaction.id, naming.header.executed)
    signed = signers(receipt.certified.certificate, voters.electorate)
    return Proven(transaction, receipt.outcome, place, certified, names(signed), voters)


SenderProof = structure(
    version=only(u8, lambda version: version == 160, "a version"), content=enum(listed=blob, edit=blob, record=blob)
)
MAX_SENDER_PROOF_BYTES = 3 * 2**20 + 16
SenderName = namedtuple("SenderName", "name organisation source height at_transaction")


def carried_step(body: Any) -> tuple[str | None, Any]:
    """The kind and the fields of the step (section 23) that a transaction carries, or twice None."""
    operation, put = body.operations[0]
    is_step = operation == "put" and put.namespace == SYSTEM_NAMESPACE and put.key.startswith(b"step/")
    return (is_step and decode_or_none(SystemStep, put.value)) or (None, None)


def listed_name(block: Any, proven: Proven) -> SenderName | None:
    """The name with which a membership block of the receipt's chain lists the sender."""
    height = block.header.height
    at_transaction = height == proven.voters.in_force.header.height and height <= proven.place[0]
    source = "membership" if height else "genesis"
    for member in block.membership.members:
        if member.key == proven.transaction.body.sender:
            return SenderName(member.name, member.organisation, source, height, at_transaction)
    return None


def name_sender(proven: Proven, zero: Any, sender_proof: bytes | None = None, trust: Any = None) -> SenderName | None:
    """The name of a receipt's sender, or None if none is proven. `zero` and `trust` are those of `check_receipt`."""
    if sender_proof is None:
        return listed_name(zero, proven)
    kind, content = decode(SenderProof, sender_proof, MAX_SENDER_PROOF_BYTES).content
    if kind == "listed":
        block, in_force = read_block(content), proven.voters.in_force
        is_in_force = block.hash == in_force.hash and block.signature is None
        expect(is_in_force, f"its block is not the receipt's membership block {in_force.header.height}")
        name = listed_name(block, proven)
        expect(name, "its membership block does not list the sender's key")
        return name
    if kind == "record":
        proof, answer, _, _, _, voters, _ = check_state_proof(content, zero, trust)
        key = state_key_of(SYSTEM_NAMESPACE, b"signer/" + proven.transaction.body.sender.hex().encode())
        expect(proof.question == ("key", key) and key in answer, "it does not show the record of the sender's key")
        edit, height, gave_key = decode(SignerRecord, answer[key][0]), answer[key][1].height, True
    else:
        given = check_receipt(content, zero, trust)
        step, edit = carried_step(given.transaction.body)
        gave_key = step == "edit_member" and edit.new and edit.new.key == proven.transaction.body.sender
        height, voters, gave_key = given.place[0], given.voters, gave_key and given.outcome[0] == "applied"
    reported = {block.hash for block in proven.voters.recoveries}
    hides_recovery = any(block.hash not in reported for block in voters.recoveries)
    expect(
        gave_key and height < proven.place[0] and not hides_recovery,
        "it does not show an earlier edit that gave the sender's key to a member",
    )
    return SenderName(edit.name, edit.organisation, "edit", height, False)


# --- Section 20: state proofs ---------------------------------------------------------------------------------------

Place = structure(entry=blob, index=u64, path=path)
Shown = structure(
    entry=Place,
    held=enum(still=structure(bits=fixed(32), path=path), until=Place),
    value=option(blob),
)
StateProof = structure(
    version=only(u8, lambda version: version == 129, "a version"),
    question=enum(key=only(blob, is_state_key, "a state key"), prefix=structure(namespace=namespace, prefix=blob, after=option(blob))),
    height=u64,
    size=u64,
    bits=hash32,
    shown=only(listing(Shown), lambda shown: 1 <= len(shown) <= 1024, "the number of entries"),
    naming=option(Footing),
    certified=Attested,
    since=Since,
    steps=Steps,
)


def journal_root(place, proof):
    """The root over all entries to which the place leads."""
    return climb(H("journal leaf", place.entry), place.index, proof.size, place.path)


def read_entry(place, proof, root):
    expect(journal_root(place, proof) == root, "an entry in it is not in the certified state journal")
    return decode(Entry, place.entry, 2304)


def expect_held(entry, shown, proof, root):
    """After the block of the proof, or later, nothing had taken the place of the entry."""
    index, (how, until) = shown.entry.index, shown.held
    if how == "still":
        bits = climb(H("journal bits", until.bits), index // 256, -(-proof.size // 256), until.path)
        held = bits == proof.bits and until.bits[index % 256 // 8] >> index % 8 & 1
    else:
        later = read_entry(until, proof, root)
        held = later.supersedes == index and later.height > proof.height
    expect(held and (entry.key is None or entry.link.value is not None), "an entry in it had been superseded")


def read_question(question):
    """The first state key of which something is to be known, and what all begin with that were asked for."""
    kind, asked = question
    if kind == "key":
        return asked, asked
    first = state_key_of(asked.namespace, asked.prefix)
    return max(first, b"" if asked.after is None else state_key_of(asked.namespace, asked.after + b"\0")), first


def read_answer(proof, entries):
    """Values and versions by state key; and whether more keys follow that were asked for."""
    begin, prefix = read_question(proof.question)
    asked = lambda key: key is not None and (key == begin if proof.question[0] == "key" else key.startswith(prefix))
    answer, following = {}, None
    for number, (entry, shown) in enumerate(zip(entries, proof.shown)):
        key, (version, value, after, since) = entry.key or BEFORE_ALL, entry.link
        expect(number == 0 or (asked(following) and key == following), "an entry in it does not follow on the others")
        if number == 0 and key != begin:
            expect(key < begin and shown.value is None, "it begins with another key")
        else:
            is_value = shown.value is not None and H("state value", shown.value) == value
            expect(is_value and version.height <= proof.height, "it shows another value than the certified one")
            answer[key] = shown.value, version
        if proof.question[0] == "key" and answer:
            expect(number + 1 == len(entries), "it shows more than was asked for")
            return answer, False
        expect(since <= proof.height, "an entry in it says what followed later")
        expect(number > 0 or after is None or after >= begin, "it does not reach to what was asked for")
        following = after
    expect(answer or not asked(following), "it leaves out what was asked for")
    return answer, asked(following)


def check_state_proof(data, zero, trust=None):
    """What a state proof proves to a reader who has block 0, and perhaps trusts a later one; and when that still held,
    if it is the newest state that it could be of."""
    proof = decode(StateProof, data, 3 * 2**20)
    return check_journal(proof, *check_certified(proof, zero, trust))


def check_journal(proof: Any, voters: Voters, certified: Any, naming: Any) -> Any:
    """The rest of `check_state_proof`, once the result header `naming` is known to be certified."""
    executed, last = naming.header.executed, naming.header.height
    is_same = last == executed.height + 1 and (naming.header.kind != "transactions" or naming.header.item_count == 0)
    newest = last if is_same else executed.height
    expect(proof.height <= newest, "it is of a later state than the certified one")
    root = journal_root(proof.shown[0].entry, proof)
    state_root = H("state root", le64(proof.size), root, proof.bits)
    expect(state_root == executed.state_root, "its state journal is not the certified one")
    entries = []
    for shown in proof.shown:
        entries.append(read_entry(shown.entry, proof, root))
        expect_held(entries[-1], shown, proof, root)
    signed = names(signers(proof.certified.certificate, voters.electorate))
    moment = naming.header.time if proof.height == newest else None
    return proof, *read_answer(proof, entries), certified, signed, voters, moment


TimeProof = structure(version=only(u8, lambda version: version == 161, "a version"), header=blob, next=Footing)
MAX_TIME_PROOF_BYTES = 4096


def check_time_proof(data: bytes, height: int, certified: Any) -> tuple[int, int]:
    """From when and until when the state after block `height` was the latest. `certified` is the certified header of
    that state's proof."""
    proof = decode(TimeProof, data, MAX_TIME_PROOF_BYTES)
    block, following = read_header(proof.header), read_header(proof.next.header)
    expect_below(following.header.height, following.hash, proof.next.path, certified)
    is_pair = block.header.height == height and following.header.previous == block.hash
    expect(is_pair, f"it does not have block {height} and the next one")
    return block.header.time, following.header.time


BalanceProof = structure(
    version=only(u8, lambda version: version == 130, "a version"),
    policy=StateProof,
    definition=StateProof,
    balance=StateProof,
)


def read_account_key(state_key: bytes) -> Any:
    """The assets namespace, the account and the asset that a state key would stand for, or None."""
    name, key = state_key[1 : 1 + state_key[0]].decode(errors="replace"), state_key[1 + state_key[0] :]
    base, record = name.removesuffix(COMPANION_SUFFIXES["assets"]), decode_or_none(RecordKey, key)
    return (base, *record[1]) if base != name and record and record[0] == "account" else None


def check_balance_proof(data: bytes, zero: Block, trust: Any = None) -> tuple[Any, Any]:
    """Section 21. Returns the asset's definition, and what `check_state_proof` returns for the balance."""
    _, *parts = decode(BalanceProof, data, 9 * 2**20)
    policy, definition, balance = (check_state_proof(encode(StateProof, part), zero, trust) for part in parts)
    kind, asked = balance[0].question
    expect(kind == "key" and read_account_key(asked), "it is not about an account")
    name, _, asset = read_account_key(asked)

    def value(proven: Any, key: bytes, what: str) -> bytes:
        proof, answer, *_ = proven
        is_shown = proof.question == ("key", key) and key in answer
        expect(is_shown and answer[key][1].height <= balance[0].height, f"it does not show {what} at that height")
        return bytes(answer[key][0])

    recorded = value(policy, state_key_of(SYSTEM_NAMESPACE, b"policy/" + name.encode()), "a policy")
    expect(recorded == encode(Policy, "assets"), "its namespace does not have the assets policy")
    record = state_key_of(name + COMPANION_SUFFIXES["assets"], encode(RecordKey, ("asset", asset)))
    return decode(Definition, value(definition, record, "the asset's definition")), balance


# --- Sections 23 and 24: the records and transactions of links, intents and shards ----------------------------------

BUCKETS = 4096


def at_most(count: int, kind: Kind) -> Any:
    """A list of at most `count` values of `kind`."""
    return only(listing(kind), lambda values: len(values) <= count, "the length of a list")


@functools.lru_cache(maxsize=64)
def buckets_in(bits: bytes) -> frozenset[int]:
    """The buckets of a bucket set. It is cached, because every operation in a sharded namespace reads one."""
    return frozenset(bucket for bucket in range(BUCKETS) if bits[bucket // 8] >> bucket % 8 & 1)


LedgerLink = structure(network=hash32, membership=BlockId, voters=Electorate)
Contact = structure(
    name=Name, genesis=text, nodes=at_most(64, structure(key=key32, address=text)), urls=at_most(64, text)
)
Decision = choice("commit", "abort")
StatusRecord = structure(
    status=enum(prepared=nothing, refused=Name, committed=nothing, rolled_back=nothing), home=hash32
)
DecisionRecord = structure(decision=Decision, ledgers=listing(hash32))
Leg = structure(network=hash32, signer=key32, operations=at_most(128, Operation))
Intent = structure(nonce=nonce16, deadline=u64, home=hash32, legs=at_most(8, Leg))
SignedIntent = structure(intent=Intent, signatures=at_most(8, structure(key=key32, signature=signature64)))

Bucket = only(u32, lambda bucket: bucket < BUCKETS, "a bucket")
BucketBits = only(blob, lambda bits: len(bits) == BUCKETS // 8, "a bucket set")
BucketSet = Kind(
    lambda source: buckets_in(BucketBits.read(source)),
    lambda buckets: BucketBits.write(sum(1 << bucket for bucket in buckets).to_bytes(BUCKETS // 8, "little")),
)
Ring = structure(epoch=u64, ledgers=at_most(64, hash32), former=at_most(64, hash32))
Outgoing = structure(
    target=hash32, buckets=at_most(128, Bucket), stage=enum(frozen=nothing, shipped=hash32, emptied=nothing)
)
Received = at_most(256, structure(network=hash32, number=u64))
ShardRecord = structure(serving=BucketSet, sent=u64, outgoing=option(Outgoing), received=Received)
Batch = at_most(1024, structure(key=blob, value=blob))

RuleList = at_most(64, structure(name=text, prefix=blob, on=u8, check=text, message=text))

Delegations = listing(structure(organisation=Name, rotate=boolean))
Edit = structure(
    organisation=Name, before=u64, name=Name, listed=key32, new=option(structure(key=key32, consent=signature64))
)

SystemRequest = structure(
    network=hash32,
    sequence=u64,
    expires_at=u64,
    action=enum(
        set_policy=structure(namespace=namespace, policy=Policy),
        link=structure(link=LedgerLink, contact=Contact),
        unlink=structure(network=hash32),
        end_intent=structure(id=hash32, decision=Decision),
        shard=structure(namespace=namespace, ring=Ring, serving=BucketSet),
        set_ring=structure(namespace=namespace, ring=Ring),
        allow_controls=structure(namespace=namespace),
        set_rules=structure(namespace=namespace, rules=RuleList),
        give_up=structure(namespace=namespace, before=ShardRecord, buckets=BucketSet, sent=u64, received=Received),
        set_delegations=structure(delegations=Delegations),
    ),
)
ApprovedSystemRequest = structure(request=SystemRequest, approvals=approvals)
SYSTEM_ACTION_LEVELS = {
    "link": 2, "unlink": 2, "end_intent": 2, "shard": 3, "set_ring": 3, "allow_controls": 4, "set_rules": 5,
    "give_up": 6, "set_delegations": 8,
}

SystemStep = enum(
    advance=structure(link=LedgerLink, header=Attested),
    execute=structure(signed=SignedIntent),
    prepare=structure(signed=SignedIntent),
    refuse=structure(signed=SignedIntent, code=Name),
    decide=structure(intent=Intent, decision=Decision, proofs=at_most(8, structure(network=hash32, proof=blob))),
    finish=structure(intent=Intent, decision=Decision, authority=enum(home=nothing, proof=blob, request=u64)),
    move=structure(
        namespace=namespace,
        kind=choice("freeze", "ship", "receive", "close"),
        peer=hash32,
        proof=blob,
        record=ShardRecord,
    ),
    discard=structure(namespace=namespace, done=at_most(64, Bucket), rest=BucketSet),
    edit_member=Edit,
)


def system_key(*parts: str | bytes) -> bytes:
    """Joins the parts of a key in the system namespace with slashes. Bytes are written in hex."""
    return "/".join(part if isinstance(part, str) else part.hex() for part in parts).encode()


def lock_key(name: str, key: bytes) -> bytes:
    return system_key("lock", name, key[:2], H("locked key", key))


def system_put(key: bytes, value: bytes) -> Any:
    return "put", (SYSTEM_NAMESPACE, key, value)


def system_delete(key: bytes) -> Any:
    return "delete", (SYSTEM_NAMESPACE, key)


def id_of_intent(intent: Any) -> bytes:
    return bytes(H("intent", encode(Intent, intent)))


def ledgers_of(intent: Any) -> list[bytes]:
    return sorted({leg.network for leg in intent.legs})


def other_ledgers(intent: Any) -> list[bytes]:
    """The ledgers of an intent without its home. A local intent has none."""
    return [network for network in ledgers_of(intent) if network != intent.home]


def operations_on(intent: Any, network: bytes) -> list[Any]:
    return [operation for leg in intent.legs if leg.network == network for operation in leg.operations]


def is_within_limits(intent: Any) -> bool:
    """Decoding has already checked the lengths of the keys."""
    operations = [operation for leg in intent.legs for operation in leg.operations]
    only_guards = all(
        name == "require" and operation.condition[0] == "value" and operation.key.startswith(b"policy/")
        for name, operation in operations
        if operation.namespace == SYSTEM_NAMESPACE
    )
    return only_guards and 1 <= len(operations) <= 128 and len(encode(Intent, intent)) <= 32_768


def is_complete(signed: Any) -> bool:
    """Whether exactly the signers of the legs have signed the intent."""
    message = H("intent signature", id_of_intent(signed.intent))
    is_listed = [key for key, _ in signed.signatures] == sorted({leg.signer for leg in signed.intent.legs})
    return is_listed and all(verify(key, message, signature) for key, signature in signed.signatures)


def put_status(intent: Any, status: str, code: str | None = None) -> Any:
    return system_put(system_key("intent", id_of_intent(intent)), encode(StatusRecord, ((status, code), intent.home)))


def put_decision(intent: Any, decision: str) -> Any:
    record = encode(DecisionRecord, (decision, ledgers_of(intent)))
    return system_put(system_key("decision", id_of_intent(intent)), record)


def execute_effects(intent: Any, network: bytes) -> list[Any]:
    return [put_status(intent, "committed"), put_decision(intent, "commit"), *operations_on(intent, network)]


def step_operations(key: bytes, step: bytes, effects: list[Any]) -> list[Any]:
    """The operations of the transaction of an encoded step."""
    return [system_put(key, step), system_delete(key), *effects]


def decision_in(body: Any) -> tuple[Any, str] | None:
    """The intent and the decision, if `body` is the transaction of an execute or a decide step on the intent's home."""
    name, put = body.operations[0]
    found = decode_or_none(SystemStep, put.value) if name == "put" else None
    if found is None:
        return None
    kind, step = found
    if kind == "execute":
        intent, decision, effects = step.signed.intent, "commit", execute_effects(step.signed.intent, body.network)
    elif kind == "decide":
        intent, decision, effects = step.intent, step.decision, [put_decision(step.intent, step.decision)]
    else:
        return None
    expected = step_operations(system_key("step", id_of_intent(intent)), put.value, effects)
    return (intent, decision) if body.operations == expected and intent.home == body.network else None


def computed_keys(put: Any, to_lock: bool) -> list[bytes]:
    """The records of an instruction of level 1 that an intent locks, or else those on which a lock stops it."""
    instruction_id, instruction = decode_or_none(InstructionId, put.key), decode_or_none(Level1Instruction, put.value)
    if not (instruction_id and instruction):
        return []
    asset, (action, content) = instruction
    records: list[Any] = []
    if action == "define":
        accounts, records = [content.issuer], [("asset", asset)]
    elif action == "open":
        accounts = [content]
    elif action == "transfer":
        accounts = [content.payer, content.payee]
    elif action == "hold":
        accounts = [content.payment.payer, *[content.payment.payee] * to_lock]
        records = [("hold", instruction_id)]
    else:
        accounts = [content.payment.payer, content.payment.payee] if action == "post" else [content.payer]
        records = [("hold", (accounts[0].owner, content.hold))]
        accounts = accounts if to_lock else accounts[1:]
    records += [("account", (account, asset)) for account in accounts]
    return [encode(RecordKey, record) for record in records]


def level_4_keys(put: Any, level: int = 4) -> list[bytes]:
    """The records on which a lock stops an instruction of level 4 or higher, in a block of this level."""
    instruction = decode_or_none(InstructionId, put.key) and decode_or_none(Instruction, put.value)
    if not instruction:
        return []
    asset, (action, content) = instruction
    if action in ("order", "take_over") or (action == "draw" and level >= 6):
        accounts = content[:2]
    elif action == "refund":
        accounts = content.payment[:2]
    else:
        accounts = [content] if action == "close" else []
    return [encode(RecordKey, ("account", (account, asset))) for account in accounts]


def tag_of(key: bytes) -> bytes:
    """The tag of a key in a sharded namespace. It is empty if the key has none."""
    tag, end, _ = key.partition(b"{")[2].partition(b"}")
    return tag if end else b""


def bucket_of(key: bytes) -> int:
    return int.from_bytes(H("bucket", tag_of(key) or key)[:2], "big") >> 4


def bucket_of_stored(stored: bytes) -> int | None:
    """The bucket of a stored key, or None if `stored` is not a stored key."""
    bucket, key = int.from_bytes(stored[:2], "big"), stored[2:]
    return bucket if key and bucket == bucket_of(key) else None


def is_batch_within(batch: list[Any], buckets: list[int]) -> bool:
    return is_sorted([key for key, _ in batch]) and all(bucket_of_stored(key) in buckets for key, _ in batch)


def planned_ledgers(ring: Any, buckets: list[int]) -> set[bytes]:
    """The networks for which a valid ring plans the buckets."""
    points = sorted(
        (int.from_bytes(H("shard point", network, bytes([index]))[:8], "big"), network)
        for network in ring.ledgers
        for index in range(256)
    )
    return {points[bisect.bisect_left(points, (bucket << 52, b"")) % len(points)][1] for bucket in buckets}


class LinkVoters(Voters):
    """The trusted voters of another ledger, starting from those of a link that a ledger at `level` holds."""

    def __init__(self, link: Any, level: int = HIGHEST_LEVEL) -> None:
        self.level = level
        self.passed, self.known, self.recoveries = [], [], []
        height, term, block_hash = link.membership
        # A link has no header of its membership block, but has all of it that signed steps need.
        self.enter(Named(SimpleNamespace(network=link.network, height=height, term=term), block_hash), link.voters)

    def read_header(self, data: bytes) -> Any:
        """Accepts any version, as the nodes do, and replaces it with the format whose quorums apply."""
        version = BFT_FORMAT if self.level >= 7 and data[:1] == bytes([BFT_FORMAT]) else 2
        return Named(decode(Header, bytes([version]) + data[1:], 512), H("header", data))

    def expect_format(self, header: Any) -> None:
        """A link has no format. The hash contexts keep a signature from counting under the wrong one."""


def proven_value(link: Any, key: bytes, data: bytes, level: int = HIGHEST_LEVEL) -> bytes:
    """The value of a key in the system namespace of a linked ledger. Raises `Wrong` unless `data` proves one."""
    proof, asked = decode(StateProof, data, 24_576), state_key_of(SYSTEM_NAMESPACE, key)
    expect(proof.question == ("key", asked), "it is about another key")
    expect(proof.since is None and all(kind == "signed" for kind, _ in proof.steps), "it does not start from the link")
    voters = LinkVoters(link, level)
    voters.follow(proof.steps)
    _, answer, *_ = check_journal(proof, voters, *voters.check_naming(proof))
    expect(asked in answer, "it shows no value")
    return bytes(answer[asked][0])


ShardProof = structure(
    version=only(u8, lambda version: version == 131, "a version"), ownership=StateProof, keys=StateProof
)


def check_shard_proof(data: bytes, zero: Block, trust: Any = None) -> tuple[int, Any]:
    """Section 24. Returns the bucket, and what `check_state_proof` returns for the stored keys."""
    _, *parts = decode(ShardProof, data, 6 * 2**20)
    (ownership, records, *_), keys = (check_journal(part, *check_certified(part, zero, trust)) for part in parts)
    expect(ownership.height == keys[0].height, "its two parts are of different heights")
    kind, asked = keys[0].question
    if kind == "key":
        name, bucket = asked[1 : 1 + asked[0]].decode(), bucket_of_stored(asked[1 + asked[0] :])
    else:
        is_one_bucket = tag_of(asked.prefix[2:]) and (asked.after is None or asked.after[:2] == asked.prefix[:2])
        name, bucket = asked.namespace, bucket_of_stored(asked.prefix) if is_one_bucket else None
    if bucket is None:
        raise Wrong("it is not about a stored key, or about stored keys with one tag")
    key = state_key_of(SYSTEM_NAMESPACE, system_key("shard", name))
    expect(ownership.question == ("key", key) and key in records, f"it does not show the shard record of {name}")
    expect(bucket in decode(ShardRecord, records[key][0]).serving, f"this ledger did not serve bucket {bucket}")
    return bucket, keys


# --- Section 33: edits and the members in force ---------------------------------------------------------------------

Replacement = structure(name=Name, organisation=Name, key=option(key32))
SignerRecord = structure(name=Name, organisation=Name, consent=signature64)
KeyConsent = structure(organisation=Name, name=Name, key=key32)


def is_administrators_edit(body: Any, membership: Any) -> bool:
    """Whether the first operation puts the key of an edit by the organisation whose administrator is the sender."""
    name, put = body.operations[0]
    own_keys = (system_key("step", "member", each.name) for each in membership.organisations if each.key == body.sender)
    return name == "put" and put.namespace == SYSTEM_NAMESPACE and put.key in own_keys


def replacement_of(edit: Any) -> tuple[str, str, bytes | None]:
    return edit.name, edit.organisation, edit.new and edit.new.key


def edit_effects(edit: Any) -> list[Any]:
    effects = [
        system_put(system_key("edits", edit.organisation), encode(u64, min(edit.before + 1, 2**64 - 1))),
        system_put(system_key("replaced", edit.listed), encode(Replacement, replacement_of(edit))),
    ]
    if edit.new:
        signer = encode(SignerRecord, (edit.name, edit.organisation, edit.new.consent))
        effects.append(system_put(system_key("signer", edit.new.key), signer))
    return effects


def key_in_force(member: Any, listed: Container[bytes], replacements: dict[bytes, Any]) -> bytes | None:
    """The key with which a listed member is in force, or None if it is left out. `listed` has all members' keys."""
    if member.key not in replacements:
        return member.key
    name, organisation, key = replacements[member.key]
    is_same_member = (name, organisation) == (member.name, member.organisation)
    return key if is_same_member and key not in listed and key not in replacements else None


def with_members_in_force(block: Block, replacements: dict[bytes, Any]) -> Block:
    """A copy of a membership block that has the members in force in place of the listed ones.

    It no longer matches its header, so only execution may use it."""
    members = [
        member._replace(key=key)
        for member in block.membership.members
        if (key := key_in_force(member, block.members, replacements))
    ]
    record = block.record._replace(membership=block.membership._replace(members=members))
    return block._replace(items=(block.change, record))


# --- Sections 23 and 24: execution ----------------------------------------------------------------------------------


class LinkedState(GovernedState):
    """A state with the rules of levels 2 to 4 and 8: system transactions, locks, sharded namespaces and edits."""

    def __init__(self, version: int) -> None:
        super().__init__(version)
        # All of these describe the current block. `replaced` has what the keys that it has changed held before it.
        self.is_linked = False
        self.sharded: set[str] = set()
        self.transactions: list[Transaction] = []
        self.replaced: dict[tuple[str, bytes], Any] = {}
        # Section 33, as before the block: `rotate` by organisation, and the replacements by listed key.
        self.delegations: dict[str, bool] = {}
        self.replacements: dict[bytes, Any] = {}
        # The block's membership block, and its copy with the members in force, which is None while it is out of date.
        self.listed: Any = None
        self.edited: Block | None = None

    def execute(self, header: Any, transactions: list[Transaction], in_force: Block) -> list[Any]:
        self.transactions, self.replaced = transactions, {}
        if self.edited is None or in_force is not self.listed:
            self.listed = in_force
            self.edited = with_members_in_force(in_force, self.replacements)
        outcomes = super().execute(header, transactions, self.edited)
        changed = [key for name, key in self.replaced if name == SYSTEM_NAMESPACE]
        self.is_linked |= b"linked" in changed
        self.sharded |= {key.removeprefix(b"shard/").decode() for key in changed if key.startswith(b"shard/")}
        if b"delegations" in changed:
            self.delegations = dict(self.record(Delegations, "delegations"))
        for key in changed:
            if key.startswith(b"replaced/"):
                listed = bytes.fromhex(key.removeprefix(b"replaced/").decode())
                self.replacements[listed] = self.record(Replacement, "replaced", listed)
                self.edited = None
        return outcomes

    def commit(self, pending: PendingWrites) -> Any:
        for place in pending.changes:
            self.replaced.setdefault(place, self.entries.get(place))
        return super().commit(pending)

    def record(self, kind: Kind, *key: str | bytes) -> Any:
        """The decoded record under a key of the system namespace, or None if it is absent."""
        entry = self.entries.get((SYSTEM_NAMESPACE, system_key(*key)))
        return None if entry is None else decode(kind, entry[0])

    def had_prefix(self, name: str, *prefixes: bytes) -> bool:
        """Whether a key of the namespace `name` had one of the prefixes before the block."""
        places = itertools.chain(self.entries, self.replaced)
        matching = (place for place in places if place[0] == name and place[1].startswith(prefixes))
        return any(self.replaced.get(place, True) for place in matching)

    def block_puts(self, name: str, prefix: bytes) -> bool:
        """Whether a transaction of the block, whatever its outcome, puts a key with the prefix."""
        puts = (each for _, body in self.transactions for kind, each in body.operations if kind == "put")
        return any(put.namespace == name and put.key.startswith(prefix) for put in puts)

    def is_in_use(self, name: str, prefix: bytes) -> bool:
        return self.block_puts(name, prefix) or self.had_prefix(name, prefix)

    def check_unlocked(self, name: str, key: bytes) -> None:
        ensure((SYSTEM_NAMESPACE, lock_key(name, key)) not in self.entries, "locked")

    def has_rules_for(self, operations: list[Any]) -> bool:
        # From level 2 on, ordinary writes go through `commit` too, which notes them in `replaced`.
        return self.level >= 2 or super().has_rules_for(operations)

    def run_with_rules(self, body: Any, version: tuple[int, int], in_force: Block) -> Any:
        name, put = body.operations[0]
        if self.level < 2 or name != "put" or put.namespace != SYSTEM_NAMESPACE:
            return super().run_with_rules(body, version, in_force)
        rules, approved = SystemRules(self, body, version, in_force), decode_or_none(ApprovedSystemRequest, put.value)
        try:
            if put.key.startswith(b"step/"):
                rules.check_step(put.value)
            elif approved and 2 <= SYSTEM_ACTION_LEVELS.get(approved.request.action[0], 1) <= self.level:
                rules.check_request(approved)
            else:
                return super().run_with_rules(body, version, in_force)
            return self.commit(rules.writes())
        except Refusal as refusal:
            return self.refuse(version[1], 0, str(refusal))

    def apply_operation(self, name: str, operation: Any, body: Any, in_force: Block, pending: PendingWrites) -> bool:
        if self.is_linked and name != "require" and operation.namespace != SYSTEM_NAMESPACE:
            self.check_unlocked(operation.namespace, operation.key)
            if name == "put" and self.policies.get(operation.namespace) == "assets":
                balances = level_4_keys(operation, self.level) if self.level >= 4 else []
                for key in computed_keys(operation, to_lock=False) + balances:
                    self.check_unlocked(operation.namespace + COMPANION_SUFFIXES["assets"], key)
        return self.apply_unlocked(name, operation, body, in_force, pending)

    def apply_unlocked(self, name: str, operation: Any, body: Any, in_force: Block, pending: PendingWrites) -> bool:
        """Like `apply_operation`, without the check of locks."""
        if operation.namespace in self.sharded:
            bucket = bucket_of_stored(operation.key)
            ensure(bucket is not None and (name != "put" or len(operation.value) <= 131_072), "not_routed")
            ensure(bucket in self.record(ShardRecord, "shard", operation.namespace).serving, "wrong_shard")
        return super().apply_operation(name, operation, body, in_force, pending)

    def adopt_policy(self, name: str, policy: str, pending: PendingWrites) -> None:
        suffix = COMPANION_SUFFIXES.get(policy, "")
        locks = system_key("lock", name, ""), system_key("lock", name + suffix, "")
        ensure(not (self.is_linked and self.had_prefix(SYSTEM_NAMESPACE, *locks)), "namespace_in_use")
        if suffix and self.level >= 3:
            may_be_sharded = name in self.sharded or self.block_puts(SYSTEM_NAMESPACE, system_key("shard", name))
            ensure(not may_be_sharded, "namespace_in_use")
        super().adopt_policy(name, policy, pending)


class SystemRules:
    """The rules for one system transaction. Each check raises `Refusal`, and none changes the state."""

    def __init__(self, state: LinkedState, body: Any, version: tuple[int, int], in_force: Block) -> None:
        self.state, self.body, self.version, self.in_force = state, body, version, in_force
        self.here, self.now = state.header.network, state.header.time

    def writes(self) -> PendingWrites:
        """The writes of the transaction, once its rule holds."""
        pending = PendingWrites(self.state.entries, self.version)
        for name, operation in self.body.operations:
            if name == "put" and self.state.policies.get(operation.namespace) == "assets":
                asset, (action, content) = decode_or_refuse(Level1Instruction, operation.value)
                companion = operation.namespace + COMPANION_SUFFIXES["assets"]
                books = SettlingBooks(pending, companion, asset, 2**64 - 1 if action == "void" else 0)
                books.apply(decode_or_refuse(InstructionId, operation.key), action, content)
            if name != "require":
                pending.write(operation.namespace, operation.key, operation.value if name == "put" else None)
        return pending

    def link_to(self, network: bytes) -> Any:
        link = self.state.record(LedgerLink, "link", network)
        ensure(link, "not_linked")
        return link

    def prove(self, network: bytes, proof: bytes, kind: Kind, *key: str | bytes) -> Any:
        """The decoded record that `proof` shows under a key of the system namespace of another ledger."""
        try:
            return decode(kind, proven_value(self.link_to(network), system_key(*key), proof, self.state.level))
        except Wrong:
            raise Refusal("not_proven") from None

    # Requests

    def check_request(self, approved: Any) -> None:
        request, (action, content) = approved.request, approved.request.action
        put = system_put(request_key(request.sequence), encode(ApprovedSystemRequest, approved))
        ensure(self.body.operations == [put, *self.request_effects(action, content)], "malformed")
        request_hash = H("governance request", encode(SystemRequest, request))
        check_authorised(approved, request_hash, self.state.header, self.in_force.membership)
        check_sequence(request.sequence, PendingWrites(self.state.entries, self.version))
        if action == "link":
            parameters = self.in_force.membership.parameters
            ensure(content.link.network != self.here, "malformed")
            ensure(parameters.certificates and parameters.state_proofs, "no_proofs")
        elif action == "unlink":
            self.link_to(content.network)
            ensure(not self.state.is_in_use(SYSTEM_NAMESPACE, system_key("open", content.network, "")), "link_in_use")
        elif action == "shard":
            self.check_shard_request(content.namespace, content.ring)
        elif action == "set_ring":
            ensure(self.state.record(ShardRecord, "shard", content.namespace), "not_sharded")
            self.check_ring(content.ring)
        elif action == "allow_controls":
            ensure(self.state.policies.get(content.namespace) == "assets", "not_assets")
        elif action == "set_rules":
            check_not_reserved(content.namespace)
            compile_rules(content.rules, self.state.level)
        elif action == "give_up":
            self.check_give_up(*content)
        elif action == "set_delegations":
            ensure(is_sorted([name for name, _ in content.delegations]), "malformed")
            ensure(len(encode(Delegations, content.delegations)) <= 32_768, "malformed")

    @staticmethod
    def request_effects(action: str, content: Any) -> list[Any]:
        if action == "link":
            return [
                system_put(system_key("link", content.link.network), encode(LedgerLink, content.link)),
                system_put(system_key("contact", content.link.network), encode(Contact, content.contact)),
                system_put(b"linked", b""),
            ]
        if action == "unlink":
            return [system_delete(system_key(record, content.network)) for record in ("link", "contact")]
        if action == "end_intent":
            return []
        if action == "allow_controls":
            return [system_put(system_key("controls", content.namespace), b"")]
        if action == "set_rules":
            return [system_put(system_key("rules", content.namespace), encode(RuleList, content.rules))]
        if action == "set_delegations":
            return [system_put(b"delegations", encode(Delegations, content.delegations))]
        if action == "give_up":
            name, before, buckets, sent, received = content
            record = encode(ShardRecord, (before.serving - buckets, sent, None, received))
            return [
                system_put(system_key("shard", name), record),
                system_delete(system_key("transit", name)),
                system_put(system_key("discard", name, ""), encode(BucketSet, buckets)),
            ]
        effects = [system_put(system_key("ring", content.namespace), encode(Ring, content.ring))]
        if action == "shard":
            record = encode(ShardRecord, (content.serving, 0, None, []))
            effects.append(system_put(system_key("shard", content.namespace), record))
        return effects

    def check_ring(self, ring: Any) -> None:
        ensure(ring.ledgers and is_sorted(ring.ledgers) and self.here in ring.ledgers + ring.former, "malformed")

    def check_shard_request(self, name: str, ring: Any) -> None:
        state = self.state
        ensure(not state.record(ShardRecord, "shard", name), "namespace_in_use")
        ensure(not state.record(Policy, "policy", name) or state.policies.get(name) == "write-once", "policy_exists")
        self.check_ring(ring)
        check_not_reserved(name)
        ensure(not state.is_in_use(name, b""), "namespace_in_use")
        ensure(not state.is_in_use(SYSTEM_NAMESPACE, system_key("lock", name, "")), "namespace_in_use")

    # Steps

    def check_step(self, value: bytes) -> None:
        kind, step = decode_or_refuse(SystemStep, value)
        if kind == "advance":
            put = system_put(system_key("link", step.link.network), encode(LedgerLink, step.link))
            self.check_form(system_key("step", step.link.network), [put])
            self.check_advance(step.link, step.header)
        elif kind == "move":
            ensure(self.state.level >= 3, "malformed")
            self.check_move(step)
        elif kind == "discard":
            ensure(self.state.level >= 6, "malformed")
            self.check_discard(*step)
        elif kind == "edit_member":
            ensure(self.state.level >= 8, "malformed")
            self.check_edit(step)
        else:
            intent = step.intent if kind in ("decide", "finish") else step.signed.intent
            ensure(is_within_limits(intent), "malformed")
            self.check_form(system_key("step", id_of_intent(intent)), self.intent_effects(kind, step, intent))
            if kind == "decide":
                self.check_decide(*step)
            elif kind == "finish":
                self.check_finish(*step)
            else:
                self.check_vote(kind, step)

    def check_form(self, key: bytes, effects: list[Any]) -> None:
        operations = self.body.operations
        ensure(operations == step_operations(key, operations[0][1].value, effects), "malformed")

    def check_advance(self, link: Any, header: Any) -> None:
        known = self.link_to(link.network)
        voters = LinkVoters(known, self.state.level)
        try:
            voters.hear(header)
        except Wrong:
            raise Refusal("not_proven") from None
        ensure(voters.in_force.hash != known.membership.hash, "not_proven")
        ensure((link.membership, link.voters) == (block_id(voters.in_force), voters.electorate), "not_proven")

    # Intents

    def intent_effects(self, kind: str, step: Any, intent: Any) -> list[Any]:
        if kind == "execute":
            return execute_effects(intent, self.here)
        if kind == "refuse":
            return [put_status(intent, "refused", step.code)]
        if kind == "decide":
            return [put_decision(intent, step.decision)]
        intent_id = id_of_intent(intent)
        open_key, locks = system_key("open", intent.home, intent_id), [lock_key(*at) for at in self.locked_keys(intent)]
        if kind == "prepare":
            opened = system_put(open_key, encode(SignedIntent, step.signed))
            return [put_status(intent, "prepared"), opened, *(system_put(lock, intent_id) for lock in locks)]
        released = [system_delete(key) for key in [open_key, *locks]]
        if step.decision == "commit":
            return [put_status(intent, "committed"), *released, *operations_on(intent, self.here)]
        return [put_status(intent, "rolled_back"), *released]

    def locked_keys(self, intent: Any) -> list[tuple[str, bytes]]:
        """The namespace and the key of everything that the intent locks here, in order."""
        places = set()
        for name, operation in operations_on(intent, self.here):
            kind, _ = self.state.kinds.get(operation.namespace, (None, None))
            if kind == ".balance" and name == "require" and operation.condition[0] != "absent":
                record = decode_or_none(RecordKey, operation.key)
                if record and record[0] == "asset":
                    continue
            if kind != "system":
                places.add((operation.namespace, operation.key))
            if kind == "owned":
                places.add((operation.namespace + COMPANION_SUFFIXES[kind], operation.key))
            elif kind == "assets" and name == "put":
                companion = operation.namespace + COMPANION_SUFFIXES[kind]
                places |= {(companion, key) for key in computed_keys(operation, to_lock=True)}
        return sorted(places, key=lambda place: state_key_of(*place))

    def status_here(self, intent: Any) -> str | None:
        record = self.state.record(StatusRecord, "intent", id_of_intent(intent))
        return None if record is None else str(record.status[0])

    def check_vote(self, kind: str, step: Any) -> None:
        """The rule of an execute, a prepare or a refuse."""
        intent = step.signed.intent
        ensure(kind == "refuse" or (kind == "prepare") == bool(other_ledgers(intent)), "malformed")
        ensure(self.here in ledgers_of(intent), "wrong_network")
        ensure(is_complete(step.signed), "not_signed")
        ensure(self.status_here(intent) is None, "intent_known")
        try:
            self.check_acceptable(intent)
        except Refusal as refusal:
            if kind != "refuse":
                raise
            ensure(step.code == str(refusal), "not_refused")
        else:
            ensure(kind != "refuse", "not_refused")

    def check_acceptable(self, intent: Any) -> None:
        state, members, others = self.state, self.in_force.members, other_ledgers(intent)
        ensure(self.now < intent.deadline, "intent_expired")
        ensure(intent.deadline - self.now <= 86_400_000, "deadline_too_far")
        if others:
            ensure(state.is_linked, "not_linked")
            for network in others if self.here == intent.home else [intent.home]:
                self.link_to(network)
        legs = [leg for leg in intent.legs if leg.network == self.here]
        for leg in legs:
            ensure(leg.signer in members, "unknown_signer")
            for name, operation in leg.operations:
                ensure(state.has_grant(members[leg.signer], name, operation.namespace, self.in_force), "no_grant")
                ensure(not state.is_read_only(name, operation.namespace), "read_only")
        if state.is_linked:
            parties = [members[leg.signer] for leg in intent.legs if leg.signer in members]
            for place in self.locked_keys(intent):
                ensure(not others or any(self.may_lock(party, *place) for party in parties), "no_consent")
                ensure(not others or state.level < 4 or self.is_lockable(intent, *place), "no_consent")
                state.check_unlocked(*place)
        discarded = PendingWrites(state.entries, self.version, operations_on(intent, self.here), state.level)
        bodies = [self.body._replace(sender=leg.signer, operations=leg.operations, memo=b"") for leg in legs]
        operations = [(name, operation, body) for body in bodies for name, operation in body.operations]
        for name, operation, body in operations:
            if name == "put" and state.policies.get(operation.namespace) == "assets":
                decode_or_refuse(Level1Instruction, operation.value)
            ensure(state.apply_unlocked(name, operation, body, self.in_force, discarded), "condition_failed")
        for name, operation, body in operations:
            state.run_triggered(name, operation, body, self.in_force, discarded)

    def is_lockable(self, intent: Any, name: str, key: bytes) -> bool:
        """Section 25: False for a frozen account's balance, and for a hold's record that no leg here writes."""
        kind, base = self.state.kinds.get(name, (None, name))
        variant, content = (kind == ".balance" and decode_or_none(RecordKey, key)) or (None, None)
        if variant == "account":
            status = self.state.entries.get((name, encode(RecordKey, ("status", content))))
            return status is None or decode(AccountStatus, status[0]) not in FROZEN_STATUSES
        puts = (each for verb, each in operations_on(intent, self.here) if (verb, each.namespace) == ("put", base))
        return variant != "hold" or any(key in computed_keys(put, to_lock=True) for put in puts)

    def may_lock(self, signer: Any, name: str, key: bytes) -> bool:
        owner = self.owner_of(name, key)
        return self.state.has_grant(signer, "put", name, self.in_force) and (not owner or acts_for(signer, owner))

    def owner_of(self, name: str, key: bytes) -> Any:
        """The owner whose consent a lock on the key needs, or None."""
        kind, base = self.state.kinds.get(name, (None, name))
        if kind in ("owned", ".owner"):
            entry = self.state.entries.get((base + COMPANION_SUFFIXES["owned"], key))
            return entry and decode(Owner, entry[0])
        if kind == "assets" and (instruction_id := decode_or_none(InstructionId, key)):
            return instruction_id.owner
        if kind == ".balance" and (record := decode_or_none(RecordKey, key)) and record[0] in ("account", "hold"):
            if record[0] == "account":
                return record[1].account.owner
            hold = (entry := self.state.entries.get((name, key))) and decode(OpenHold, entry[0])
            return hold.payment.payee.owner if hold and self.now < hold.deadline else record[1].owner
        return None

    def check_decide(self, intent: Any, decision: str, proofs: list[Any]) -> None:
        intent_id, others, proving = id_of_intent(intent), other_ledgers(intent), [network for network, _ in proofs]
        ensure(self.here == intent.home, "wrong_network")
        ensure(not self.state.record(DecisionRecord, "decision", intent_id), "already_decided")
        if decision == "commit":
            ensure(proving == others, "malformed")
            ensure(self.now < intent.deadline, "intent_expired")
            ensure(self.here not in ledgers_of(intent) or self.status_here(intent) == "prepared", "not_prepared")
        elif proofs:
            ensure(len(proving) == 1 and proving[0] in others, "malformed")
        else:
            ensure(self.now >= intent.deadline or self.status_here(intent) == "refused", "not_refused")
        wanted = "prepared" if decision == "commit" else "refused"
        for network, proof in proofs:
            ensure(self.prove(network, proof, StatusRecord, "intent", intent_id).status[0] == wanted, "not_" + wanted)

    def check_finish(self, intent: Any, decision: str, authority: tuple[str, Any]) -> None:
        intent_id, (kind, content) = id_of_intent(intent), authority
        ensure(self.status_here(intent) == "prepared", "not_prepared")
        ensure((kind == "home") == (self.here == intent.home), "malformed")
        if kind == "request":
            approved = self.state.record(ApprovedSystemRequest, request_key(content).decode())
            ensure(approved and approved.request.action == ("end_intent", (intent_id, decision)), "not_proven")
            return
        if kind == "home":
            record = self.state.record(DecisionRecord, "decision", intent_id)
        else:
            record = self.prove(intent.home, content, DecisionRecord, "decision", intent_id)
        ensure(record and record.decision == decision, "not_proven")

    # Moves

    def check_move(self, move: Any) -> None:
        name, batch = move.namespace, self.batch_of(move)
        self.check_form(system_key("step", "move", name), self.move_effects(move, batch))
        ensure(len(encode(listing(Operation), self.body.operations[3:])) <= 204_800, "malformed")
        own = self.state.record(ShardRecord, "shard", name)
        ensure(own, "not_sharded")
        ensure(self.state.record(BucketSet, "discard", name, "") is None, "out_of_turn")
        ring = self.state.record(Ring, "ring", name)
        if move.kind == "freeze":
            ensure(move.record == self.after_freeze(move, own, ring), "out_of_turn")
            return
        theirs = self.prove(move.peer, move.proof, ShardRecord, "shard", name)
        if move.kind == "receive":
            ensure(move.peer in ring.ledgers + ring.former, "not_planned")
            ensure(move.record == self.after_receive(move.peer, own, theirs, batch), "out_of_turn")
            return
        ensure(own.outgoing and own.outgoing.target == move.peer, "out_of_turn")
        ensure(dict(theirs.received).get(self.here, 0) == own.sent, "out_of_turn")
        ensure((own.outgoing.stage[0] == "emptied") == (move.kind == "close"), "out_of_turn")
        if move.kind == "close":
            ensure(move.record == own._replace(outgoing=None), "out_of_turn")
        else:
            self.check_ship(move, own, batch)

    def batch_of(self, move: Any) -> Any:
        """The batch that the effects of a move carry. `check_form` then checks that they carry nothing else."""
        puts = [operation for name, operation in self.body.operations[3:] if name == "put"]
        if move.kind == "ship" and puts:
            return decode_or_refuse(Batch, puts[0].value)
        return [(put.key, put.value) for put in puts] if move.kind == "receive" else []

    @staticmethod
    def move_effects(move: Any, batch: list[Any]) -> list[Any]:
        name, transit = move.namespace, system_key("transit", move.namespace)
        effects = [system_put(system_key("shard", name), encode(ShardRecord, move.record))]
        if move.kind == "ship":
            effects.append(system_put(transit, encode(Batch, batch)) if batch else system_delete(transit))
            return effects + [("delete", (name, key)) for key, _ in batch]
        return effects + [("put", (name, key, value)) for key, value in batch]

    def after_freeze(self, move: Any, own: Any, ring: Any) -> Any:
        """Checks a freeze, and returns the shard record that it must put."""
        ensure(self.prove(move.peer, move.proof, Ring, "ring", move.namespace) == ring, "not_planned")
        ensure(move.record.outgoing, "out_of_turn")
        buckets = move.record.outgoing.buckets
        ensure(planned_ledgers(ring, buckets) <= {move.peer}, "not_planned")
        ensure(not own.outgoing and buckets and is_sorted(buckets) and own.serving.issuperset(buckets), "out_of_turn")
        outgoing = move.peer, buckets, ("frozen", None)
        return own._replace(serving=own.serving.difference(buckets), sent=own.sent + 1, outgoing=outgoing)

    def after_receive(self, peer: bytes, own: Any, theirs: Any, batch: list[Any]) -> Any:
        """Checks a receive, and returns the shard record that it must put."""
        ensure(theirs.outgoing, "out_of_turn")
        (target, buckets, (stage, batch_hash)), received = theirs.outgoing, dict(own.received)
        ensure(target == self.here and own.serving.isdisjoint(buckets), "out_of_turn")
        ensure(theirs.sent > received.get(peer, 0), "out_of_turn")
        if stage == "shipped":
            is_shipped = H("shard batch", encode(Batch, batch)) == batch_hash
            ensure(is_shipped and is_batch_within(batch, buckets), "out_of_turn")
        else:
            ensure(not batch, "out_of_turn")
        serving = own.serving.union(buckets) if stage == "emptied" else own.serving
        return own._replace(serving=serving, received=sorted({**received, peer: theirs.sent}.items()))

    def check_ship(self, move: Any, own: Any, batch: list[Any]) -> None:
        """The rest of the rule of a ship whose move is confirmed."""
        state, name, buckets = self.state, move.namespace, own.outgoing.buckets
        stage = ("shipped", H("shard batch", encode(Batch, batch))) if batch else ("emptied", None)
        expected = own._replace(sent=own.sent + 1, outgoing=own.outgoing._replace(stage=stage))
        ensure(is_batch_within(batch, buckets) and move.record == expected, "out_of_turn")
        for key, value in batch:
            state.check_unlocked(name, key)
            ensure(is_met(("value", value), state.entries.get((name, key))), "condition_failed")
        if not batch:
            self.check_emptied(name, buckets)

    def check_emptied(self, name: str, buckets: list[int]) -> None:
        state, starts = self.state, [bucket.to_bytes(2, "big") for bucket in buckets]
        locks = [system_key("lock", name, start, "") for start in starts]
        ensure(not (state.had_prefix(name, *starts) or state.had_prefix(SYSTEM_NAMESPACE, *locks)), "not_empty")

    # Giving up buckets (section 30)

    def check_give_up(self, name: str, before: Any, buckets: frozenset[int], sent: int, received: list[Any]) -> None:
        ensure(self.state.record(ShardRecord, "shard", name) == before, "out_of_turn")
        ensure(self.state.record(BucketSet, "discard", name, "") is None, "out_of_turn")
        ensure(not self.state.had_prefix(SYSTEM_NAMESPACE, system_key("discard", name, "")), "out_of_turn")
        moving, numbers = set(before.outgoing.buckets if before.outgoing else []), dict(received)
        ensure(buckets and buckets - before.serving == moving, "malformed")
        ensure(is_sorted([network for network, _ in received]) and sent >= before.sent, "malformed")
        ensure(all(numbers.get(network, 0) >= number for network, number in before.received), "malformed")

    def check_discard(self, name: str, done: list[int], rest: frozenset[int]) -> None:
        key, stale = system_key("discard", name, ""), [operation.key for _, operation in self.body.operations[3:]]
        effect = system_put(key, encode(BucketSet, rest)) if rest else system_delete(key)
        self.check_form(system_key("step", "discard", name), [effect, *(("delete", (name, each)) for each in stale)])
        ensure(is_sorted(done) and all(bucket_of_stored(each) in rest for each in stale), "malformed")
        ensure(self.state.had_prefix(SYSTEM_NAMESPACE, key) and rest.isdisjoint(done), "out_of_turn")
        ensure(self.state.record(BucketSet, key.decode()) == rest.union(done), "out_of_turn")
        self.check_emptied(name, done)

    # Edits of members (section 33)

    def check_edit(self, edit: Any) -> None:
        state, organisation = self.state, edit.organisation
        self.check_form(system_key("step", "member", organisation), edit_effects(edit))
        ensure((organisation, self.body.sender) in state.listed.membership.organisations, "not_approved")
        ensure(organisation in state.delegations, "not_approved")
        ensure((state.record(u64, "edits", organisation) or 0) == edit.before, "wrong_sequence")
        ensure((SYSTEM_NAMESPACE, system_key("edits", organisation)) not in state.replaced, "wrong_sequence")
        # Not `in_force`, which lacks revoked members and has the new keys of others.
        member = state.listed.members.get(edit.listed)
        ensure(member and (member.name, member.organisation) == (edit.name, organisation), "not_own_member")
        ensure(state.replacements.get(edit.listed) != replacement_of(edit), "not_own_member")
        if edit.new:
            ensure(state.delegations[organisation], "not_delegated")
            self.check_new_key(organisation, edit.name, *edit.new)

    def check_new_key(self, organisation: str, name: str, key: bytes, consent: bytes) -> None:
        state, membership = self.state, self.state.listed.membership
        message = H("key consent", encode(KeyConsent, (organisation, name, key)))
        ensure(is_sound_key(key) and verify(key, message, consent), "key_not_proven")
        holders = itertools.chain(membership.members, membership.organisations, membership.nodes, membership.outgoing)
        ensure(all(holder.key != key for holder in holders), "key_in_use")
        ensure(key not in state.replacements and not state.record(SignerRecord, "signer", key), "key_in_use")


# --- Section 27: the values of the rule language --------------------------------------------------------------------


class CompileError(Exception):
    """A check does not compile."""


class EvaluationError(Exception):
    """An error of the rule language, which `&&`, `||`, `all` and `exists` can absorb."""


def compiles_if(condition: object) -> None:
    if not condition:
        raise CompileError


def evaluates_if(condition: object) -> None:
    if not condition:
        raise EvaluationError


class CelString(bytes):
    """A string as UTF-8, in which its weight and its order are defined."""


class CelList(list[Any]):
    """A list. It stores its weight, since a comparison of a few steps may ask for that of a large value."""

    def __init__(self, elements: Iterable[Any]) -> None:
        super().__init__(elements)
        self.weight, self.depth = measure(self)


class CelMap(dict[Any, tuple[Any, Any]]):
    """A map. It holds each (key, value) under `lookup_key(key)`, in key order."""

    def __init__(self, entries: list[tuple[Any, Any]]) -> None:
        evaluates_if(all(type(key) in (bool, int, CelString) for key, _ in entries))
        super().__init__(sorted({lookup_key(key): (key, value) for key, value in entries}.items()))
        evaluates_if(len(self) == len(entries))
        self.weight, self.depth = measure([part for entry in entries for part in entry])


CEL_TYPES = {
    "null_type": type(None), "bool": bool, "int": int, "decimal": Decimal, "string": CelString, "bytes": bytes,
    "list": CelList, "map": CelMap, "type": type,
}
# Two values have an order if their types have the same rank. The ranks also give the key order.
CEL_RANKS = {bool: 0, int: 1, Decimal: 1, CelString: 2, bytes: 3}


def weight_of(value: Any) -> int:
    return 1 + len(value) // 16 if isinstance(value, bytes) else getattr(value, "weight", 1)


def measure(contents: list[Any]) -> tuple[int, int]:
    """The weight and the depth of a list or map with these contents."""
    return 1 + sum(map(weight_of, contents)), 1 + max((getattr(each, "depth", 0) for each in contents), default=0)


def lookup_key(value: Any) -> Any:
    """A key for a `dict` that keeps `true` and 1 apart. None for a value of a type without an order."""
    return (CEL_RANKS[type(value)], value) if type(value) in CEL_RANKS else None


def typed(value: Any, *types: type) -> Any:
    """Returns `value` if it has exactly one of the types, and is an evaluation error otherwise."""
    evaluates_if(type(value) in types)
    return value


def are_equal(a: Any, b: Any) -> bool:
    if type(a) is type(b) is CelList:
        return len(a) == len(b) and all(map(are_equal, a, b))
    if type(a) is type(b) is CelMap:
        return a.keys() == b.keys() and all(are_equal(a[key][1], b[key][1]) for key in a)
    return bool(lookup_key(a) == lookup_key(b)) if type(a) in CEL_RANKS else a is b


def checked_int(number: int) -> int:
    evaluates_if(-(2**63) <= number < 2**63)
    return number


def make_decimal(coefficient: int, exponent: int = 0) -> Decimal:
    """`Decimal` only stores and compares here, which is exact. Its arithmetic would round."""
    evaluates_if(abs(coefficient) < 10**38)
    if coefficient == 0:
        return Decimal(0)
    while coefficient % 10 == 0:
        coefficient, exponent = coefficient // 10, exponent + 1
    evaluates_if(abs(exponent) <= 400)
    return Decimal(f"{coefficient}e{exponent}")


def decimal_parts(number: Any) -> tuple[int, int]:
    """The coefficient and the exponent of a decimal or an int."""
    sign, digits, exponent = (make_decimal(number) if type(number) is int else typed(number, Decimal)).as_tuple()
    return int("-" * sign + "".join(map(str, digits))), int(exponent)


def calculate(symbol: str, a: Any, b: Any) -> Any:
    """Applies one of `+ - * / %` to two numbers."""
    if symbol in "/%":
        evaluates_if(type(a) is type(b) is int and b != 0)
        quotient = checked_int(abs(a) // abs(b) * (1 if (a < 0) == (b < 0) else -1))
        return quotient if symbol == "/" else a - quotient * b
    apply = {"+": operator.add, "-": operator.sub, "*": operator.mul}[symbol]
    if type(a) is type(b) is int:
        return checked_int(apply(a, b))
    (a, a_exponent), (b, b_exponent) = decimal_parts(a), decimal_parts(b)
    if symbol == "*":
        return make_decimal(a * b, a_exponent + b_exponent)
    exponent = min(a_exponent, b_exponent)
    a, b = a * 10 ** (a_exponent - exponent), b * 10 ** (b_exponent - exponent)
    evaluates_if(max(abs(a), abs(b)) < 10**38)
    return make_decimal(apply(a, b), exponent)


def matched_groups(pattern: str, string: str) -> tuple[str, ...]:
    """The groups of a match of the whole string. No match is an evaluation error."""
    if found := re.fullmatch(pattern, string, re.ASCII):
        return found.groups("")
    raise EvaluationError


def read_long_int(string: str) -> int:
    """Reads a signed integer of any length, unlike `int`. It keeps 21 digits, which are enough to exceed 64 bits."""
    sign, digits = matched_groups(r"([+-]?)(\d+)", string)
    return int(sign + "0" + digits.lstrip("0")[:21])


def read_decimal(string: str) -> Decimal:
    sign, whole, fraction, exponent = matched_groups(r"(-?)(0|[1-9]\d*)(?:\.(\d+))?(?:[eE]([+-]?\d+))?", string)
    digits = (whole + fraction).rstrip("0")
    coefficient = int(sign + "0" + digits.lstrip("0")[:39])
    return make_decimal(coefficient, read_long_int(exponent or "0") + len(whole) - len(digits))


def cel_value(value: Any) -> Any:
    """Converts the Python strings, lists and dictionaries in `value`."""
    if type(value) is dict:
        return cel_map(value.items())
    if type(value) is list:
        return CelList(map(cel_value, value))
    return CelString(value.encode()) if type(value) is str else value


def cel_map(entries: Iterable[tuple[str, Any]]) -> CelMap:
    return CelMap([(cel_value(name), cel_value(value)) for name, value in entries])


def read_json(data: bytes) -> Any:
    """The value of a JSON text, or None if it is invalid, as `null` itself is."""

    def read_int(string: str) -> int | Decimal:
        return number if -(2**63) <= (number := read_long_int(string)) < 2**63 else read_decimal(string)

    # `read_decimal` refuses the constants NaN and Infinity, and `cel_value` cannot encode a lone surrogate.
    decoder = json.JSONDecoder(
        object_pairs_hook=cel_map, parse_int=read_int, parse_float=read_decimal, parse_constant=read_decimal
    )
    try:
        value = cel_value(decoder.decode(data.decode()))
    except (EvaluationError, RecursionError, ValueError):
        return None
    return value if getattr(value, "depth", 0) <= 32 else None


def to_int(value: Any) -> int:
    return checked_int(read_long_int(value.decode()) if type(value) is CelString else int(typed(value, int, Decimal)))


def to_decimal(value: Any) -> Decimal:
    return read_decimal(value.decode()) if type(value) is CelString else make_decimal(*decimal_parts(value))


def to_string(value: Any) -> CelString:
    if isinstance(value, bytes):
        evaluates_if(value.decode(errors="ignore").encode() == value)
        return CelString(value)
    return CelString((f"{value:f}" if type(value) is Decimal else str(typed(value, bool, int)).lower()).encode())


def to_bool(value: Any) -> bool:
    if type(value) is bool:
        return value
    return matched_groups("(1|t|true|True|TRUE)|0|f|false|False|FALSE", typed(value, CelString).decode()) != ("",)


def unix_ms(value: Any) -> int:
    clock = r"([01]\d|2[0-3]):([0-5]\d)"
    form = rf"(\d\d\d\d)-(\d\d)-(\d\d)(?:T{clock}:([0-5]\d)(?:\.(\d{{1,9}}))?(?:Z|([+-]){clock}))?"
    *written, fraction, sign, hours, minutes = matched_groups(form, typed(value, CelString).decode())
    year, month, day, hour, minute, second = (int("0" + field) for field in written)
    try:
        days = (datetime(year, month, day) - datetime(1970, 1, 1)).days
    except ValueError:
        raise EvaluationError from None
    hour, minute = hour - int(sign + "0" + hours), minute - int(sign + "0" + minutes)
    return (((days * 24 + hour) * 60 + minute) * 60 + second) * 1000 + int((fraction + "000")[:3])


# --- Section 27: patterns -------------------------------------------------------------------------------------------

# Each range of characters is a string of its first and its last one.
PATTERN_SETS = {r"\d": ["09"], r"\w": ["09", "AZ", "az", "__"], r"\s": ["\t\n", "\f\r", "  "]}
PATTERN_ESCAPED = r"\\[!-/:-@\[-`{-~]"
PATTERN_SINGLE = rf"({PATTERN_ESCAPED}|[^\\\[\]{{}}-])"
PATTERN_COUNT = "(0|[1-9][0-9]{0,2})"


def merged_ranges(ranges: list[str]) -> list[str]:
    """Joins ranges that overlap or touch. From level 6, no step pays for the number of a class's ASCII items."""
    merged: list[str] = []
    for first, last in sorted(ranges):
        if merged and ord(first) <= ord(merged[-1][1]) + 1:
            merged[-1] = merged[-1][0] + max(merged[-1][1], last)
        else:
            merged.append(first + last)
    return merged


class CelPattern:
    """The pattern of a `matches`. It simulates Thompson's automaton, because `re` can take exponential time.

    An atom is an anchor, a class as (is negated, ranges), or a group as a list of branches. A branch is a list of
    (atom, least count, greatest count or None)."""

    def __init__(self, source: str, level: int = 5) -> None:
        self.source, self.at, self.level = source, 0, level
        self.branches, self.size = self.read_group(0)
        compiles_if(self.at == len(source) and self.size <= 1024)

    def take(self, form: str) -> Any:
        found = re.compile(form).match(self.source, self.at)
        self.at = found.end() if found else self.at
        return found

    def read_group(self, depth: int) -> tuple[list[Any], int]:
        """Reads up to a `)` or the end. Returns the branches and their size."""
        compiles_if(depth <= 32)
        branches: list[Any] = [[]]
        total = 0
        while not self.take(r"(?=\))|\Z"):
            size = 1
            if self.take(r"\|"):
                branches.append([])
            elif anchor := self.take("[$^]"):
                branches[-1].append((anchor[0], 1, 1))
            else:
                atom, size = self.read_atom(depth)
                least, most, size = self.read_repeat(size, overhead=int(self.level < 6 or type(atom) is list))
                branches[-1].append((atom, least, most))
            total += size
        return branches, total

    def read_atom(self, depth: int) -> tuple[Any, int]:
        if self.take(r"\((\?:)?" if self.level >= 6 else r"\("):
            branches, size = self.read_group(depth + 1)
            compiles_if(self.take(r"\)"))
            return branches, size + 1
        if opening := self.take(r"\[\^?"):
            items = [self.read_item(hyphen="-")]
            while not self.take(r"\]"):
                items.append(self.read_item(hyphen=r"-(?=\])"))
            spans = [span for item in items for span in item]
            size = max(1, sum(not span.isascii() for span in spans)) if self.level >= 6 else len(items)
            return (opening[0] == "[^", merged_ranges(spans)), size
        found = self.take(rf"\\[dws]|{PATTERN_ESCAPED}|[^\\\]{{}}*+?]")
        compiles_if(found)
        return (True, ["\n\n"]) if found[0] == "." else (False, PATTERN_SETS.get(found[0], [found[0][-1] * 2])), 1

    def read_item(self, hyphen: str) -> list[str]:
        """Reads an item of a class. `hyphen` matches a `-` that may stand for itself here."""
        if found := self.take(rf"\\[dws]|{hyphen}"):
            return PATTERN_SETS.get(found[0], ["--"])
        found = self.take(f"{PATTERN_SINGLE}(?:-{PATTERN_SINGLE})?")
        compiles_if(found and found[1][-1] <= found[0][-1])
        return [found[1][-1] + found[0][-1]]

    def read_repeat(self, size: int, overhead: int) -> tuple[int, int | None, int]:
        """Returns the least and the greatest count of an atom of this size, and its size with the repeat.

        In braces, each copy of the atom adds `overhead` to that size."""
        if found := self.take("[*+?]"):
            return int(found[0] == "+"), 1 if found[0] == "?" else None, size + 1
        if found := self.take(rf"\{{{PATTERN_COUNT}(,{PATTERN_COUNT}?)?\}}"):
            least, greatest = int(found[1]), int(found[3] or found[1])
            compiles_if(least <= greatest <= 256)
            return least, None if found[2] == "," else greatest, (size + overhead) * max(1, greatest)
        return 1, 1, size

    def automaton(self) -> list[tuple[Any, list[int]]]:
        """Each state's class, anchor or None, and its successors. The last state is the start, and state 0 accepts."""
        states: list[tuple[Any, list[int]]] = [(None, [])]

        def state(test: Any, successors: list[int]) -> int:
            states.append((test, successors))
            return len(states) - 1

        def prepend(atom: Any, rest: int) -> int:
            if type(atom) is list:
                return state(None, [functools.reduce(repeat, reversed(branch), rest) for branch in atom])
            return state(atom, [rest])

        def repeat(rest: int, piece: Any) -> int:
            atom, least, most = piece
            for copy in range(max(1, least) if most is None else most):
                exits = [rest]
                start = prepend(atom, state(None, exits))
                if most is None and copy == 0:
                    exits.append(start)
                rest = start if copy < least else state(None, [start, rest])
            return rest

        prepend(self.branches, 0)
        return states

    def is_found_in(self, string: str) -> bool:
        states = self.automaton()
        advanced: list[int] = []
        for at in range(len(string) + 1):
            pending, advanced, reached = [len(states) - 1, *advanced], [], set()
            while pending:
                if (index := pending.pop()) in reached:
                    continue
                reached.add(index)
                test, successors = states[index]
                if type(test) is tuple:
                    if at < len(string) and any(first <= string[at] <= last for first, last in test[1]) != test[0]:
                        advanced += successors
                elif test is None or at == (0 if test == "^" else len(string)):
                    pending += successors
            if 0 in reached:
                return True
        return False


# --- Section 27: syntax ---------------------------------------------------------------------------------------------

CEL_TOKEN = re.compile(
    r"[ \t\n\f\r]+|//[^\n]*"
    r"""|(?P<text>(?P<bytes>[bB])?(?P<raw>[rR])?(?P<quote>(?>'{3}|"{3}|'|"))"""
    r"(?P<quoted>(?(raw).|(?:\\.|[^\\]))*?)(?P=quote))"
    r"|(?P<int>0x[0-9a-fA-F]+|\d+)"
    r"|(?P<symbol>(?:true|false|null|in)\b|[<>=!]=|&&|\|\||[-()\[\]{}.,:?+*/%!<>])"
    r"|(?P<word>\w+)"
    r"|(?P<invalid>.)",
    re.ASCII | re.DOTALL,
)
CEL_ESCAPE = re.compile(rb"""\\([abfnrtv\\?"'`]|[0-3][0-7]{2}|[xX][0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8})?""")
CEL_CONSTANTS = {"true": True, "false": False, "null": None}
CEL_RESERVED = set(
    "as break const continue double else for function if import let loop namespace package return uint var void "
    "while".split()
)
CEL_PRECEDENCE = {
    symbol: level
    for level, symbols in enumerate(["||", "&&", "== != < <= > >= in", "+ -", "* / %"])
    for symbol in symbols.split()
}
CEL_MACROS = "all", "exists", "exists_one", "filter", "map"
# The number of operands of each call without a receiver, and with one, which counts.
CEL_FUNCTIONS = {
    "has": 1, "type": 1, "dyn": 1, "size": 1, "int": 1, "decimal": 1, "string": 1, "bytes": 1, "bool": 1, "unix_ms": 1,
    "matches": 2, "get": 2, "raw": 2,
}
CEL_METHODS = {"size": 1, "contains": 2, "startsWith": 2, "endsWith": 2, "split": 2, "matches": 2}
LEVEL_6_FUNCTIONS = CEL_FUNCTIONS | {"sha256": 1, "changes": 2, "paid": 4}
LEVEL_6_METHODS = CEL_METHODS | {"lowerAscii": 1, "upperAscii": 1, "sum": 1, "distinct": 1}

# `kind` is an operator, the name of a call, or a word such as "literal". `content` is a literal's value, the name of a
# field or a variable, or a pattern.
Expression = namedtuple("Expression", "kind operands content depth")


def text_literal(token: re.Match[str]) -> bytes:
    def unescape(found: re.Match[bytes]) -> bytes:
        compiles_if(escape := found[1])
        if len(escape) == 1:
            return escape.translate(bytes.maketrans(b"abfnrtv", b"\a\b\f\n\r\t\v"))
        code = int(escape, 8) if escape.isdigit() else int(escape[1:], 16)
        compiles_if(len(escape) == 3 if token["bytes"] else code < 0xD800 or 0xE000 <= code <= 0x10FFFF)
        return bytes([code]) if token["bytes"] else chr(code).encode()

    quoted = token["quoted"].encode()
    compiles_if(len(token["quote"]) == 3 or not re.search(b"[\n\r]", quoted))
    return (bytes if token["bytes"] else CelString)(quoted if token["raw"] else CEL_ESCAPE.sub(unescape, quoted))


def make_node(kind: str, operands: list[Expression], content: Any = None) -> Expression:
    return Expression(kind, operands, content, 1 + max((operand.depth for operand in operands), default=0))


class CelParser:
    """A recursive descent parser. A token's kind is its text for punctuation and keywords, and otherwise its group."""

    def __init__(self, source: str, variables: Container[str], level: int = 5) -> None:
        self.tokens = [token for token in CEL_TOKEN.finditer(source) if token.lastgroup]
        self.kinds = [token["symbol"] or str(token.lastgroup) for token in self.tokens] + ["end"]
        self.at, self.nesting, self.variables, self.protocol_level = 0, 0, variables, level
        self.functions = LEVEL_6_FUNCTIONS if level >= 6 else CEL_FUNCTIONS
        self.methods = LEVEL_6_METHODS if level >= 6 else CEL_METHODS
        self.macro_variables: list[str] = []

    def is_next(self, *kinds: str) -> bool:
        return tuple(self.kinds[self.at : self.at + len(kinds)]) == kinds

    def take(self, kind: str) -> Any:
        """Consumes and returns the next token if it is of this kind."""
        if not self.is_next(kind):
            return None
        self.at += 1
        return self.tokens[self.at - 1]

    def need(self, kind: str) -> str:
        compiles_if(self.is_next(kind))
        return str(self.take(kind)[0])

    def expression(self) -> Expression:
        self.nesting += 1
        compiles_if(self.nesting <= 64)
        node = self.binary(0)
        if self.take("?"):
            chosen = self.binary(0)
            self.need(":")
            node = make_node("?", [node, chosen, self.expression()])
        self.nesting -= 1
        return node

    def binary(self, level: int) -> Expression:
        node = self.unary()
        while CEL_PRECEDENCE.get(symbol := self.kinds[self.at], -1) >= level:
            node = make_node(self.need(symbol), [node, self.binary(CEL_PRECEDENCE[symbol] + 1)])
        return node

    def unary(self) -> Expression:
        symbol, count = "!" if self.is_next("!") else "-", 0
        while not self.is_next("-", "int") and self.take(symbol):
            count += 1
        node = self.member()
        for _ in range(count):
            node = make_node("!" if symbol == "!" else "negate", [node])
        return node

    def member(self) -> Expression:
        node = self.primary()
        while True:
            if self.take("["):
                node = make_node("index", [node, self.expression()])
                self.need("]")
            elif self.take("."):
                name = self.need("word")
                node = self.call(name, [node]) if self.take("(") else make_node("select", [node], cel_value(name))
            else:
                return node

    def primary(self) -> Expression:
        if self.take("("):
            node = self.expression()
            self.need(")")
            return node._replace(depth=node.depth + 1)
        if self.take("["):
            return make_node("[]", self.contents("]"))
        if self.take("{"):
            return make_node("{}", self.contents("}"))
        if token := self.take("word"):
            return self.call(token[0], []) if self.take("(") else self.name(token[0])
        if token := self.take("text"):
            return make_node("literal", [], text_literal(token))
        if (kind := self.kinds[self.at]) in CEL_CONSTANTS:
            return make_node("literal", [], CEL_CONSTANTS[self.need(kind)])
        digits = ("-" if self.take("-") else "") + self.need("int")
        number = int(digits, 16 if "x" in digits else 10)
        compiles_if(-(2**63) <= number < 2**63)
        return make_node("literal", [], number)

    def contents(self, closing: str) -> list[Expression]:
        """Reads arguments, elements, or alternating keys and values, and the closing bracket."""
        nodes = []
        while not self.take(closing):
            nodes.append(self.expression())
            if closing == "}":
                self.need(":")
                nodes.append(self.expression())
            compiles_if(self.is_next(closing) or (self.take(",") and not self.is_next(")")))
        return nodes

    def name(self, name: str) -> Expression:
        compiles_if(name not in CEL_RESERVED)
        if name in self.macro_variables or name in self.variables:
            return make_node("name", [], name)
        compiles_if(name in CEL_TYPES)
        return make_node("literal", [], CEL_TYPES[name])

    def call(self, name: str, receiver: list[Expression]) -> Expression:
        if receiver and name in CEL_MACROS:
            self.macro_variables.append(self.need("word"))
            self.need(",")
            body, variable = self.contents(")"), self.macro_variables.pop()
            compiles_if(len(body) == 1 and variable not in CEL_RESERVED)
            return make_node(name, receiver + body, variable)
        node = make_node(name, receiver + self.contents(")"))
        compiles_if((self.methods if receiver else self.functions).get(name) == len(node.operands))
        last = node.operands[-1]
        if name == "has":
            compiles_if(last.kind == "select")
            return node._replace(operands=last.operands, content=last.content)
        if name == "matches":
            compiles_if(last.kind == "literal" and type(last.content) is CelString)
            return node._replace(content=CelPattern(last.content.decode(), self.protocol_level))
        return node


def compile_check(source: str, variables: Container[str], level: int = 5) -> Expression:
    compiles_if(len(source.encode()) <= 4096)
    parser = CelParser(source, variables, level)
    root = parser.expression()
    compiles_if(parser.is_next("end") and root.depth <= 64)
    return root


# --- Section 27: evaluation -----------------------------------------------------------------------------------------

CEL_ORDERS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
# The nodes that charge their operands' weights, and nothing else.
CEL_PLAIN_CALLS: dict[str, Callable[..., Any]] = {
    "in": lambda a, b: lookup_key(a) in b if type(b) is CelMap else any(are_equal(a, x) for x in typed(b, CelList)),
    "size": lambda a: len(a.decode() if type(a) is CelString else typed(a, bytes, CelList, CelMap)),
    "contains": lambda a, b: typed(b, CelString) in typed(a, CelString),
    "startsWith": lambda a, b: typed(a, CelString).startswith(typed(b, CelString)),
    "endsWith": lambda a, b: typed(a, CelString).endswith(typed(b, CelString)),
    "bytes": lambda a: bytes(typed(a, bytes, CelString)),
    "int": to_int,
    "decimal": to_decimal,
    "bool": to_bool,
    "unix_ms": unix_ms,
    "lowerAscii": lambda a: CelString(typed(a, CelString).lower()),
    "upperAscii": lambda a: CelString(typed(a, CelString).upper()),
}


class Budget:
    """The steps that the rules of one transaction may use."""

    def __init__(self, limit: int) -> None:
        self.limit, self.used = limit, 0

    def charge(self, steps: int) -> None:
        self.used += steps
        ensure(self.used <= self.limit, "rule_failed")


def element_of(collection: Any, index: Any) -> Any:
    if type(collection) is CelList:
        evaluates_if(0 <= typed(index, int, Decimal) < len(collection) and index == int(index))
        return collection[int(index)]
    evaluates_if(lookup_key(index) in typed(collection, CelMap))
    return collection[lookup_key(index)][1]


class CelEvaluator:
    """Evaluates compiled checks. An exhausted budget and an undeclared read raise `Refusal`, which nothing absorbs.

    `inputs` has the methods `variable`, `read`, `changes` and `paid` of `RuleInputs`."""

    def __init__(self, inputs: Any, budget: Budget) -> None:
        self.inputs, self.charge = inputs, budget.charge

    def evaluate(self, node: Expression, scope: dict[str, Any]) -> Any:
        """`scope` has the variables of the enclosing macros."""
        kind, operands, content, _ = node
        self.charge(1)
        if kind == "literal":
            return content
        if kind == "name":
            return scope[content] if content in scope else self.inputs.variable(content)
        if kind == "?":
            return self.evaluate(operands[1 if typed(self.evaluate(operands[0], scope), bool) else 2], scope)
        if kind in ("&&", "||"):
            return self.decide(kind == "||", ((operand, scope) for operand in operands))
        if kind in CEL_MACROS:
            return self.run_macro(node, scope)
        values = [self.evaluate(operand, scope) for operand in operands]
        if kind == "[]":
            return self.build(values)
        if kind == "{}":
            self.build(values)  # A map has the weight and the depth of the list of its keys and values.
            return CelMap(list(zip(values[::2], values[1::2], strict=True)))
        return self.apply(kind, content, values)

    def decide(self, deciding: bool, operands: Iterable[tuple[Expression, dict[str, Any]]]) -> bool:
        has_failed = False
        for node, scope in operands:
            try:
                if typed(self.evaluate(node, scope), bool) == deciding:
                    return deciding
            except EvaluationError:
                has_failed = True
        evaluates_if(not has_failed)
        return not deciding

    def run_macro(self, node: Expression, scope: dict[str, Any]) -> Any:
        kind, (receiver, body), variable, _ = node
        source = self.evaluate(receiver, scope)
        elements = (key for key, _ in source.values()) if type(source) is CelMap else typed(source, CelList)
        scopes = (scope | {variable: element} for element in elements)
        if kind in ("all", "exists"):
            return self.decide(kind == "exists", ((body, inner) for inner in scopes))
        if kind == "map":
            return self.build(self.evaluate(body, inner) for inner in scopes)
        chosen = [inner[variable] for inner in scopes if typed(self.evaluate(body, inner), bool)]
        return self.build(chosen) if kind == "filter" else len(chosen) == 1

    def build(self, elements: Iterable[Any]) -> CelList:
        built = CelList(elements)
        self.charge(built.weight)
        evaluates_if(built.depth <= 64)
        return built

    def apply(self, kind: str, content: Any, values: list[Any]) -> Any:
        """Steps 3 and 4 for an operator or a function."""
        a, b = values[0], values[-1]
        match kind:
            case "select" | "has":
                self.charge(len(content) // 16)
                return lookup_key(content) in typed(a, CelMap) if kind == "has" else element_of(a, content)
            case "index":
                self.charge(weight_of(b))
                return element_of(a, b)
            case "!":
                return not typed(a, bool)
            case "negate":
                return calculate("*", a, -1)
            case "-" | "*" | "/" | "%":
                return calculate(kind, a, b)
            case "type" | "dyn":
                return type(a) if kind == "type" else a
            case "matches":
                self.charge(max(4, content.size) * (len(typed(a, CelString)) + 1) // 8)
                return content.is_found_in(a.decode())
            case "==" | "!=" | "<" | "<=" | ">" | ">=":
                self.charge(min(weight_of(a), weight_of(b)))
                if kind not in CEL_ORDERS:
                    return are_equal(a, b) == (kind == "==")
                evaluates_if(type(a) in CEL_RANKS and CEL_RANKS[type(a)] == CEL_RANKS.get(type(b)))
                return CEL_ORDERS[kind](a, b)
        self.charge(sum(map(weight_of, values)))
        match kind:
            case "+" if type(a) is type(b) is CelList:
                return self.build(a + b)
            case "+":
                return type(a)(a + typed(b, type(a))) if isinstance(a, bytes) else calculate(kind, a, b)
            case "split":
                evaluates_if(typed(b, CelString))
                return self.build(map(CelString, typed(a, CelString).split(b)))
            case "string":
                string = to_string(a)
                self.charge(len(string) // 4 if type(a) is Decimal else 0)
                return string
            case "get" | "raw":
                return self.inputs.read(typed(a, CelString).decode(), typed(b, CelString, bytes), kind == "get")
            case "sha256":
                self.charge(32 + len(typed(a, CelString, bytes)) // 4)
                return cel_value(hashlib.sha256(a).hexdigest())
            case "sum":
                self.charge(typed(a, CelList).weight)
                return functools.reduce(functools.partial(calculate, "+"), a, 0)
            case "distinct":
                self.charge(typed(a, CelList).weight * len(a).bit_length())
                return CelList(first for _, first in dict.fromkeys(lookup_key(typed(each, *CEL_RANKS)) for each in a))
            case "changes":
                return self.build(self.inputs.changes(typed(a, CelString).decode(), typed(b, CelString, bytes)))
            case "paid":
                return self.inputs.paid(*map(typed, values, (CelString, CelString, CelMap, CelString)))
        return CEL_PLAIN_CALLS[kind](*values)


# --- Sections 26 and 30: application rules --------------------------------------------------------------------------

RULE_VARIABLES = "op", "key", "old", "old_raw", "new", "new_raw", "sender", "time"
WRITE_KIND_BITS = {"create": 1, "update": 2, "delete": 4, "claim": 8, "hand-over": 16, "allow": 64}
ON_TRANSACTION = 32


def compile_rules(rules: list[Any], level: int = 5) -> list[Any]:
    """The rules with each check compiled for blocks of this level. Refuses a list that is not valid there."""
    ensure(len(encode(RuleList, rules)) <= 32_768 and len({rule.name for rule in rules}) == len(rules), "malformed")
    for name, prefix, on, _, message in rules:
        ensure(re.fullmatch("[a-z0-9_-]{1,64}", name) and 1 <= on <= (127 if level >= 6 else 7), "malformed")
        ensure(on == ON_TRANSACTION or not on & ON_TRANSACTION, "malformed")
        ensure(not (on & WRITE_KIND_BITS["allow"] and prefix), "malformed")
        ensure(len(prefix) <= 1024 and len(message.encode()) <= 256, "malformed")
    variables = (*RULE_VARIABLES, "memo") if level >= 6 else RULE_VARIABLES
    try:
        return [rule._replace(check=compile_check(rule.check, variables, level)) for rule in rules]
    except CompileError:
        raise Refusal("malformed") from None


def account_fields(account: Any) -> dict[str, Any]:
    return {"owner": ":".join(account.owner), "label": account.label}


def instruction_fields(put: Any, level: int) -> dict[str, Any]:
    """The variable `new` in an assets namespace."""
    asset, (action, content) = decode(Instruction, put.value)
    new: dict[str, Any] = {"asset": asset, "action": action.replace("_", "")}
    if action in ("transfer", "draw", "hold", "post", "refund"):
        payer, payee, amount = content if action in ("transfer", "draw") else content.payment
        new |= {"from": account_fields(payer), "to": account_fields(payee), "amount": make_decimal(amount)}
    elif action in ("define", "take_over"):
        new["account"] = account_fields(content.issuer if action == "define" else content.to)
    elif action == "allow":
        new |= {"account": account_fields(content.account), "spender": ":".join(content.spender)}
        new |= {"limit": make_decimal(content.grant.limit), "deadline": min(content.grant.deadline, 2**63 - 1)}
    elif content:
        new["account"] = account_fields(content)
    if action == "hold":
        new["deadline"] = min(content.deadline, 2**63 - 1)
    elif action == "draw":
        new |= {"action": "transfer", "spender": ":".join(decode(InstructionId, put.key).owner)}
    elif action == "post" and level >= 6:
        new["hold"] = content.hold
    elif action == "refund" and level >= 6:
        new["original"] = content.original.id
    return new


def instruction_kind(put: Any) -> str | None:
    """The kind of a write in an assets namespace, or None if it runs no rules."""
    action, content = decode(Instruction, put.value).action
    if action == "allow":
        return "allow" if content.grant else None
    return None if action in ("void", "freeze", "order") else "create"


def json_steps(data: bytes) -> int:
    return 2 * sum(map(data.count, b",:[{\\")) + len(data) // 8


class RuleInputs:
    """What a rule on a transaction can see or, after `add_write`, the rules of one put or delete.

    Reads give the values that the keys have when this is created."""

    def __init__(self, state: "RuledState", body: Any, in_force: Block, pending: PendingWrites) -> None:
        self.state, self.pending, sender = state, pending, in_force.members[body.sender]
        self.entries = ChainMap(dict(pending.changes), state.entries)
        self.place: tuple[str, bytes] | None = None
        self.new_raw: bytes | None = None
        self.text_variables = {"memo": body.memo}  # As bytes, which need not be UTF-8.
        self.uncharged_variables = {
            "sender": cel_value({"member": sender.name, "organisation": sender.organisation, "roles": sender.roles}),
            "time": min(state.header.time, 2**63 - 1),
        }
        # Both identify a stored value by its namespace and key, and the new value by None.
        self.charged: set[tuple[str, bytes] | None] = set()
        self.parsed: dict[tuple[str, bytes] | None, Any] = {}

    def add_write(self, operation: Any, namespace_kind: str | None) -> str | None:
        """Adds the variables of a write that has passed its policy. Returns its kind, or None if it runs no rules."""
        self.place, self.new_raw = (operation.namespace, operation.key), getattr(operation, "value", None)
        old, variables = self.entries.get(self.place), self.uncharged_variables
        kind: str | None = "delete" if self.new_raw is None else "update" if old else "create"
        if namespace_kind == "assets" and (kind := instruction_kind(operation)):
            variables["new"] = cel_value(instruction_fields(operation, self.state.level))
        elif namespace_kind == ".owner":
            kind = "hand-over" if old else "claim"
            for name, record in ("old", old and old[0]), ("new", self.new_raw):
                variables[name] = record and cel_value({"owner": ":".join(decode(Owner, record))})
        variables["op"], self.text_variables["key"] = cel_value(kind), self.state.plain_key(operation)
        return kind

    def enforce(self, rule: Any) -> None:
        try:
            evaluates_if(CelEvaluator(self, self.pending.budget).evaluate(rule.check, {}) is True)
        except EvaluationError:
            raise Refusal("rule_failed") from None

    def variable(self, name: str) -> Any:
        if name in self.uncharged_variables:
            return self.uncharged_variables[name]
        if name in self.text_variables:
            return to_string(self.text_variables[name])
        evaluates_if(self.place)
        return self.use(self.place if name.startswith("old") else None, as_json=not name.endswith("_raw"))

    def read(self, name: str, key: bytes, as_json: bool) -> Any:
        """Evaluates `get` or `raw`."""
        place = name, bucket_of(key).to_bytes(2, "big") + key if name in self.state.sharded else key
        ensure(key and place in self.pending.declared, "undeclared_read")
        return self.use(place, as_json)

    def use(self, place: tuple[str, bytes] | None, as_json: bool) -> Any:
        data = self.new_raw if place is None else (entry := self.entries.get(place)) and entry[0]
        if data is None:
            return None
        if place not in self.charged:
            self.pending.budget.charge(len(data) // 16)
            self.charged.add(place)
        if not as_json:
            return data
        if place not in self.parsed:
            self.pending.budget.charge(json_steps(data))
            self.parsed[place] = read_json(data)
        evaluates_if(self.parsed[place] is not None)
        return self.parsed[place]

    def changes(self, name: str, prefix: bytes) -> Iterator[Any]:
        evaluates_if(self.place is None)
        if not (writes := self.pending.sorted_writes):
            places = {each[:2] for verb, each in self.pending.declaring if verb != "require"}
            writes += sorted((space, key[2:] if space in self.state.sharded else key, key) for space, key in places)
        for space, plain, stored in writes[bisect.bisect_left(writes, (name, prefix)) :]:
            if space != name or not plain.startswith(prefix):
                break
            self.pending.budget.charge(4 + len(plain) // 16)
            change: dict[str, Any] = {"key": to_string(plain), "old": None, "new": None}
            for field, entries in ("old", self.state.entries), ("new", self.entries):
                if entry := entries.get((name, stored)):
                    self.pending.budget.charge(len(entry[0]) // 16 + json_steps(entry[0]))
                    change[field] = read_json(entry[0])
                    evaluates_if(change[field] is not None)
            yield cel_value(change)

    def paid(self, name: bytes, asset: bytes, to: CelMap, payment_id: bytes) -> Decimal:
        typed(element_of(to, cel_value("owner")), CelString)
        typed(element_of(to, cel_value("label")), CelString, type(None))
        evaluates_if(len(to) == 2 and self.state.policies.get(name.decode()) == "assets")
        total = 0
        for instruction in self.pending.instructions.get((name.decode(), payment_id), []):
            self.pending.budget.charge(16)
            action, payment = instruction.action
            is_payment = action in ("transfer", "draw") and instruction.asset.encode() == asset
            if is_payment and are_equal(cel_value(account_fields(payment.payee)), to):
                total += payment.amount
        return make_decimal(total)


class RuledState(LinkedState):
    """A state with the application rules of levels 5 and 6."""

    def __init__(self, version: int) -> None:
        super().__init__(version)
        self.rules: dict[str, list[Any]] = {}  # The compiled lists of the current block, by namespace.

    def execute(self, header: Any, transactions: list[Transaction], in_force: Block) -> list[Any]:
        level = self.level
        outcomes = super().execute(header, transactions, in_force)
        changed = {key for name, key in self.replaced if name == SYSTEM_NAMESPACE and key.startswith(b"rules/")}
        if self.level != level:  # The sizes of patterns depend on the level.
            changed |= {system_key("rules", name) for name in self.rules}
        for key in map(bytes.decode, changed):
            self.rules[key.removeprefix("rules/")] = compile_rules(self.record(RuleList, key), self.level)
        return outcomes

    def plain_key(self, operation: Any) -> Any:
        if self.policies.get(operation.namespace) == "assets":
            return decode(InstructionId, operation.key).id.encode()
        return operation.key[2:] if operation.namespace in self.sharded else operation.key

    def apply_rule(self, operation: Any, body: Any, in_force: Block, pending: PendingWrites) -> None:
        """Checks a put or a delete by its namespace's policy, and then by its rule list."""
        namespace_kind, base = self.kinds.get(operation.namespace, (None, operation.namespace))
        rules = self.rules.get(base, [])
        inputs = RuleInputs(self, body, in_force, pending) if rules else None
        super().apply_rule(operation, body, in_force, pending)
        if namespace_kind == "assets" and self.level >= 6:
            action, content = decode(Instruction, operation.value).action
            if action == "draw" or (action == "allow" and content.grant):
                ensure(any(rule.on & WRITE_KIND_BITS["allow"] for rule in rules), "allowances_off")
        if inputs and (kind := inputs.add_write(operation, namespace_kind)):
            for rule in rules:
                if rule.on & WRITE_KIND_BITS[kind] and inputs.text_variables["key"].startswith(rule.prefix):
                    inputs.enforce(rule)

    def run_triggered(self, name: str, operation: Any, body: Any, in_force: Block, pending: PendingWrites) -> None:
        rules = [rule for rule in self.rules.get(operation.namespace, []) if rule.on == ON_TRANSACTION]
        if not rules or name == "require":
            return
        if self.policies.get(operation.namespace) == "assets" and instruction_kind(operation) != "create":
            return
        for rule in rules:
            run = body.sender, operation.namespace, rule.name
            if run not in pending.finished_rules and self.plain_key(operation).startswith(rule.prefix):
                pending.finished_rules.add(run)
                RuleInputs(self, body, in_force, pending).enforce(rule)


# --- Section 16: evidence -------------------------------------------------------------------------------------------


def signed(statement):
    return structure(statement=statement, signature=signature64)


def two(statement):
    return structure(first=signed(statement), second=signed(statement))


FalseResult = structure(
    said=signed(Header),
    executed=hash32,
    path=path,
    naming_path=path,
    naming=option(Footing),
    certified=Attested,
)
Proof = enum(
    two_blocks=two(Header), two_votes=two(VoteStatement), two_stored=two(CommitStatement), false_result=FalseResult
)
Evidence = structure(version=version2, by=u32, proof=Proof, steps=Steps)


def are_two_blocks(first, second, by):
    kinds = {first.kind, second.kind}
    exclude = first.height == second.height and kinds != {"membership"} or kinds == {"opening"}
    return first.proposer == second.proposer == by and first.term == second.term and exclude


def are_two_votes(first, second, by):
    same_term = (first.engine, first.term) == (second.engine, second.term)
    return first.voter == second.voter == by and same_term and first.candidate != second.candidate


def are_two_stored(first, second, _):
    return first[1:4] == second[1:4] and first.hash != second.hash  # engine, view and height


# For each lie: how its statements are signed, when two of them are one, and the words for it.
Lie = namedtuple("Lie", "context statement are_two words")
LIES = {
    "two_blocks": Lie("header", Header, are_two_blocks, "two blocks of one term that exclude each other"),
    "two_votes": Lie("vote", VoteStatement, are_two_votes, "votes for two candidates in one term"),
    "two_stored": Lie("commit", CommitStatement, are_two_stored, "that it stored two blocks of one height in one term"),
    "false_result": Lie("header", Header, None, "another result of the chain than a quorum has certified"),
}


def check_false_result(proof, voters, by):
    """The node has signed another result than a majority has certified, of the same blocks."""
    said = Named(proof.said.statement, H("header", encode(Header, proof.said.statement)))
    _, naming = voters.check_naming(proof)
    height = said.header.executed.height
    expect_below(height, proof.executed, proof.path, said)
    expect_below(height, proof.executed, proof.naming_path, naming)
    differ = naming.header.executed.height == height and naming.header.executed != said.header.executed
    expect(said.header.proposer == by and differ, "its header names no other result than the certified one")


def check_evidence(data, zero):
    """Which node has lied, and how."""
    _, by, (name, proof), steps = decode(Evidence, data, 64 * 2**20)
    voters, lie = Voters(zero), LIES[name]
    voters.follow(steps)
    keys = {voter.key: voter for voter in voters.known if voter.slot == by}
    # On a BFT chain, both commit statements must be signed in the same voting phase.
    has_phases = name == "two_stored" and zero.header.version == BFT_FORMAT
    hashes, contexts = [], ["bft commit", "bft prepare"] if has_phases else [lie.context]
    for statement, signature in [proof.said] if name == "false_result" else proof:
        encoded = encode(lie.statement, statement)
        hashes.append(H(lie.context, encoded))
        expect(statement.network == zero.header.network, "a statement in it is of another network")
        contexts = [context for context in contexts if any(verify(key, H(context, encoded), signature) for key in keys)]
        expect(contexts, f"slot {by} has not signed a statement in it")
    if name == "false_result":
        check_false_result(proof, voters, by)
    else:
        expect(hashes[0] < hashes[1], "its statements are one, or not in order")
        first, second = proof.first.statement, proof.second.statement
        expect(lie.are_two(first, second, by), "an honest node may sign both of its statements")
    return [*keys.values()][-1], name


Certification = structure(naming=option(Footing), certified=Attested, since=Since, steps=Steps)
Overruled = structure(
    version=only(u8, lambda version: version == 192, "a version"),
    held=enum(
        block=structure(hash=hash32, certified=option(Certification)),
        result=structure(found=Executed, block=blob, path=path),
    ),
    certified=Certification,
)


def check_overruled(data, zero):
    """What a majority has signed against a node that stopped: the words for it, and who has signed."""
    _, (kind, held), against = decode(Overruled, data, 64 * 2**20)
    voters, _, naming = check_certified(against, zero, None)
    signed = names(signers(against.certified.certificate, voters.electorate))
    if kind == "result":
        block = read_block(held.block)
        expect(block.signature is None, "it shows a signature that nobody needs")
        heights = {held.found.height, naming.header.executed.height, block.header.height}
        expect(len(heights) == 1 and held.found != naming.header.executed, "both results are the same, or of two heights")
        expect_below(block.header.height, block.hash, held.path, naming)
        return f"another result of the chain up to block {held.found.height} than the node had found", signed
    expect(naming.hash != held.hash, "both blocks are the same")
    words = f"block {naming.header.height} {naming.hash.hex()}, where the node had {held.hash.hex()}"
    if held.certified is not None:
        voters, _, own = check_certified(held.certified, zero, None)
        expect((own.header.height, own.hash) == (naming.header.height, held.hash), "its histories do not part there")
        words += f", signed by {names(signers(held.certified.certified.certificate, voters.electorate))}"
    return words, signed


# --- Section 19: exports --------------------------------------------------------------------------------------------

ExportRecord = enum(block=blob, certificate=Certificate, end=structure(height=u64, hash=hash32))
CUT_OFF = "it was cut off: its last record is not its end"


def read_length(file):
    """A varint in front of a record."""
    data = b""
    for _ in range(5):
        data += file.read(1)
        if data and data[-1] < 0x80:
            break
    expect(data, CUT_OFF)
    return decode(u32, data)


def read_records(file):
    """The records of an export, one by one: it may be greater than the memory."""
    expect(file.read(15) == b"quipu-export 1\n", "it does not begin as an export does")
    while True:
        length = read_length(file)
        expect(length <= 2**20 + 64, "a record in it is too long")
        record = file.read(length)
        expect(len(record) == length, CUT_OFF)
        yield decode(ExportRecord, record, length)


def check_export(file, zero):
    """The whole chain; `zero` is block 0 as it travels."""
    chain = before = None
    for name, content in read_records(file):
        if chain is None:
            expect((name, content) == ("block", zero), "it does not begin with block 0 of this genesis")
            chain = Chain(read_block(zero))
        elif name == "block":
            with about(f"block {chain.last.header.height + 1}"):
                chain.take(read_block(content))
        elif name == "certificate":
            own = before == "block" and content.height == chain.last.header.height
            expect(own, f"a certificate behind block {chain.last.header.height} is not of that block, or one too many")
            chain.certify(content)
        else:
            expect(content == (chain.last.header.height, chain.last.hash), "its end names another last block")
            expect(not file.read(1), "something stands behind its end")
            return chain
        before = name


# --- Section 28: witnesses -------------------------------------------------------------------------------------------

WitnessStatement = structure(network=hash32, witness=key32, height=u64, hash=hash32, time=u64)
Cosignature = structure(key=key32, time=u64, signature=signature64)
Cosignatures = structure(version=version1, network=hash32, height=u64, hash=hash32, entries=listing(Cosignature))
WitnessPolicy = namedtuple("WitnessPolicy", "network threshold names")  # `names` maps each key to its witness's name
Witnessed = namedtuple("Witnessed", "height hash signers policy")
MAX_WITNESSES, MAX_COSIGNATURES_BYTES, MAX_WITNESS_POLICY_BYTES = 32, 4096, 2**20
CONTROL_CHARACTER = re.compile(r"[\x00-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069]")


def expect_fields(table: Any, required: set[str], optional: Container[str] = ()) -> None:
    expect(isinstance(table, dict), "it is not a table")
    for name in sorted(table.keys() - required):
        expect(name in optional, f"the field {name[:64]!r} is unknown; correct its spelling or remove it")
    expect(required <= table.keys(), f"it lacks {', '.join(sorted(required - table.keys()))}")


def hex_field(table: dict[str, Any], name: str) -> bytes:
    value = table[name]
    expect(isinstance(value, str) and re.fullmatch("[0-9a-f]{64}", value), f"{name} must be 64 lower-case hex digits")
    return bytes.fromhex(value)


def is_address(address: object) -> bool:
    pattern = r"(?:\[([0-9a-fA-F:.]+)\]|([0-9.]+)|([a-z0-9_.-]{1,253})):([1-9][0-9]{0,4})"
    found = re.fullmatch(pattern, address) if isinstance(address, str) else None
    if found is None or int(found[4]) > 65535:
        return False
    if found[3]:
        return all(re.fullmatch("(?!-).{1,63}(?<!-)", label) for label in found[3].split("."))
    try:
        return int(ipaddress.IPv6Address(found[1]) if found[1] else ipaddress.IPv4Address(found[2])) != 0
    except ValueError:
        return False


def read_witness(table: Any) -> tuple[bytes, str]:
    """The key and the name in one `[[witness]]` table."""
    expect_fields(table, {"name", "key"}, {"address"})
    key, name = hex_field(table, "key"), table["name"]
    is_name = isinstance(name, str) and 1 <= len(name.encode()) <= 64 and not CONTROL_CHARACTER.search(name)
    expect(is_name, "name must be a string of 1 to 64 bytes without control characters")
    expect(is_sound_key(key), "key is not a valid Ed25519 public key; check that it was copied correctly")
    expect("address" not in table or is_address(table["address"]), "address must be like witness.example.org:7400")
    return key, name


def read_witness_policy(data: bytes) -> WitnessPolicy:
    """Parses and validates a policy file."""
    expect(len(data) <= MAX_WITNESS_POLICY_BYTES, f"it has more than {MAX_WITNESS_POLICY_BYTES} bytes")
    try:
        table = tomllib.loads(data.decode("utf-8-sig"))
    except UnicodeDecodeError:
        raise Wrong("it is not UTF-8 text; save it as UTF-8") from None
    except (ValueError, RecursionError) as error:
        raise Wrong(f"it is not valid TOML 1.0: {error}") from None
    expect_fields(table, {"network", "threshold", "witness"})
    threshold, witnesses = table["threshold"], table["witness"]
    count = len(witnesses) if isinstance(witnesses, list) else 0
    expect(1 <= count <= MAX_WITNESSES, f"it needs 1 to {MAX_WITNESSES} [[witness]] tables")
    listed: dict[bytes, str] = {}
    for number, witness in enumerate(witnesses, 1):
        with about(f"witness {number}"):
            key, name = read_witness(witness)
            expect(key not in listed, "an earlier witness has the same key; remove the duplicate")
            expect(name not in listed.values(), "an earlier witness has the same name; rename one")
        listed[key] = name
    is_majority = type(threshold) is int and count // 2 < threshold <= count
    expect(is_majority, f"threshold must be an integer: more than half of the {count} witnesses, and at most all")
    return WitnessPolicy(hex_field(table, "network"), threshold, listed)


def check_cosignatures(data: bytes, policy: WitnessPolicy, network: bytes) -> Witnessed:
    """The block that enough witnesses have cosigned. The caller must compare it with the receipt or the chain."""
    cosigned = decode(Cosignatures, data, MAX_COSIGNATURES_BYTES)
    expect(len(cosigned.entries) <= MAX_WITNESSES, "it has too many cosignatures")
    expect(is_sorted([entry.key for entry in cosigned.entries]), "a witness is repeated, or the keys are not sorted")
    for what, found in [("the witness policy is", policy.network), ("the cosignatures are", cosigned.network)]:
        expect(found == network, f"{what} for network {found.hex()}, not for {network.hex()}")
    valid = set()
    for key, moment, signature in cosigned.entries:
        statement = encode(WitnessStatement, (network, key, cosigned.height, cosigned.hash, moment))
        if key in policy.names and verify(key, H("witness cosignature", statement), signature):
            valid.add(key)
    missing = ", ".join(name for key, name in policy.names.items() if key not in valid)
    too_few = f"too few valid cosignatures: {len(valid)}, but the policy requires {policy.threshold}; none by {missing}"
    expect(len(valid) >= policy.threshold, too_few)
    signed = [name for key, name in policy.names.items() if key in valid]
    return Witnessed(cosigned.height, cosigned.hash, signed, policy)


# --- The command line -----------------------------------------------------------------------------------------------

REASONS = {
    "expired": "it had expired. It may stand earlier in the chain, with another outcome",
    "duplicate": "it was a duplicate. It stands earlier in the chain, with another outcome",
    "expiry_too_far": "its expiry was too far ahead",
    "unknown_member": "its sender was no member",
    "not_permitted": "operation {} was not permitted to its sender",
    "requirement_failed": "the condition of operation {} did not hold",
}


def say(label, words):
    print(f"{label:<14}{words}")


def date(ms):
    try:
        return datetime.fromtimestamp(ms / 1000, timezone.utc).isoformat(timespec="milliseconds")
    except (OverflowError, ValueError):
        return f"{ms} ms after 1970"


def shown(data):
    """As text if it is one that fits a line, as hex otherwise."""
    string = data.decode(errors="replace")
    return string if string.isprintable() and "\ufffd" not in string else "hex:" + data.hex()


def operation_text(name, operation):
    place, key = f"in {operation.namespace},", shown(operation.key)
    if name == "put":
        return f"{place} set {key} to {shown(operation.value)}"
    if name == "delete":
        return f"{place} delete {key}"
    condition, wanted = operation.condition
    if condition == "version":
        return f"{place} only if {key} has version {wanted.height}.{wanted.position}"
    return f"{place} only if {key} is {condition if wanted is None else shown(wanted)}"


def name_text(name: str) -> str:
    """Quotes a name unless it is one plain word, so that it cannot imitate the rest of a sentence."""
    if re.fullmatch(r"[A-Za-z0-9_.:/-]*", name):
        return name
    unsafe = r"[\x00-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069]"
    escaped = re.sub(r'["\\]', r"\\\g<0>", name)
    return '"' + re.sub(unsafe, lambda found: f"\\u{{{ord(found[0]):x}}}", escaped) + '"'


def account_text(account: Any) -> str:
    (kind, owner), label = account
    prefix = "organisation:" if kind == "organisation" else ""
    return name_text(prefix + owner + ("" if label is None else "/" + label))


def amount_text(units: int, decimals: int) -> str:
    whole, fraction = divmod(abs(units), 10**decimals)
    return "-" * (units < 0) + (f"{whole}.{fraction:0{decimals}}" if decimals else str(whole))


def money_text(units: int, asset: str, definition: Any) -> str:
    amount = amount_text(units, definition.decimals) if definition else f"{units} of the smallest unit of"
    return f"{amount} {asset}"


def payment_text(payment: Any, asset: str, definition: Any) -> str:
    payer, payee, units = payment
    return f"{money_text(units, asset, definition)} from {account_text(payer)} to {account_text(payee)}"


def level_4_text(action: str, content: Any, asset: str, definition: Any) -> str:
    if action == "freeze":
        nouns = {None: "unfreezing of", "debits_frozen": "freezing of debits from", "frozen": "freezing of"}
        return f"{nouns[content.status]} the account {account_text(content.account)} in {asset}"
    if action == "order":
        return f"payment of {payment_text(content, asset, definition)}, ordered by the issuer"
    if action == "close":
        return f"closing of the account {account_text(content)} in {asset}"
    if action == "refund":
        paid = payment_text(content.payment, asset, definition)
        return f"refund of {paid} for the payment {name_text(content.original.id)}"
    if action == "take_over":
        accounts = f"from {account_text(content.from_)} to {account_text(content.to)}"
        return f"change of the issuer {accounts}, with {money_text(content.issued or 0, asset, definition)} issued"
    if content is None:
        return f"withdrawal of the nomination of an issuer of {asset}"
    return f"nomination of {account_text(content)} as the issuer of {asset}"


def allowance_text(allow: Any, asset: str, definition: Any) -> str:
    parties = f"for {account_text((allow.spender, None))} on the account {account_text(allow.account)}"
    if allow.grant is None:
        return f"revocation of the allowance in {asset} {parties}"
    return f"allowance of {money_text(allow.grant.limit, asset, definition)} {parties}"


def action_text(instruction: Any, definition: Any) -> str:
    asset, (action, content) = name_text(instruction.asset), instruction.action
    if action == "allow":
        return allowance_text(content, asset, definition)
    if action == "draw":
        return f"payment of {payment_text(content, asset, definition)}"
    if action not in LEVEL_1_ACTIONS:
        return level_4_text(action, content, asset, definition)
    if action == "define":
        cap = "" if content.cap is None else f" and a cap of {amount_text(content.cap, content.decimals)}"
        return f"definition of {asset} with {content.decimals} decimal places{cap}"
    if action == "open":
        return f"opening of the account {account_text(content)} in {asset}"
    if action == "transfer":
        noun = "issue" if definition and content.payer == definition.issuer else "payment"
        return f"{noun} of {payment_text(content, asset, definition)}"
    if action == "hold":
        return f"hold of {payment_text(content.payment, asset, definition)}, not yet paid"
    if action == "post":
        paid = payment_text(content.payment, asset, definition)
        return f"payment of {paid} out of the hold {name_text(content.hold)}"
    accounts = f"from {account_text(content.payer)} to {account_text(content.payee)}"
    return f"release of the hold {name_text(content.hold)} in {asset} {accounts}, without payment"


def instruction_text(found: FoundInstruction) -> str:
    """Says what an instruction asks for. Whether that happened depends on the outcome of its transaction."""
    place = f"id {name_text(found.id.id)}, namespace {found.namespace}"
    if found.definition:
        place += f", issuer {account_text(found.definition.issuer)}"
    else:
        place += "; the transaction does not show that this namespace enforces assets"
    spender = f", drawn by {account_text((found.id.owner, None))}" if found.instruction.action[0] == "draw" else ""
    return f"{action_text(found.instruction, found.definition)}{spender} ({place})"


def failure_text(reason: str, number: int | None, operations: list[Any]) -> str:
    """Says why a transaction failed. A put or a delete has no condition, so only a rule of section 21 can fail it."""
    if reason == "requirement_failed" and number is not None:
        for kind, operation in operations[number : number + 1]:
            if kind != "require":
                return f"the rules of the namespace {operation.namespace} refused operation {number}"
    return REASONS[reason].format(number)


def say_instructions(operations: list[Any], is_applied: bool) -> None:
    for found in instructions_in(operations):
        if not is_applied:
            say("not applied", f"request for the {instruction_text(found)}")
        elif found.definition:
            say("applied", instruction_text(found))
        else:
            say("not proven", f"data in the form of the {instruction_text(found)}")


def say_balance(state_key: bytes, value: bytes) -> None:
    """Prints a proven entry as a balance, if it has the form of one."""
    place, balance = read_account_key(state_key), decode_or_none(Balance, value)
    if place and balance:
        name, account, asset = place
        amounts = f"{balance.available} available and {balance.held} held, in the smallest unit of {name_text(asset)}"
        say("balance", f"{account_text(account)} has {amounts}, if {name_text(name)} has the assets policy")


def balance_text(state_key: bytes, answer: dict[bytes, Any], definition: Any) -> str:
    """Says what a balance proof shows."""
    name, account, asset = read_account_key(state_key)
    asset = name_text(asset)
    had = f"no {asset} account"
    if answer:
        balance = decode(Balance, answer[state_key][0])
        available, held = (amount_text(units, definition.decimals) for units in balance[:2])
        had = f"{available} {asset} available and {held} {asset} held"
    return f"{account_text(account)} had {had} (namespace {name}, issuer {account_text(definition.issuer)})"


def _say_attested_balances(operations: list[Any]) -> None:
    """Prints each balance that `operations` require together with both guards of its asset."""
    for _, required in operations:
        state_key = state_key_of(required.namespace, required.key)
        place = read_account_key(state_key)
        definition = place and guarded_definition(operations, place[0], place[2])
        kind, value = required.condition
        if definition and kind == "absent":
            say("balance", balance_text(state_key, {}, definition))
        elif definition and kind == "value" and decode_or_none(Balance, value):
            say("balance", balance_text(state_key, {state_key: (value,)}, definition))


def say_links(state: LinkedState) -> None:
    """Prints the links, the sharded namespaces and the open intents after the last block."""
    keys = sorted(key.decode() for name, key in state.entries if name == SYSTEM_NAMESPACE)
    for link in (state.record(LedgerLink, key) for key in keys if key.startswith("link/")):
        name = name_text(state.record(Contact, "contact", link.network).name)
        say("link", f"{name} {link.network.hex()}, with the voters of its block {link.membership.height}")
    for name in sorted(state.sharded):
        serving = state.record(ShardRecord, "shard", name).serving
        say("sharded", f"{name}: this ledger serves {len(serving)} of {BUCKETS} buckets")
    for _, home, intent_id in (key.split("/") for key in keys if key.startswith("open/")):
        say("open intent", f"{intent_id}, to be decided by {home}")


def say_edits(state: LinkedState, in_force: Block) -> None:
    """Prints the delegations after the last block, and the members that are not in force as `in_force` lists them."""
    for name, rotate in state.delegations.items():
        say("delegation", f"{name_text(name)} may revoke its members" + (" and give them new keys" if rotate else ""))
    for member in in_force.membership.members:
        key = key_in_force(member, in_force.members, state.replacements)
        if key != member.key:
            status = "is not in force" if key is None else f"has the key {key.hex()}"
            say("edited", f"{name_text(member.name)} of {name_text(member.organisation)} {status}")


def say_decision(body: Any) -> None:
    """Prints the decision that an applied transaction has recorded, if there is one."""
    if found := decision_in(body):
        intent, decision = found
        say("intent", id_of_intent(intent).hex())
        say("decision", decision)
        say("ledgers", ", ".join(network.hex() for network in ledgers_of(intent)))


def without_buckets(proof: Any, answer: dict[bytes, Any]) -> tuple[Any, dict[bytes, Any]]:
    """The question and the answer of a shard proof, with keys in place of stored keys."""

    def strip(key: bytes) -> bytes:
        return key[: 1 + key[0]] + key[3 + key[0] :]

    kind, asked = proof.question
    if kind == "key":
        asked = strip(asked)
    else:
        asked = asked._replace(prefix=asked.prefix[2:], after=asked.after and asked.after[2:])
    return proof._replace(question=(kind, asked)), {strip(key): entry for key, entry in answer.items()}


def quorum_text(header: Any) -> str:
    """On a BFT chain, a majority is not enough."""
    return "a quorum" if header.version == BFT_FORMAT else "a majority"


def say_recoveries(blocks):
    """What a recovery decided rests on the word of the organisations alone, so each must be named."""
    for block in blocks:
        if block.change == "recovery":
            request, approvals = block.record.request
            survivor = next(node for node in block.membership.nodes if node.slot == request.survivor)
            organisations = ", ".join(name for name, _ in approvals)
            words = (
                f"in block {block.header.height}: the quorum was lost, and {full_name(survivor)} went on alone from block "
                f"{request.tip.height}, as {organisations} decided; a quorum had signed it up to {request.certified}"
            )
            say("recovered", words)


def read_witnessed(options: argparse.Namespace, zero: bytes) -> Witnessed | None:
    """Checks the files of `--witnesses` and `--cosignatures`. Returns None if no policy was given."""
    if options.witnesses is None:
        return None
    with open(options.witnesses, "rb") as file, about(options.witnesses):
        policy = read_witness_policy(file.read(MAX_WITNESS_POLICY_BYTES + 1))
    path = f"{options.file}.cosignatures" if options.cosignatures is None else options.cosignatures
    try:
        with open(path, "rb") as file, about(path):
            return check_cosignatures(file.read(MAX_COSIGNATURES_BYTES + 1), policy, read_block(zero).header.network)
    except OSError as error:
        raise Wrong(f"{path}: {error.strerror}; name the file of cosignatures with --cosignatures") from None


def expect_witnessed(witnessed: Witnessed, block: Any) -> None:
    cosigned, own = f"{witnessed.height}:{witnessed.hash.hex()}", f"{block.header.height}:{block.hash.hex()}"
    expect(cosigned == own, f"the witnesses cosigned block {cosigned}, not block {own}")


def say_witnessed(witnessed: Witnessed) -> None:
    height, _, signed, policy = witnessed
    count = f"{len(signed)} of {len(policy.names)} witnesses ({policy.threshold} needed)"
    say("witnessed", f"block {height} by {count}: {', '.join(signed)}")


def run_export(options, network, zero):
    witnessed = read_witnessed(options, zero)
    with open(options.file, "rb") as file:
        chain = check_export(file, zero)
    height, _, tip = block_id(chain.last)
    if options.expect is not None:
        expected, block_hash = options.expect
        expect(expected <= height, f"it ends with block {height}, before block {expected}")
        expect(read_header(chain.headers[expected]).hash == block_hash, f"it has another block {expected}")
    if witnessed is not None:
        expect(witnessed.height <= height, f"it ends with block {height}, before witnessed block {witnessed.height}")
        expect_witnessed(witnessed, read_header(chain.headers[witnessed.height]))
    say("verified", "ok")
    say("proven", f"all blocks and all their results follow from the genesis of {network} by every rule")
    say("tip", f"{height} {tip.hex()}, {date(chain.last.header.time)}")
    say("transactions", chain.transactions)
    if chain.state.level > 0:
        say("level", chain.state.level)
        for name, policy in sorted(chain.state.policies.items()):
            say("policy", f"{name}: {policy}")
    if chain.state.level >= 2:
        say_links(chain.state)
    for name, rules in sorted(chain.state.rules.items()):
        say("rules", f"{name}: {', '.join(rule.name for rule in rules) or '(none)'}")
    say_edits(chain.state, chain.in_force)
    if chain.certificate is None:
        say("certified", "none: only who was elected has signed these blocks")
    else:
        in_force = chain.memberships[chain.certificate.membership].membership
        signed = names(signers(chain.certificate, electorate_of(in_force)))
        quorum = quorum_text(chain.last.header)
        say("certified", f"{chain.certificate.height}: up to there all is final, as {quorum} has signed: {signed}")
    say_recoveries(chain.memberships.values())
    if witnessed is not None:
        say_witnessed(witnessed)
        later = height - witnessed.height
        say("not witnessed", f"{later} later {'block' if later == 1 else 'blocks'}")


def expect_recent(moment, max_age):
    expect(max_age is None or moment >= time.time() * 1000 - max_age, f"its certified block is of {date(moment)}")


def say_certified(certified, signed, voters):
    say("certified", f"{certified.header.height} {certified.hash.hex()}, {date(certified.header.time)}")
    say("signed by", f"{signed}: {quorum_text(certified.header)} by membership block {voters.in_force.header.height}")
    say_recoveries(voters.recoveries)


def read_sender_name(options: argparse.Namespace, proven: Proven, zero: Any) -> SenderName | None:
    """Names the sender by the file of `--sender-proof`, or the one beside the receipt, or else by the genesis."""

    def read(path: str) -> SenderName | None:
        with open(path, "rb") as file, about(f"its sender proof {shown(os.fsencode(path))}"):
            return name_sender(proven, zero, file.read(MAX_SENDER_PROOF_BYTES + 1), options.trust)

    if options.sender_proof is not None:
        return read(options.sender_proof)
    if os.path.isfile(beside := f"{options.file}.sender"):
        try:
            return read(beside)
        except (OSError, Error) as error:
            # Nobody asked for this file, which may be left from another receipt of the same name.
            print(f"warning: {options.file}: {error}; this file is ignored", file=sys.stderr)
    return name_sender(proven, zero)


def sender_text(sender: SenderName | None) -> str:
    if sender is None:
        return "not proven: the genesis does not list this key, and there is no valid sender proof"
    source = {
        "genesis": "as listed in the genesis",
        "membership": f"as listed in block {sender.height}",
        "edit": f"who was given this key in block {sender.height}",
    }[sender.source]
    words = f"{name_text(sender.name)} of {name_text(sender.organisation)}, {source}"
    if sender.at_transaction:
        return f"{words}, which was in force at the transaction"
    return f"{words}; the name at the transaction is not proven"


def stored_values(body: Any) -> dict[tuple[str, bytes, bytes], bytes]:
    """What an applied transaction has left under each namespace, key and network: only a key's last write counts. The
    commit of an intent also stores the writes of its legs."""
    parts = [(body.network, body.operations)]
    intent, decision = decision_in(body) or (None, None)
    kind, step = carried_step(body)
    # A finish that administrators have forced says nothing about the other ledgers.
    if kind == "finish" and step.authority[0] != "request":
        intent, decision = step.intent, step.decision
    if decision == "commit":
        parts += [(leg.network, leg.operations) for leg in intent.legs]
    values = {}
    for network, operations in parts:
        for kind, operation in operations:
            if kind == "put":
                values[operation.namespace, operation.key, network] = operation.value
            elif kind == "delete":
                values.pop((operation.namespace, operation.key, network), None)
    return values


class _OtherDocument(Wrong):
    """The receipt is valid, but not for this document."""


LABELLED_DIGEST = re.compile(rb"sha(?:-|2-)?256 ?(?:\(.*\) *)?[:=-] *([^) ]*)", re.IGNORECASE)


def digest_spellings(digest: bytes) -> list[bytes]:
    return [encoding(digest).rstrip(b"=") for encoding in (base64.b64encode, base64.urlsafe_b64encode)]


def is_digest(value: bytes, digest: bytes) -> bool:
    """Whether a value is this SHA-256 digest in a usual spelling, by "Recording a file" in section 18."""
    line = value.strip(b" \t\n\x0c\r")
    labelled = LABELLED_DIGEST.fullmatch(line)
    parts = [line, line.removeprefix(b"0x"), labelled[1] if labelled else b""]
    parts += [line[:64]] if line[64:66] in (b"  ", b" *") else []
    is_spelled = any(
        part.lower() == digest.hex().encode() or part.removesuffix(b"=") in digest_spellings(digest) for part in parts
    )
    return value == digest or (is_spelled and b"\n" not in line)


def match_document(path: str, transaction: Any) -> str:
    """Says where an applied transaction has stored a file, or its hash. `-` is standard input."""
    with open(0 if path == "-" else path, "rb") as file:
        digest = hashlib.file_digest(file, "sha256").digest()
    name = "standard input" if path == "-" else shown(os.fsencode(path))
    values = sorted(stored_values(transaction.body).items())
    for (space, key, _), value in values:
        if is_digest(value, digest):
            return f"{name} has the hash that is stored under '{shown(key)}' in {space}"
        if hashlib.sha256(value).digest() == digest:
            return f"{name} is the value that is stored under '{shown(key)}' in {space}"
    for (space, key, _), value in values:
        if digest.hex().encode() in value.lower() or any(part in value for part in digest_spellings(digest)):
            raise _OtherDocument(f"{name} is unchanged, but its hash is only a part of '{shown(key)}' in {space}")
    for kind, operation in transaction.body.operations:
        value = operation.condition[1] if kind == "require" and operation.condition[0] == "value" else None
        if value is not None and (is_digest(value, digest) or hashlib.sha256(value).digest() == digest):
            key = f"'{shown(operation.key)}' in {operation.namespace}"
            raise _OtherDocument(f"{name} is unchanged, but the transaction only required that {key} records it")
    stored = f"which transaction {transaction.id.hex()} did not store"
    raise _OtherDocument(f"{name} has the hash sha256:{digest.hex()}, {stored}")


def run_receipt(options, network, zero):
    genesis = read_block(zero)
    with open(options.file, "rb") as file:
        data = file.read(3 * 2**20 + 1)
    advice = "" if options.document is None else "; give the receipt first, and the document after --file"
    expect(data[:1] == b"\x02", f"it is not a receipt of a known version{advice}")
    proven = check_receipt(data, genesis, options.trust)
    transaction, outcome, place, certified, signed, voters = proven
    expect_recent(certified.header.time, options.max_age)
    witnessed = read_witnessed(options, zero)
    if witnessed is not None:
        expect_witnessed(witnessed, certified)
    came = "was applied"
    if outcome[0] == "failed":
        reason, operation = outcome[1]
        came = "had no effect there: " + failure_text(reason, operation, transaction.body.operations)
    sender = read_sender_name(options, proven, genesis)
    matched = None
    if options.document is not None:
        expect(outcome[0] == "applied", f"it is valid, but transaction {transaction.id.hex()} {came}")
        matched = match_document(options.document, transaction)
    say("verified", "ok")
    say("proven", f"transaction {transaction.id.hex()} stands in block {place[0]}, position {place[1]}, and {came}")
    if outcome[0] == "applied":
        say_decision(transaction.body)
    say_instructions(transaction.body.operations, is_applied=outcome[0] == "applied")
    if outcome[0] == "applied" and all(kind == "require" for kind, _ in transaction.body.operations):
        latest = min(transaction.body.expires_at, certified.header.time)
        say("attested", f"its conditions held at one moment, no later than {date(latest)}")
        _say_attested_balances(transaction.body.operations)
    say("sender", transaction.body.sender.hex())
    say("name", sender_text(sender))
    for operation in transaction.body.operations:
        say("operation", operation_text(*operation))
    say("network", f"{name_text(network)} {genesis.header.network.hex()}")
    say_certified(certified, signed, voters)
    if witnessed is not None:
        say_witnessed(witnessed)
    if matched is not None:
        say("file", matched)


def read_period(options: argparse.Namespace, height: int, certified: Any) -> tuple[int, int] | None:
    """The period of a proven state, by the file of `--time-proof`, or the one beside the proof."""

    def read(path: str) -> tuple[int, int]:
        with open(path, "rb") as file, about(f"its time proof {shown(os.fsencode(path))}"):
            return check_time_proof(file.read(MAX_TIME_PROOF_BYTES + 1), height, certified)

    if options.time_proof is not None:
        return read(options.time_proof)
    if os.path.isfile(beside := f"{options.file}.time"):
        try:
            return read(beside)
        except (OSError, Error) as error:
            print(f"warning: {options.file}: {error}; this file is ignored", file=sys.stderr)
    return None


def run_proof(options, _, zero):
    with open(options.file, "rb") as file:
        data = file.read(9 * 2**20 + 1)
    definition = bucket = None
    if data[:1] == b"\x82":  # version 130
        definition, proven = check_balance_proof(data, read_block(zero), options.trust)
    elif data[:1] == b"\x83":  # version 131
        bucket, (proof, answer, *rest) = check_shard_proof(data, read_block(zero), options.trust)
        proven = *without_buckets(proof, answer), *rest
    else:
        proven = check_state_proof(data, read_block(zero), options.trust)
    proof, answer, is_part, certified, signed, voters, moment = proven
    if options.max_age is not None:
        expect(moment is not None, "it is of an earlier state, and does not say what came later")
        expect_recent(moment, options.max_age)
    period = read_period(options, proof.height, certified)
    kind, asked = proof.question
    if definition:
        what, answer = balance_text(asked, answer, definition), {}
    elif kind == "key":
        asked = shown(asked[1 + asked[0] :]) + " in " + asked[1 : 1 + asked[0]].decode(errors="replace")
        what = asked + (" held:" if answer else " held nothing")
    else:
        what = f"the keys in {asked.namespace} that begin with '{shown(asked.prefix)}'"
        what += "" if asked.after is None else f" and come after {shown(asked.after)}"
        what += " were these, and more behind them:" if is_part else " were these, and no others:"
    say("verified", "ok")
    say("proven", f"after block {proof.height}, {what}")
    for key, (value, version) in answer.items():
        say("value", f"{shown(key[1 + key[0] :])} {shown(value)}, written in {version.height}.{version.position}")
        say_balance(key, value)
    if bucket is not None:
        say("shard", f"this ledger served bucket {bucket} after that block")
    if period is not None:
        say("period", f"this was the latest state from {date(period[0])} until {date(period[1])}")
    say_certified(certified, signed, voters)


def run_evidence(options, _, zero):
    with open(options.file, "rb") as file:
        data = file.read(64 * 2**20 + 1)
    if data[:1] == b"\xc0":  # version 192: what a node has left that stopped
        words, signed = check_overruled(data, read_block(zero))
        say("verified", "ok")
        say("proven", f"{quorum_text(read_block(zero).header)} has signed {words}")
        say("signed by", signed)
        return
    node, lie = check_evidence(data, read_block(zero))
    say("verified", "ok")
    say("proven", f"{full_name(node)} has signed {LIES[lie].words}")
    say("key", node.key.hex())


def block_name(argument):
    found = re.fullmatch("([0-9]+):([0-9a-f]{64})", argument)
    if not found:
        raise argparse.ArgumentTypeError("a block is HEIGHT:HASH, the hash in 64 hex digits")
    return int(found[1]), bytes.fromhex(found[2])


def age(argument):
    return read_duration(argument, unit="s")


def read_arguments():
    parser = argparse.ArgumentParser(description="Checks what a Quipu network hands out, without any of its code.")
    kinds = parser.add_subparsers(required=True, metavar="export|receipt|proof|evidence")
    export = kinds.add_parser("export", help="the whole chain: every signature, election, change and result")
    export.set_defaults(run=run_export)
    export.add_argument("--expect", type=block_name, metavar="HEIGHT:HASH", help="a block that it must contain")
    receipt = kinds.add_parser("receipt", help="one transaction, and what came of it")
    receipt.set_defaults(run=run_receipt)
    receipt.add_argument(
        "--file", dest="document", help="require that it took effect and recorded this file; - is standard input"
    )
    receipt.add_argument("--sender-proof", metavar="FILE", help="names the sender [default: RECEIPT.sender, if valid]")
    proof = kinds.add_parser("proof", help="what keys held after some block, or that they held nothing")
    proof.set_defaults(run=run_proof)
    proof.add_argument("--time-proof", metavar="FILE", help="when the state held [default: PROOF.time, if valid]")
    for kind in (receipt, proof):
        kind.add_argument("--trust", type=block_name, metavar="HEIGHT:HASH", help="a block that you know to be true")
        kind.add_argument("--max-age", type=age, metavar="TIME", help="refuse what was certified earlier, like 1h")
    evidence = kinds.add_parser("evidence", help="that a node has signed what no honest node signs")
    evidence.set_defaults(run=run_evidence)
    for kind in (export, receipt, proof, evidence):
        kind.add_argument("file", help="what is checked")
        kind.add_argument("--genesis", required=True, metavar="FILE", help="the genesis file, from someone you trust")
    for kind, what in [(export, "one of its blocks"), (receipt, "its block [default: RECEIPT.cosignatures]")]:
        kind.add_argument("--witnesses", metavar="FILE", help="a policy of witnesses, enough of which must cosign")
        kind.add_argument("--cosignatures", metavar="FILE", help=f"the cosignatures of {what}")
    options = parser.parse_args()
    if options.run is run_export and (options.witnesses is None) != (options.cosignatures is None):
        export.error("--witnesses and --cosignatures must be given together")
    if options.run is run_receipt and options.witnesses is None and options.cosignatures is not None:
        receipt.error("--cosignatures needs --witnesses")
    return options


def main():
    options = read_arguments()
    try:
        with open(options.genesis, "rb") as file:
            network, zero = read_genesis(file.read())
    except (OSError, Wrong, ArithmeticError, AttributeError, LookupError, TypeError, ValueError) as error:
        print(f"error: {options.genesis} is no genesis that all have signed: {error}", file=sys.stderr)
        return 1
    try:
        options.run(options, network, zero)
    except OSError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except _OtherDocument as fault:
        print(f"error: the receipt is genuine, but the document does not match it: {fault}", file=sys.stderr)
        return 3
    except Wrong as fault:
        print(f"error: {options.file} is refused: {fault}", file=sys.stderr)
        return 3
    except UpgradeNeeded as error:
        print(f"error: {options.file}: {error}", file=sys.stderr)
        return 7
    return 0


if __name__ == "__main__":
    sys.exit(main())
