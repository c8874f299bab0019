"""Type information for `quipu.py`. The package test compares it with the installed module, using mypy's stubtest."""

import http.client
import os
import ssl
import urllib.error
import urllib.request
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from typing import IO, Any, Literal, NamedTuple, TypeAlias, TypeVar, type_check_only

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from . import verify as verify
from .responses import Change, Condition, Entry, Event, Network, RefusingRule, Result, TransactionRecord, Value, Version
from .responses import Operation as _Operation
from .verify import Error as Error
from .verify import Wrong as Wrong

_T = TypeVar("_T")
_Bytes: TypeAlias = bytes | bytearray | memoryview
_Data: TypeAlias = str | _Bytes
_Path: TypeAlias = str | os.PathLike[str]
_Height: TypeAlias = int | str
_Trust: TypeAlias = tuple[_Height, str]
_Wait: TypeAlias = Literal["committed", "certified", "none"]
_Operations: TypeAlias = _Operation | Iterable[_Operation]

LONGEST_ANSWER: int
LONGEST_EVENT: int
PATIENCE: float
CONNECT_TIMEOUT: float
PROBE_TIMEOUT: float
KEEP_ALIVE: float
LIFETIME: float
_MOST_DECLARATIONS: int

class InvalidType(Error, TypeError): ...
class InvalidValue(Error, ValueError): ...

class Refused(Error):
    status: int
    code: str
    hint: str | None
    def __init__(self, status: int, problem: Mapping[str, Any]) -> None: ...

class Busy(Refused, ConnectionError): ...

class Failed(Error):
    result: Result
    failed_operation: int | None
    operation: _Operation | None
    detail: str | None
    detail_message: str | None
    rule: RefusingRule | None
    def __init__(self, result: Result, operations: Iterable[_Operation] = ()) -> None: ...

class NotSent(Error): ...
class SigningFailed(Error): ...

class Unsettled(Error):
    signed: bytes
    def __init__(self, signed: bytes) -> None: ...

class Unreachable(Error): ...

class CutOff(Unreachable, ConnectionError):
    def __init__(self, url: str) -> None: ...

class BadResponse(Error, ValueError): ...
class TooLong(BadResponse): ...

class Signer:
    def __init__(self, public_key: _Data, sign: Callable[[bytes], _Bytes]) -> None: ...
    def public_key(self) -> Ed25519PublicKey: ...
    def sign(self, data: bytes) -> bytes: ...

def generate_key() -> Ed25519PrivateKey: ...
def write_key(path: _Path, key: Ed25519PrivateKey) -> None: ...
def read_key(path: _Path, passphrase: _Data | None = None) -> Ed25519PrivateKey: ...
def public_key(key: Ed25519PrivateKey | Signer) -> str: ...
def public_bytes(key: Ed25519PrivateKey | Signer) -> bytes: ...
def put(key: _Data, value: _Data, namespace: str = "default") -> _Operation: ...
def delete(key: _Data, namespace: str = "default") -> _Operation: ...
def require(key: _Data, condition: Condition, namespace: str = "default") -> _Operation: ...
def sign(
    network: str,
    key: Ed25519PrivateKey | Signer,
    operations: _Operations,
    *,
    memo: _Data = b"",
    expires_at: int,
    nonce: _Data | None = None,
) -> bytes: ...
def transaction_id(signed: _Bytes) -> str: ...

@type_check_only
class _TransactionBody(NamedTuple):
    version: int
    network: bytes
    sender: bytes
    nonce: bytes
    expires_at: int
    operations: list[_Operation]
    memo: bytes

@type_check_only
class _Transaction(NamedTuple):
    id: bytes
    body: _TransactionBody

@type_check_only
class _ProvenReceipt(NamedTuple):
    transaction: _Transaction
    outcome: tuple[Literal["applied"], None] | tuple[Literal["failed"], tuple[str, int | None]]
    place: tuple[int, int]
    certified: Any
    signers: str
    voters: Any

class ProvenValue(NamedTuple):
    value: str | bytes | None
    version: Version | None
    height: int
    time: int | None
    signers: str

class ProvenScan(NamedTuple):
    entries: list[Entry]
    more: bool
    height: int
    time: int | None
    signers: str

def verify_receipt(receipt: _Bytes, genesis: _Path, trust: _Trust | None = None) -> _ProvenReceipt: ...
def verify_proof(
    proof: _Bytes,
    genesis: _Path,
    key: _Data,
    namespace: str = "default",
    *,
    at: _Height | None = None,
    max_age: float | None = None,
    trust: _Trust | None = None,
) -> ProvenValue: ...
def verify_scan_proof(
    proof: _Bytes,
    genesis: _Path,
    prefix: _Data,
    namespace: str = "default",
    *,
    after: _Data | None = None,
    at: _Height | None = None,
    max_age: float | None = None,
    trust: _Trust | None = None,
) -> ProvenScan: ...

