"""Types of the dictionaries that `quipu.Client` returns.

Numbers are decimal strings, and times are milliseconds since the Unix epoch. Older nodes omit the `NotRequired` fields.
"""

from typing import Any, Literal, NotRequired, TypeAlias, TypedDict

# A key, value or memo: `str` if it is valid UTF-8, otherwise `bytes`.
Data: TypeAlias = str | bytes

# The result of `put`, `delete` or `require`.
Operation: TypeAlias = tuple[Literal["put", "delete", "require"], tuple[Any, ...]]


class Version(TypedDict):
    """The position in the chain of the transaction that wrote a value."""

    height: str
    position: str


class Entry(TypedDict):
    namespace: str
    key: Data
    value: Data
    version: Version


class Value(Entry):
    """An entry, and the height of the state that it was read from."""

    height: str


class VersionCondition(TypedDict):
    version: Version


class ValueCondition(TypedDict):
    value: Data


Condition: TypeAlias = Literal["absent", "present"] | VersionCondition | ValueCondition


class OperationRecord(TypedDict):
    """An operation of an executed transaction. A put has a `value`, and a require has a `condition`."""

    kind: Literal["put", "delete", "require"]
    namespace: str
    key: Data
    value: NotRequired[Data]
    condition: NotRequired[Condition]


class OmittedValue(TypedDict):
    value: None


class OperationSummary(TypedDict):
    """An operation in a history entry, which leaves out values."""

    kind: Literal["put", "delete", "require"]
    namespace: str
    key: Data
    condition: NotRequired[Literal["absent", "present"] | VersionCondition | OmittedValue]


class Change(TypedDict):
    """One version of a key. The fields from `time` on are None if the node has pruned the block."""

    namespace: str
    key: Data
    value: Data | None
    deleted: bool
    version: Version
    id: str
    time: NotRequired[str | None]
    sender: NotRequired[str | None]
    member: NotRequired[str | None]
    organisation: NotRequired[str | None]
    operations: NotRequired[list[OperationSummary] | None]  # the first 20
    operation_count: NotRequired[str | None]


class Result(TypedDict):
    """The outcome of a transaction. With `wait="none"`, a pending one has only `id` and `status`."""

    id: str
    status: Literal["applied", "failed", "pending"]
    reason: str | None
    failed_operation: NotRequired[str | None]
    height: str
    position: str
    block: str
    certified: bool


class MerklePath(TypedDict):
    index: str
    size: str
    path: list[str]


class TransactionRecord(Result):
    """An executed transaction. `member` and `organisation` are None if the sender was not a member."""

    time: NotRequired[str]
    sender: str
    member: str | None
    organisation: NotRequired[str | None]
    nonce: str
    expires_at: str
    memo: Data
    operations: list[OperationRecord]
    signature: str
    merkle: NotRequired[MerklePath]  # not in events


class BlockSummary(TypedDict):
    height: str
    hash: str
    previous: str
    term: str
    time: str
    kind: Literal["opening", "transactions", "membership"]
    proposer: str
    leader: str | None
    count: str
    failed: str
    certificate: str | None


Event: TypeAlias = tuple[Literal["transaction"], TransactionRecord] | tuple[Literal["block"], BlockSummary]


class Organisation(TypedDict):
    name: str
    key: str


class Node(TypedDict):
    slot: str
    name: str
    organisation: str
    key: str
    address: str
    role: Literal["voter", "learner"]
    leader: bool


class Member(TypedDict):
    name: str
    organisation: str
    key: str
    roles: list[str]


class Namespace(TypedDict):
    name: str
    writers: list[str]


class Network(TypedDict):
    network: str
    name: str
    engine: str
    membership: str
    max_lifetime_ms: NotRequired[str]
    organisations: list[Organisation]
    nodes: list[Node]
    members: list[Member]
    namespaces: list[Namespace]
