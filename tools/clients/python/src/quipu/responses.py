"""Types of the dictionaries that `quipu.Client` and `quipu.assets` return.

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
    in_doubt: NotRequired[str]  # the id of the intent that has locked the key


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


Policy: TypeAlias = Literal["write-once", "owned", "assets"]
AccountStatus: TypeAlias = Literal["active", "debits_frozen", "frozen", "closed"]
_PostingKind: TypeAlias = Literal["transfer", "hold", "post", "void", "order", "refund", "takeover"]

# `from` is a keyword, so a class cannot declare it.
_Parties = TypedDict("_Parties", {"from": str | None, "to": str | None})
_HoldParties = TypedDict("_HoldParties", {"from": str, "to": str})


class _InstructionFields(_Parties):
    namespace: str
    owner: str
    id: str
    kind: _PostingKind | Literal["define", "open", "freeze", "unfreeze", "close", "nominate", "allow", "revoke"]
    asset: str
    account: str | None  # the subject of an action that moves no money, or the issuer's in a `define`
    amount: str | None  # None if the decimal places are unknown
    units: str | None  # the amount in the smallest unit
    deadline: str | None
    hold: str | None  # the id of the hold that is posted or voided
    decimals: str | None
    issuer: str | None
    cap: str | None
    text: str  # in words, with control characters escaped
    status: NotRequired[AccountStatus]  # the one that a `freeze`, an `unfreeze` or a `close` gives the account
    original: NotRequired[str]  # the id of the payment that a `refund` pays back
    original_owner: NotRequired[str]
    spender: NotRequired[str]  # in an `allow`, a `revoke`, and a `transfer` that is a draw


class Instruction(_InstructionFields):
    """What a put asks of an asset. A field that does not apply to its `kind` is None or absent.

    `from` is the payer and `to` the payee. In a `takeover`, the new issuer pays the amount issued to the old one."""

    operation: str


class StoredInstruction(_InstructionFields):
    """An applied instruction. `transaction` and `time` are None if the node has pruned the block."""

    value: str  # its encoding, in hex
    version: Version
    transaction: str | None
    time: str | None
    memo: NotRequired[Data | None]  # as in `Posting`, and also None if the node has pruned the block
    refunded: NotRequired[str | None]  # the sum of the refunds of a transfer or a post


class Applied(TypedDict):
    """The transaction that applied some instructions."""

    id: str | None  # None only if `repeated`, and the node has pruned the block
    height: str
    position: str
    repeated: bool  # whether it is an earlier transaction, so that this call changed nothing
    warnings: NotRequired[list[str]]  # those that the call has logged about its instructions; never empty


class AssetRecord(TypedDict):
    namespace: str
    asset: str
    decimals: str
    issuer: str  # the current one
    cap: str | None
    issued: str  # despite its type, absent behind a gateway that limits the caller to its own part
    version: Version
    nominee: NotRequired[str | None]  # the account that may take over as the issuer
    controls: NotRequired[bool]  # whether the issuer may freeze accounts and force transfers


class AccountRecord(TypedDict):
    namespace: str
    asset: str
    account: str
    owner: str
    label: str | None
    available: str
    held: str
    version: Version
    status: NotRequired[AccountStatus]


class Hold(_HoldParties):
    """An open hold, with its accounts as `from` and `to`."""

    owner: str
    id: str
    amount: str
    deadline: str
    version: Version


class Allowance(TypedDict):
    """What `spender` may still draw from `account` before `deadline`."""

    account: str
    spender: str
    left: str
    deadline: str
    version: Version


class Posting(TypedDict):
    """The effect of an instruction on an account. `amount` is the change of `balance`, the sum of `available` and
    `held` after it."""

    time: str
    transaction: str
    version: Version
    owner: str
    id: str
    kind: _PostingKind
    counterparty: str
    hold: str | None
    amount: str
    held_change: str
    available: str
    held: str
    balance: str
    memo: NotRequired[Data | None]  # of the transaction; None if that is empty, and for a payment in an intent
    original: NotRequired[str | None]  # the id of the payment that a `refund` pays back
    original_owner: NotRequired[str | None]


class RefusingRule(TypedDict):
    """The rule that refused a transaction. A node without the history of its block may know only the name."""

    namespace: str | None
    name: str
    message: str | None
    error: NotRequired[str]  # why the rule could not be evaluated, such as an exhausted budget; only in exceptions
    error_code: NotRequired[str]  # the stable code of some errors: `budget_exhausted`


class _PolicyFields(TypedDict, total=False):
    """Fields of a result that only policies and rules add. A failed transaction has `instructions` too."""

    detail: str
    detail_message: str
    rule: RefusingRule
    instructions: list[Instruction]


class Result(_PolicyFields):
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
    """An executed transaction. `member` and `organisation` are None if the sender was not a member, except that an edit
    of a member has the `organisation` whose `administrator` has signed it."""

    time: NotRequired[str]
    sender: str
    member: str | None
    organisation: NotRequired[str | None]
    administrator: NotRequired[bool]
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


class EventPosition(TypedDict):
    """`Client.watch` resumes `after` either of these."""

    cursor: str  # the event's id in the HTTP API
    checkpoint: str  # the cursor and its block's hash, by which a watch notices another chain


class TransactionEvent(TransactionRecord, EventPosition):
    pass


class BlockEvent(BlockSummary, EventPosition):
    pass


Event: TypeAlias = tuple[Literal["transaction"], TransactionRecord] | tuple[Literal["block"], BlockSummary]
# What `Client.watch` yields: an `Event` with its position.
WatchEvent: TypeAlias = tuple[Literal["transaction"], TransactionEvent] | tuple[Literal["block"], BlockEvent]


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
    listed_key: NotRequired[str]  # only if an edit has given the member its `key`


class RulesSummary(TypedDict):
    count: str
    reads: bool  # whether a rule calls `get` or `raw`


class Namespace(TypedDict):
    name: str
    writers: list[str]
    policy: NotRequired[Policy | None]
    rules: NotRequired[RulesSummary]


class Network(TypedDict):
    network: str
    name: str
    engine: str
    membership: str
    max_lifetime_ms: NotRequired[str]
    level: NotRequired[str]
    organisations: list[Organisation]
    nodes: list[Node]
    members: list[Member]  # those in force, with their current keys
    revoked_members: NotRequired[list[Member]]
    namespaces: list[Namespace]