class Client:
    nodes: list[str]
    key: Ed25519PrivateKey | Any | None  # `Any` is a `Signer`; naming it would break callers that expect a private key
    id: str | None
    headers: dict[str, str]
    tls: ssl.SSLContext
    timeout: float
    lifetime: float | None
    chain_time: float
    _is_impatient: bool
    _zero: Any
    def __init__(
        self,
        *nodes: str,
        key: Ed25519PrivateKey | Signer | None = None,
        network: str | None = None,
        token: str | None = None,
        ca: _Path | None = None,
        timeout: float = 20,
        genesis: _Path | None = None,
    ) -> None: ...
    def network(self) -> Network: ...
    def network_id(self) -> str: ...
    def sign(self, *operations: _Operations, memo: _Data = b"", lifetime: float | None = None) -> bytes: ...
    def submit(
        self,
        *operations: _Operations,
        memo: _Data = b"",
        lifetime: float | None = None,
        wait: _Wait = "committed",
        lock_timeout: float | None = None,
    ) -> Result: ...
    def declare_reads(self, *operations: _Operations) -> list[_Operation]: ...
    def submit_many(
        self,
        transactions: Iterable[_Operations],
        *,
        window: int = 32,
        memo: _Data = b"",
        lifetime: float | None = None,
        wait: _Wait = "committed",
    ) -> list[Result | Error]: ...
    def send(self, signed: _Bytes, wait: _Wait = "committed") -> Result: ...
    def transaction(self, id: str | bytes) -> TransactionRecord | None: ...
    def receipt(self, id: str | bytes, max_age: float | None = None) -> bytes: ...
    def proof(
        self, key: _Data, namespace: str = "default", at: _Height | None = None, max_age: float | None = None
    ) -> bytes: ...
    def get(self, key: _Data, namespace: str = "default", at: _Height | None = None) -> Value | None: ...
    def scan(
        self,
        prefix: _Data = "",
        namespace: str = "default",
        at: _Height | None = None,
        *,
        end: _Data | None = None,
        reverse: bool = False,
    ) -> Iterator[Entry]: ...
    def history(self, key: _Data, namespace: str = "default", *, reverse: bool = False) -> Iterator[Change]: ...
    def watch(
        self,
        since: _Height | None = None,
        namespace: str | None = None,
        member: str | None = None,
        *,
        asset: str | None = None,
        account: str | None = None,
    ) -> Generator[Event]: ...

    # The transport, for subclasses.
    def follow_chain_time(self, lifetime: float) -> bool: ...
    def find(self, path: str, **query: object) -> Any: ...
    def probe_lifetime(self) -> float: ...
    def pages(self, path: str, **query: object) -> Iterator[Any]: ...
    def history_pages(self, path: str, **query: object) -> Iterator[Change]: ...
    def ask(
        self, path: str, body: _Bytes | None = None, *, raw: bool = False, has_arrived: bool = False, **query: object
    ) -> Any: ...
    def open(
        self,
        path: str,
        query: Mapping[str, object],
        body: _Bytes | None,
        headers: dict[str, str],
        timeout: float | None = None,
    ) -> http.client.HTTPResponse: ...
    def trusts_none(self, untrusted: set[str], error: Exception) -> bool: ...
    def next_node(self) -> None: ...

    # Declared reads, for the other modules of the package.
    def _missing_reads(self, operations: list[_Operation]) -> list[_Operation]: ...
    def _may_read(self, operations: list[_Operation], *, is_blind: bool = False) -> bool: ...
    def _note_rules(self, network: Network) -> Network: ...

    # Verification, for the other modules of the package.
    def _verifies(self) -> bool: ...
    def _trust_node(self) -> None: ...
    def _confirm(self, result: Result, timeout: float) -> Result | None: ...
    def _verified_receipt(self, id: str, timeout: float) -> _ProvenReceipt | None: ...
    def _first_valid(
        self, path: str, check: Callable[[bytes], _T], timeout: float = 0, *, raw: bool = True, **query: object
    ) -> _T | None: ...

# Building blocks of the above.

class Connector:
    def do_open(self, http_class: type, request: urllib.request.Request, **options: Any) -> Any: ...

class HTTPHandler(Connector, urllib.request.HTTPHandler): ...  # type: ignore[misc]
class HTTPSHandler(Connector, urllib.request.HTTPSHandler): ...  # type: ignore[misc]

class _Backoff:
    def __init__(self, timeout: float) -> None: ...
    def wait(self) -> bool: ...

def _as_data(data: bytes) -> str | bytes: ...
def _checked_flag(flag: bool, what: str) -> bool: ...
def _checked_height(height: _Height | None, what: str) -> _Height | None: ...
def _checked_seconds(seconds: float | None, what: str) -> float | None: ...
def _describe_rule(rule: RefusingRule) -> str: ...
def _flattened(arguments: Iterable[_Operations]) -> list[_Operation]: ...
def as_bytes(data: _Data, what: str = "a key") -> bytes: ...
def checked_namespace(namespace: str) -> str: ...
def read_json(data: str | bytes) -> Any: ...
def in_url(part: _Data) -> str: ...
def position(cursor: str) -> str: ...
def base_url(node: str) -> str: ...
def may_have_arrived(error: Exception) -> bool: ...
def default_lifetime(network: Mapping[str, Any]) -> float: ...
def read_answer(answer: http.client.HTTPResponse, raw: bool) -> Any: ...
def read_problem(error: urllib.error.HTTPError) -> dict[str, Any]: ...
def read_events(stream: IO[bytes]) -> Iterator[dict[str, str]]: ...
