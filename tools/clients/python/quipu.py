"""A client of Quipu networks: keys, signed transactions, reads, events, and proofs that are verified offline.

    client = quipu.Client("http://127.0.0.1:27500", key=quipu.read_key("net/client.key"), genesis="net")
    done = client.submit(quipu.put("greeting", "hello"))
    client.get("greeting")["value"]  # "hello"
    quipu.verify_receipt(client.receipt(done["id"]), "net/genesis.toml")

It speaks to the HTTP interface of a node, or of several nodes of one network: where one does not answer, the next is
asked. Answers are the JSON of that interface, in which heights, counts and times are strings. Keys, values and memos
may be given as `str` or `bytes`, and come back as `str` where they are UTF-8, else as `bytes`.

It needs Python 3.11, blake3, cryptography, and `verify.py`, which has the encoding and the rules of the ledger.
`pip install` turns the two files into the package `quipu`. They also work if you copy both into a project, so this
file must not import any other file of the repository.
"""

import contextlib
import contextvars
import functools
import http.client
import json
import logging
import math
import numbers
import os
import pathlib
import random
import re
import secrets
import select
import socket
import ssl
import threading
import time
import tomllib
import urllib.error
import urllib.parse
import urllib.request
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from datetime import date, datetime
from typing import Any, NamedTuple

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

if "__path__" in globals():  # installed as quipu/__init__.py
    from quipu import verify
else:
    import verify

    # In a clone, this makes `quipu.assets` and `quipu.policies` importable. A copy of this file works without them.
    __path__ = [os.path.join(os.path.dirname(os.path.abspath(__file__)), "src", "quipu")]

Error = verify.Error  # the base class of all exceptions below
Wrong = verify.Wrong  # what `verify_receipt` and `verify_proof` raise: the text says why

LONGEST_ANSWER = 2**26  # bytes; nodes send less
LONGEST_EVENT = 2**22
PATIENCE = 30  # seconds that `Client` goes on trying
CONNECT_TIMEOUT = 5  # seconds for each address of a node
PROBE_TIMEOUT = 2  # seconds that `Client.sign` waits for a node to report the network's lifetime limit
KEEP_ALIVE = 15  # seconds between the messages of a quiet event stream
LIFETIME = 60  # seconds
_RESEND_RESERVE = 1.5  # seconds that must remain to pause, send a refused transaction again, and get the response
_LONGEST_GENESIS = 2**24  # bytes
_LARGEST_WINDOW = 1024  # transactions in flight; each takes a thread and a connection
_MOST_IDLE = 64  # connections that a client keeps for later requests
_LONGEST_IDLE = 10  # seconds after which a connection is not used again; a node closes it after 15
_GIVE_UP_AFTER = 8  # consecutive transactions of `Client.submit_many` that ran out of time
_LONGEST_PROOF = 3 * 2**20  # bytes
_MEMBERSHIP_PROOF = b"quipu membership proof, format 1"  # the receipt route answers this id with the newest certificate
_CURSOR = r"([0-9]{1,19})(?:\.([0-9]{1,9}))?"  # an event's id: a height, and the position of a transaction
_NOT_SHARDED = ["not_sharded", "no_route"]  # a node of release 0.1 lacks the routes of shards
_TRY_RULES = "/v1/rules/try"
_EXHAUSTED = "the budget of steps is exhausted"  # part of the `error` of a rule
_MOST_DECLARATIONS = 5  # how often one call signs its operations, if the keys that rules read keep changing
_STATE_NOT_CERTIFIED = "that state is not certified yet"  # a node says this only after it has met `max_age`
_MOST_PROOF_HEIGHTS = 20  # heights that `_LatestProof` tries in a row, if the key keeps changing
_RULES_MAX_AGE = 60  # seconds after which the client may ask again which namespaces have rules that read
# What parsing can raise if the data has an unexpected shape.
_MALFORMED = ArithmeticError, AttributeError, LookupError, RecursionError, TypeError, ValueError

_log = logging.getLogger("quipu")
# The node of the current attempt. It is no parameter of `Client.open`, because subclasses override that method.
_attempted_node: contextvars.ContextVar[str] = contextvars.ContextVar("node")


class InvalidType(Error, TypeError):
    """An argument has the wrong type."""


class InvalidValue(Error, ValueError):
    """An argument has the right type, but cannot be used."""


class _Unencodable(InvalidValue, UnicodeEncodeError):
    """A string has no UTF-8 encoding. Programs that catch `UnicodeEncodeError` catch this too."""

    __reduce__ = UnicodeEncodeError.__reduce__


class Refused(Error):
    """A node has refused a request. `code` is stable; `status` is that of HTTP; the text says what to do."""

    def __init__(self, status, problem):
        self.status, self.code, self.hint = status, problem.get("code", "unknown"), problem.get("hint")
        self._unknown_parameter = problem.get("unknown_parameter")
        text = problem.get("detail") or problem.get("title") or f"the node answered with status {status}"
        super().__init__(f"{text} ({self.hint})" if self.hint else text)


class Busy(Refused, ConnectionError):
    """It has too much to do, or cannot serve or prove it yet: the request may be made again."""


class PrecheckFailed(Refused):
    """With `precheck`, the transaction was not sent, because it would fail or its outcome cannot be foreseen. `code`
    is `rule_failed`, `undeclared_read`, `condition_failed`, `policy_failed`, `id_used` or `unforeseeable`.
    `rule` is as in `Failed`."""

    def __init__(self, code: str, text: str, rule: Any = None) -> None:
        super().__init__(422, {"code": code, "detail": text})
        self.rule = rule


class Failed(Error):
    """A transaction stands in the chain and had no effect. `result` says where, and its `reason`.

    `failed_operation` is the index of the operation that failed, and `operation` is that operation. Both are None if
    the transaction failed as a whole, or if the node is too old to report the index.

    If a policy refused it, `detail` is the stable code of the cause and `detail_message` explains it; else None.
    If a rule refused it, `rule` has that rule's `namespace`, `name` and `message`; else None. If the rule could
    not be evaluated, for example because the budget of steps ran out, it also has the `error`."""

    def __init__(self, result, operations=()):
        self.result = result
        index = str(result.get("failed_operation"))
        self.failed_operation = int(index) if re.fullmatch("[0-9]{1,4}", index) else None
        self.operation = dict(enumerate(operations)).get(self.failed_operation)
        where = "" if self.operation is None else f" at operation {index} ({_describe(self.operation)})"
        self.detail, self.detail_message = result.get("detail"), result.get("detail_message")
        for instruction in result.get("instructions", ()):
            if instruction["operation"] == index:
                where = f" at operation {index}, {instruction['text']}"
        self.rule = result.get("rule")
        outcome = f"transaction {result['id']} had no effect: {result['reason']}{where}"
        why = f": {self.detail_message}" if self.detail_message else ""
        super().__init__(_describe_rule(self.rule, outcome) if self.rule else outcome + why)


class NotSent(Error):
    """`Client.submit_many` gave up before it reached this transaction. It is safe to submit it again."""


class SigningFailed(Error):
    """The callback of a `Signer` has raised an error, which is the `__cause__`, or returned an invalid signature."""


class Unsettled(Error):
    """What becomes of a transaction is not known yet. To send the same bytes, `signed`, again is safe."""

    def __init__(self, signed):
        self.signed = signed
        super().__init__("the fate of the transaction is not known yet; send the same signed bytes again")


def _unsettled(signed: bytes, cause: object) -> Unsettled:
    error = Unsettled(signed)
    error.args = (f"{error} (cause: {cause})",)
    return error


class Unreachable(Error):
    """No node answered. The exception is also an instance of the underlying error's class, such as `URLError`."""


class CutOff(Unreachable, ConnectionError):
    """A response is incomplete. The client treats this like any other broken connection."""

    def __init__(self, url: str) -> None:
        super().__init__(f"the answer from {url} is cut off, or is not from a Quipu node")


class BadResponse(Error, ValueError):
    """A response does not fit its request."""


class _Malformed(BadResponse):
    """A response is complete, but not of the form that nodes send. Another node may do better."""


class TooLong(BadResponse):
    """A response is longer than any that a node sends."""


@functools.cache
def _unreachable_class(cause: type) -> type:
    class NoResponse(Unreachable, cause):
        def __str__(self) -> str:
            return "no response from " + "; ".join(f"{node}: {text}" for node, text in self._failures.items())

        def __reduce__(self) -> tuple[Any, ...]:  # pickle cannot find this class by its name
            return _as_error, (self._cause, self._failures), vars(self)

    NoResponse.__name__ = NoResponse.__qualname__ = "Unreachable"
    return NoResponse


def _as_error(cause: Exception, failures: dict[str, str]) -> Error:
    """Turns a transport error into an `Unreachable` that `except` clauses for the original class still catch.
    `failures` describes the last error of each node."""
    if isinstance(cause, Error):
        return cause
    error = _unreachable_class(type(cause))(*cause.args)
    vars(error).update(vars(cause), _cause=cause, _failures=dict(failures))
    error.__cause__ = cause
    return error


def _explain(error: Exception) -> str:
    """The text of an error, with advice if the caller's environment may be its cause."""
    cause, text = getattr(error, "reason", error), str(error)
    if isinstance(cause, ssl.SSLCertVerificationError):
        text += "; check the certificate's names and dates, and pass its issuer's certificate as ca="
    elif isinstance(cause, ssl.SSLError):
        text += "; the TLS handshake failed: if the port has no TLS, use http://"
    elif type(error) is http.client.BadStatusLine:
        text = f"the answer is not HTTP, but {text[:80]!r}; check the port, and whether it needs https://"
    return text + getattr(error, "_detour", "")


def _wrong_type(what: str, expected: str, value: object) -> InvalidType:
    return InvalidType(f"{what} must be {expected}, not {type(value).__name__}")


def _checked_seconds(seconds: float | None, what: str) -> float | None:
    if seconds is not None and not isinstance(seconds, numbers.Real):
        raise _wrong_type(what, "a number of seconds", seconds)
    if seconds is not None and not abs(seconds) < 2**40:  # also true for NaN
        raise InvalidValue(f"{what} must be a number of seconds below 2**40, not {seconds}")
    return seconds


def _checked_height(height: int | str | None, what: str) -> int | str | None:
    if height is None or type(height) in (int, str) or str(height).isdigit():
        return height
    raise _wrong_type(what, 'a height, such as 7 or result["height"]', height)


def _time_text(when: date, what: str) -> str:
    if isinstance(when, datetime) and when.utcoffset() is None:
        raise InvalidValue(f"{what} needs a time zone, as in datetime.now(UTC)")
    return when.isoformat()


def _checked_at(at: int | str | date | None) -> int | str | None:
    """The value of the parameter `at`. The node reads text, and refuses what is neither a height nor a time."""
    if isinstance(at, date):
        return _time_text(at, "at")
    if at is None or type(at) in (int, str) or str(at).isdigit():
        return at
    raise _wrong_type("at", 'a height, such as 7 or result["height"], or a datetime', at)


def _checked_bound(when: int | str | date, what: str) -> int | str:
    """The value of the parameter `since` or `until`."""
    if isinstance(when, date):
        return _time_text(when, what)
    if type(when) is int or isinstance(when, str):
        return when
    raise _wrong_type(what, 'a datetime, milliseconds since 1970, or text such as "2030-01-31"', when)


def _is_time(at: object) -> bool:
    """A number of up to 12 digits is a height. A longer one is milliseconds, and any other text is a time too."""
    if isinstance(at, str):
        return re.fullmatch(r"\s*\+?\d{1,12}\s*", at) is None
    return isinstance(at, date) or (isinstance(at, numbers.Integral) and at >= 10**12)


def _checked_flag(flag: bool, what: str) -> bool:
    if not isinstance(flag, bool):
        raise _wrong_type(what, "bool", flag)
    return flag


def _checked_path(path: Any, what: str) -> Any:
    if not isinstance(path, str | bytes | os.PathLike | int):
        raise _wrong_type(what, "the path of a file", path)
    return path


def _checked_signer(key: Any) -> Any:
    # Not `isinstance`: the key may be an adapter for a hardware module.
    if not hasattr(key, "public_key"):
        raise _wrong_type("a signing key", "the result of read_key(FILE) or generate_key(), or a Signer", key)
    return key


def _checked_bytes(data: bytes, what: str, source: str) -> bytes:
    if not isinstance(data, bytes | bytearray | memoryview):
        raise _wrong_type(what, f"the bytes from {source}", data)
    return bytes(data)


def _from_hex(digits: str, what: str) -> bytes:
    if not isinstance(digits, str):
        raise _wrong_type(what, "a str of 64 hex digits", digits)
    with contextlib.suppress(ValueError):
        if len(data := bytes.fromhex(digits)) == 32:
            return data
    raise InvalidValue(f"{what} must have 64 hex digits, but is {digits[:80]!r}")


# --- Keys -----------------------------------------------------------------------------------------------------------


class Signer:
    """An Ed25519 key that something else holds, such as a cloud KMS or an HSM. Pass it wherever a key signs.

    `public_key` is 64 hex digits or 32 bytes. `sign` gets a 32-byte message, and returns its plain Ed25519 signature
    (not Ed25519ph). Several threads may call it at once. The client sets no time limit, so the callback must."""

    def __init__(self, public_key: str | bytes, sign: Callable[[bytes], bytes]) -> None:
        what = "a signer's public key"
        key = _from_hex(public_key, what) if isinstance(public_key, str) else as_bytes(public_key, what)
        if len(key) != 32 or not verify.is_sound_key(key):
            raise InvalidValue(f"{what} must be an Ed25519 key of 32 bytes; of a DER key, pass the last 32 bytes")
        if not callable(sign):
            raise _wrong_type("sign", "a function from a message to its signature", sign)
        self._key, self._sign = key, sign

    def public_key(self) -> Ed25519PublicKey:
        return Ed25519PublicKey.from_public_bytes(self._key)

    def sign(self, data: bytes) -> bytes:
        """Calls the callback, and verifies its signature."""
        name = f"the signer of key {self._key.hex()}"
        try:
            answer = self._sign(data)
        except Exception as error:
            raise SigningFailed(f"{name} failed: {error!r}") from error
        if not isinstance(answer, bytes | bytearray | memoryview) or len(signature := bytes(answer)) != 64:
            raise SigningFailed(f"{name} must return 64 bytes; decode base64 or hex, and do not use `async def`")
        if not verify.verify(self._key, data, signature):
            advice = "check that it uses this key, and plain Ed25519 without prehashing"
            raise SigningFailed(f"{name} returned an invalid signature; {advice}")
        return signature


def generate_key():
    return Ed25519PrivateKey.generate()


def write_key(path, key):
    """A new file that only its owner can read, as `quipu key generate` makes one. For one under a passphrase, run
    `quipu key generate --encrypt`: what `cryptography` derives from a passphrase is soon guessed."""
    if isinstance(key, Signer):
        raise InvalidType("a Signer has no private key to write")
    plain = serialization.NoEncryption()
    pem = _checked_signer(key).private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(pem)


def read_key(path, passphrase=None):
    """The key in a file of `quipu key generate`, or of openssl."""
    try:
        file = open(_checked_path(path, "a key file"), "rb")
    except PermissionError as error:
        found = os.stat(path)
        error.strerror += f" (mode {found.st_mode & 0o7777:04o}, user {found.st_uid}, group {found.st_gid})"
        raise
    with file:
        # The group may read and write it, as on the volumes of a Kubernetes pod with an fsGroup.
        if os.name == "posix" and (mode := os.fstat(file.fileno()).st_mode & 0o7777) & 0o017:
            advice = f"run: chmod 600 {path} (for a Kubernetes secret, set defaultMode: 0440 and an fsGroup)"
            raise PermissionError(f"others than its owner have access to {path} (mode {mode:04o}); {advice}")
        pem = file.read(2**14)
    if b"BEGIN OPENSSH PRIVATE KEY" in pem:
        raise InvalidValue(f"{path} is in OpenSSH format, not PKCS#8; create a key with: quipu key generate FILE")
    password = as_bytes(passphrase, "a passphrase") if passphrase else None
    try:
        key = serialization.load_pem_private_key(pem, password)
    except (TypeError, ValueError) as error:  # a TypeError means that the passphrase is missing or not needed
        kind = InvalidType if isinstance(error, TypeError) else InvalidValue
        raise kind(f"cannot read the key in {path}: {error}") from error
    if not isinstance(key, Ed25519PrivateKey):
        raise InvalidValue(f"{path} has a key of another kind than Ed25519")
    return key


def public_key(key):
    """By these 64 hex digits a network knows its members."""
    return public_bytes(key).hex()


def public_bytes(key):
    public = _checked_signer(key).public_key()
    return public.public_bytes(serialization.Encoding.Raw, serialization.PublicFormat.Raw)


# --- Transactions ---------------------------------------------------------------------------------------------------


def as_bytes(data: str | bytes, what: str = "a key") -> bytes:
    if isinstance(data, str):
        try:
            return data.encode()
        except UnicodeEncodeError as error:
            reason = f"{what} has an unpaired surrogate; pass bytes instead, such as os.fsencode() of a file name"
            raise _Unencodable(error.encoding, data, error.start, error.end, reason) from None
    # `bytes()` alone would turn the number 100 into 100 NUL bytes, and a list or an empty dict into bytes too.
    if hasattr(data, "__bytes__"):
        return bytes(data)
    with contextlib.suppress(TypeError), memoryview(data) as buffer:
        if buffer.ndim > 0:  # a NumPy number is a buffer too
            return buffer.tobytes()
    raise InvalidType(f"{what} must be str or bytes, not {type(data).__name__}; use str(), json.dumps() or bytes()")


def _as_count(number: int | str, what: str) -> int:
    try:
        if int(number) >= 0:
            return int(number)
    except TypeError:
        raise _wrong_type(what, "int or str", number) from None
    except (ValueError, OverflowError):
        pass
    raise InvalidValue(f"{what} must be a whole number from 0, not {number!r}")


def checked_namespace(namespace: str) -> str:
    if not isinstance(namespace, str):
        raise InvalidType(f"a namespace must be str, not {type(namespace).__name__}")
    as_bytes(namespace, "a namespace")
    return namespace


def put(key, value, namespace="default"):
    return "put", (checked_namespace(namespace), as_bytes(key), as_bytes(value, "a value"))


def delete(key, namespace="default"):
    return "delete", (checked_namespace(namespace), as_bytes(key))


def require(key, condition, namespace="default"):
    """The transaction has an effect only if `condition` holds: `"absent"`, `"present"`, `{"value": ...}`, or
    `{"version": ...}` with the version that a read has shown."""
    match condition:
        case "absent" | "present":
            encoded = condition, None
        case {"value": value} if len(condition) == 1:
            encoded = "value", as_bytes(value, "a value")
        case {"version": {"height": height, "position": position}} if len(condition) == 1:
            encoded = "version", (_as_count(height, "a version's height"), _as_count(position, "a version's position"))
        case _:
            forms = '"absent", "present", {"value": ...} or {"version": entry["version"]}'
            raise InvalidValue(f"a condition must be {forms}")
    return "require", (checked_namespace(namespace), as_bytes(key), encoded)


def _is_operation(item: object) -> bool:
    match item:
        case ["put", [str(), _, _]] | ["delete", [str(), _]] | ["require", [str(), _, [str(), _]]]:
            return True
    return False


def _is_collection(item: object) -> bool:
    return isinstance(item, Iterable) and not isinstance(item, str | bytes | bytearray | Mapping)


def _flattened(arguments: Iterable[Any]) -> list[Any]:
    """The operations in `arguments`, each of which is an operation or an iterable of operations."""
    operations = []
    for argument in arguments:
        operations += argument if _is_collection(argument) and not _is_operation(argument) else [argument]
    for index, operation in enumerate(operations):
        if not _is_operation(operation):
            raise _wrong_type(f"operation {index}", "the result of put(), delete() or require()", operation)
    return operations


def _describe(operation: Any) -> str:
    """Names an operation without its value, which may be long or confidential."""
    kind, (namespace, key, *rest) = operation
    text = f"{kind} {_as_data(key)!r} in {namespace}"
    if kind != "require":
        return text
    condition, wanted = rest[0]
    return f"{text}: version {wanted[0]}.{wanted[1]}" if condition == "version" else f"{text}: {condition}"


def _describe_rule(rule: Mapping[str, Any], outcome: str) -> str:
    """The rule's message, followed by its name and the `outcome`. Control characters are escaped."""
    namespace = f" of namespace {rule['namespace']}" if rule.get("namespace") else ""
    message, error = rule.get("message") or "refused", rule.get("error", "")
    if rule["error_code"] == "budget_exhausted" if rule.get("error_code") else _EXHAUSTED in error:
        message = error or _EXHAUSTED  # the message would blame a check that has not ended
    elif error:
        outcome = f"evaluation error: {error}; {outcome}"
    text = f"{message} (rule '{rule['name']}'{namespace}; {outcome})"
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)


def _operation_json(operation: Any) -> dict[str, Any]:
    """An operation for a dry run of the rules, which ignores conditions."""
    kind, (namespace, key, *rest) = operation
    value = {"value": {"hex": rest[0].hex()}} if kind == "put" else {}
    return {"kind": kind, "namespace": namespace, "key": {"hex": key.hex()}} | value


def _trial_request(sender: str, operations: list[Any], memo: str | bytes) -> bytes:
    request = {"sender": sender, "operations": [*map(_operation_json, operations)]}
    if memo:
        request["memo"] = {"hex": as_bytes(memo, "a memo").hex()}
    return json.dumps(request).encode()


def _reads_of(trial: Any) -> list[Any]:
    """The conditions that declare the reads of a dry run."""
    reads = trial["reads"]
    return [require(read["key"], "present" if read["present"] else "absent", read["namespace"]) for read in reads]


def _rule_of(trial: Any) -> dict[str, Any] | None:
    """The rule that refuses a dry run. An older node sends no `error`, but shows that the budget is used up."""
    if any(_misfits(rule := trial.get("rule"), {"name": str, "error?": str}, "rule")):
        return None
    is_exhausted = "steps" in trial and trial["steps"] == trial.get("budget")
    return {"error": _EXHAUSTED} | rule if is_exhausted else rule


def _holds(condition: Any, entry: Any) -> bool:
    """Whether the condition of a `require` is true of a result of `Client.get`."""
    kind, wanted = condition
    if entry is None or kind in ("absent", "present"):
        return (entry is None) == (kind == "absent")
    if kind == "value":
        return as_bytes(entry["value"]) == wanted
    return entry.get("version") == {"height": str(wanted[0]), "position": str(wanted[1])}


def _rules_path(namespace: str) -> str:
    return f"/v1/rules/{'=' if namespace in ('.', '..') else ''}{in_url(namespace)}"


def _has_plain_value(operation: Any) -> bool:
    """Whether the operation puts or compares a value that is none of the public records of a private namespace."""
    match operation:
        case ["put", [_, bytes(key), bytes(value)]] | ["require", [_, bytes(key), ["value", bytes(value)]]]:
            if key.startswith(b".access/"):
                return b'"owner"' not in value
            return not key.startswith(b".reader/") and not re.fullmatch(rb"sha256:[0-9a-f]{64}", value)
    return False


def _admits_only_hashes(found: Any) -> bool:
    """Whether the rules that a node has sent are those of a private namespace."""
    return any(rule["name"] == "private-value" and "^sha256:" in rule["check"] for rule in found["rules"])


def _needs_other_reads(failed: Failed, given: int) -> bool:
    """Whether a transaction failed because of the declared reads that follow its first `given` operations."""
    if failed.operation is None or failed.result["reason"] != "requirement_failed":
        return False
    if failed.detail == "undeclared_read":
        return failed.operation[1][0] != "quipu.system"  # the reads of a step are in its signed intent
    return failed.detail is None and failed.failed_operation >= given


def _as_data(data: bytes) -> str | bytes:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def sign(network, key, operations, *, memo=b"", expires_at, nonce=None):
    """The bytes of a signed transaction. `network` is the id of the network; `expires_at` are ms since 1970."""
    nonce = secrets.token_bytes(16) if nonce is None else as_bytes(nonce, "a nonce")
    sender = public_bytes(key)
    network, expires_at = _from_hex(network, "a network id"), _as_count(expires_at, "expires_at")
    fields = 1, network, sender, nonce, expires_at, _flattened([operations]), as_bytes(memo, "a memo")
    body = verify.encode(verify.TransactionBody, fields)
    with verify.about("a node would refuse this transaction"):
        verify.decode(verify.TransactionBody, body, 262_144 - 64)
    return body + key.sign(verify.H("transaction", body))


def transaction_id(signed):
    return verify.H("transaction", _checked_bytes(signed, "a signed transaction", "sign()")[:-64]).hex()


def _operations_of(signed: bytes) -> list[Any]:
    with contextlib.suppress(Wrong):  # a newer node may accept an encoding that this client cannot read
        return verify.decode(verify.TransactionBody, bytes(signed[:-64])).operations
    return []


# --- Receipts and state proofs --------------------------------------------------------------------------------------


def verify_receipt(receipt, genesis, trust=None):
    """What a receipt proves to whoever has the genesis file, without asking anybody; raises `Wrong` if it is false.

    `trust` is a later block that the reader knows to be true: (height, hash in hex)."""
    receipt = _checked_bytes(receipt, "a receipt", "Client.receipt()")
    return verify.check_receipt(receipt, _block_zero(genesis), _trusted(trust))


class ProvenValue(NamedTuple):
    """What a key held after the block at `height`. `value` and `version` are None if the key did not exist."""

    value: str | bytes | None
    version: dict[str, str] | None  # in the form that `get` returns and `require` takes
    height: int
    time: int | None  # when this was still the latest state, in ms since the epoch; None for an earlier state
    signers: str


class ProvenScan(NamedTuple):
    """The keys with a prefix after the block at `height`, in the form that `scan` yields."""

    entries: list[dict[str, Any]]
    more: bool  # whether further keys follow, which the proof does not cover
    height: int
    time: int | None
    signers: str


def verify_proof(proof, genesis, key, namespace="default", *, at=None, max_age=None, trust=None) -> ProvenValue:
    """Verifies a state proof for `key` offline, against the genesis file. Raises `Wrong` if it is false, or if it is
    about another key.

    A true proof may be old. Pass `max_age` to demand that it shows the latest state of at most that many seconds
    ago, by this machine's clock, or `at` to demand the state at one height. `trust` is as in `verify_receipt`."""
    return _only_value(_verify_state(proof, genesis, _key_question(key, namespace), at, max_age, trust))


def verify_scan_proof(
    proof, genesis, prefix, namespace="default", *, after=None, at=None, max_age=None, trust=None
) -> ProvenScan:
    """Like `verify_proof`, for a file from `quipu scan --proof --out`. It also proves that no key is left out."""
    return _verify_state(proof, genesis, _prefix_question(prefix, namespace, after), at, max_age, trust)


def verify_time(time_proof: bytes, proof: bytes, genesis: Any, trust: Any = None) -> tuple[int, int]:
    """Verifies the file `PROOF.time` that `quipu` saves beside a proof at a time, and that proof, which may be of any
    kind. Returns from when and until when its state was the latest, in ms since the epoch. Raises `Wrong` if either is
    false. This does not check which key the proof is about, as `verify_proof` does."""
    time_proof = _checked_bytes(time_proof, "a time proof", "the file PROOF.time")
    proof = _checked_bytes(proof, "a proof", "Client.proof()")
    zero, trusted = _block_zero(genesis), _trusted(trust)
    if proof[:1] == b"\x82":
        proven = verify.check_balance_proof(proof, zero, trusted)[1]
    elif proof[:1] == b"\x83":
        proven = verify.check_shard_proof(proof, zero, trusted)[1]
    else:
        proven = verify.check_state_proof(proof, zero, trusted)
    state, _, _, certified, *_ = proven
    return verify.check_time_proof(time_proof, state.height, certified)


def _key_question(key: str | bytes, namespace: str) -> Any:
    namespace, key = checked_namespace(namespace), as_bytes(key)
    return "key", bytes([min(len(namespace), 255)]) + namespace.encode() + key


def _prefix_question(prefix: str | bytes, namespace: str, after: str | bytes | None) -> Any:
    after = None if after is None else as_bytes(after, "after")
    return "prefix", (checked_namespace(namespace), as_bytes(prefix, "a prefix"), after)


def _only_value(scan: ProvenScan) -> ProvenValue:
    entries, _, *rest = scan
    return ProvenValue(*((entries[0]["value"], entries[0]["version"]) if entries else (None, None)), *rest)


def _check_unsharded(data: bytes, zero: Any, trust: Any) -> Any:
    verify.expect(data[:1] != b"\x83", "it is a shard proof; use quipu.shards.verify_shard_proof")
    return verify.check_state_proof(data, zero, trust)


def _verify_state(
    data: bytes, genesis: Any, question: Any, at: Any, max_age: float | None, trust: Any, check: Any = _check_unsharded
) -> ProvenScan:
    data, max_age = _checked_bytes(data, "a proof", "Client.proof()"), _checked_seconds(max_age, "max_age")
    if _is_time(at):
        raise InvalidValue("a proof shows a height, and not that it was the last before a time; give at as a height")
    at = None if at is None else _as_count(at, "at")
    proof, answer, more, _, signers, _, moment = check(data, _block_zero(genesis), _trusted(trust))
    verify.expect(proof.question == question, "it is a proof for another key, prefix or namespace")
    verify.expect(at in (None, proof.height), f"it shows the state at height {proof.height}, not at {at}")
    if max_age is not None:
        verify.expect(moment is not None, "it shows an earlier state, which may have changed since")
        age = time.time() - moment / 1000
        verify.expect(age <= max_age, f"it is {age:.1f} seconds old; fetch it with a smaller max_age")
    entries = [
        {
            "namespace": key[1 : 1 + key[0]].decode(),
            "key": _as_data(key[1 + key[0] :]),
            "value": _as_data(value),
            "version": {"height": str(version.height), "position": str(version.position)},
        }
        for key, (value, version) in answer.items()
    ]
    return ProvenScan(entries, more, proof.height, moment, signers)


def _block_zero(genesis: Any) -> Any:
    with open(_checked_path(genesis, "the genesis"), "rb") as file:
        data = file.read(_LONGEST_GENESIS + 1)
    if len(data) > _LONGEST_GENESIS:
        raise InvalidValue(f"{genesis} is not a genesis file: it has more than {_LONGEST_GENESIS} bytes")
    try:
        # No node runs a genesis with an unsound key, and no proof rests on a member's key.
        return verify.read_block(verify.read_genesis(data, check_member_keys=False)[1])
    except _MALFORMED as error:
        raise InvalidValue(f"{genesis} is not a genesis file ({error!r}); pass the network's genesis.toml") from error


def _certified_time(data: bytes, zero: Any) -> float:
    """Verifies a membership proof, and returns the time of its certified block in seconds."""
    kind = verify.structure(
        naming=verify.option(verify.Footing), certified=verify.Attested, since=verify.Since, steps=verify.Steps
    )
    _, certified, _ = verify.check_certified(verify.decode(kind, data, _LONGEST_PROOF), zero, None)
    return certified.header.time / 1000


@functools.cache
def _warn_of_trust() -> None:
    # Not `warnings.warn`, which a program's filters can turn into an exception in the middle of a write.
    _log.warning(
        "this Quipu client has no genesis, so it trusts its node, which could fake a certificate or have a write "
        "applied twice; pass genesis= to quipu.Client"
    )


def _trusted(trust: Any) -> tuple[int, bytes] | None:
    match trust:
        case None:
            return None
        case [height, block_hash]:
            return _as_count(height, "the trusted height"), _from_hex(block_hash, "the trusted hash")
    raise _wrong_type("trust", "a pair (height, hash)", trust)


# --- The nodes ------------------------------------------------------------------------------------------------------


def read_json(data):
    """Keys and values that are not UTF-8 stand as {"hex": ...} there."""
    return json.loads(data, object_hook=lambda found: bytes.fromhex(found["hex"]) if [*found] == ["hex"] else found)


def in_url(part):
    return urllib.parse.quote(as_bytes(part), safe="")


def _fragile_key(path: str) -> bytes | None:
    """The key in a path, if a proxy that merges slashes and resolves dot segments would change it, or if it has a
    zero byte, which nginx refuses."""
    route = re.fullmatch("/v1/(?:state|history|proof|owners)/[^/?]+/([^/?]+)", path)
    key = urllib.parse.unquote_to_bytes(route[1]) if route else b""
    return key if re.search(rb"\x00|//|/\.\.?(/|\Z)", b"/" + key) else None


def _lacks_parameter(refused: Refused, name: str) -> bool:
    """Whether a route has refused a parameter as unknown. A node of release 0.5 or older says so only in words."""
    if refused._unknown_parameter is not None:
        return refused._unknown_parameter == name
    return f"no parameter '{name}'" in str(refused)


def _check_key(content: Any, path: str) -> None:
    """Fails if a response is about another key than the one in `path`."""
    key = _fragile_key(path)
    if key is None:
        return
    for entry in content.get("entries", [content]):
        if as_bytes(entry.get("key", key)) != key:
            advice = "a proxy has changed the path; upgrade the node, or see docs/proxies.md"
            raise BadResponse(f"the response is for the key {entry['key']!r}, not {key!r}: {advice}")


def _namespace_in(path: str) -> str:
    """The namespace in a path of the form `/v1/ROUTE/NAMESPACE/...`."""
    return urllib.parse.unquote(path.partition("?")[0].split("/")[3])


def _transaction_path(id: str | bytes) -> str:
    text = id.hex() if isinstance(id, bytes) else str(id)
    if not isinstance(id, str) and not re.fullmatch("[0-9a-fA-F]{64}", text):
        raise _wrong_type("a transaction id", 'a str of 64 hex digits, such as result["id"]', id)
    return f"/v1/transactions/{in_url(text)}"


def _whole_seconds(max_age: float | None) -> int | None:
    return None if max_age is None else _as_count(max_age, "max_age")


def position(cursor: str) -> str:
    """A cursor without the height that it may carry, which older nodes would refuse."""
    return cursor.partition("-")[0]


def base_url(node: str) -> str:
    """Checks the URL of a node, and returns it without trailing slashes."""
    with contextlib.suppress(ValueError):  # raised for an invalid host name, port or IPv6 address
        if isinstance(node, str) and re.fullmatch(r"(?i)https?://[^\s/@?#]+(/[^\s?#]*)?", node):
            url = urllib.parse.urlsplit(node)
            if url.hostname and url.hostname.encode("idna") and url.port != 0 and url.path.isascii():
                return node.rstrip("/")
    examples = "http://127.0.0.1:27500, http://[::1]:27500 or https://example.org/quipu"
    raise InvalidValue(f"{node!r} is not the URL of a node; write it like {examples}")


def _read_folder(folder: str | os.PathLike[str], key: Any) -> tuple[list[str], dict[str, Any]]:
    """The URLs of a development network's nodes, and the options for a client of it."""
    if not isinstance(folder, str | os.PathLike):
        raise _wrong_type("folder", "the path of a development network", folder)
    root, urls = pathlib.Path(folder), []
    root = root / "shard1" if (root / "shard1/genesis.toml").exists() else root
    for config in sorted(root.glob("*/node.toml")):
        try:
            if section := tomllib.loads(config.read_text("utf-8")).get("http"):
                address = re.sub(r"^(0\.0\.0\.0|\[::\]):", "127.0.0.1:", section["listen"])
                urls.append(f"{'https' if 'tls' in section else 'http'}://{address}")
        except _MALFORMED as error:
            raise InvalidValue(f"cannot read the HTTP address in {config}: {error!r}") from error
    if not urls or not (root / "genesis.toml").exists():
        advice = f"create one with: quipu network up --dir {folder} --detach"
        raise InvalidValue(f"{root.absolute()} has no development network with an HTTP API; {advice}")
    key = read_key(root / "client.key") if key is None else key
    return [*dict.fromkeys(urls)], {"key": key, "genesis": root, "strict_namespaces": True}


class _Runtime:
    """How a call waits. This class blocks the thread; `quipu.aio` substitutes one that suspends an asyncio task.

    So the package must wait only through this class and its connections, and must hold no lock while it waits."""

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def connect(self, connection: http.client.HTTPConnection) -> None:
        connection.connect()

    def sending(self, client: "Client", signed: bytes) -> None:
        """Called before a transaction leaves the process."""

    def relaying(self, intent: Any) -> contextlib.AbstractContextManager[None]:
        """Surrounds the transactions that are the steps of one intent."""
        return contextlib.nullcontext()


_runtime = contextvars.ContextVar("runtime", default=_Runtime())


class _Pool:
    """Idle connections. urllib keeps none, and a copy of this file must work without a further library.

    There is no lock, which a fork could copy while it is held. A thread owns a connection once it has popped it."""

    def __init__(self) -> None:
        self._idle: dict[http.client.HTTPConnection, tuple[object, float]] = {}  # with its route and its expiry

    def take(self, route: object) -> http.client.HTTPConnection | None:
        """The last used connection for `route` that is still open. Also closes those that have expired."""
        now = time.monotonic()
        for connection, (_, expiry) in self._idle.copy().items():
            if expiry < now and self._idle.pop(connection, None):
                connection.close()
        while found := [connection for connection, kept in self._idle.copy().items() if kept[0] == route]:
            if self._idle.pop(connection := found[-1], None):
                # An idle connection is readable only if the server has closed it, or has sent something unrequested.
                if not _is_readable(connection.sock):
                    return connection
                connection.close()
        return None

    def keep(self, route: object, connection: http.client.HTTPConnection) -> None:
        if len(self._idle) < _MOST_IDLE:
            self._idle[connection] = route, time.monotonic() + _LONGEST_IDLE
        else:
            connection.close()

    def close(self) -> None:
        for connection in self._idle.copy():
            if self._idle.pop(connection, None):
                connection.close()

    __del__ = close


def _is_readable(sock: socket.socket) -> bool:
    if not hasattr(select, "poll"):  # Windows; elsewhere `select` fails for descriptors above 1023
        return bool(select.select([sock], [], [], 0)[0])
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(0))


class _Response(http.client.HTTPResponse):
    """Calls its attribute `release` once: with True after the whole body is read, or with False if it is closed."""

    def read(self, amt: int | None = None) -> bytes:
        data = super().read(amt)
        if self.isclosed() and (release := vars(self).pop("release", None)):
            release(not self.length)
        return data

    def close(self) -> None:
        super().close()
        if release := vars(self).pop("release", None):
            release(False)


class Connector:
    """Makes a urllib handler reuse connections, give up soon on each address of a name, and name the host if DNS
    fails."""

    # A weak reference: urllib's handlers form cycles, which would keep the connections of a dropped client open.
    _pool: Callable[[], _Pool | None] = staticmethod(lambda: None)

    def do_open(self, http_class: type, request: urllib.request.Request, **options: Any) -> http.client.HTTPResponse:
        if not request.host:
            raise urllib.error.URLError("no host given")
        headers = {name.title(): value for name, value in (request.headers | request.unredirected_hdrs).items()}
        tunnel = request._tunnel_host
        login = headers.pop("Proxy-Authorization", None) if tunnel else None  # which must not reach the node
        # With the process id, a forked child never uses a connection of its parent.
        route = os.getpid(), type(_runtime.get()), http_class, request.host, tunnel, login, options.get("context")
        if (pool := self._pool()) and (connection := pool.take(route)):
            try:
                return self._exchange(connection, route, request, headers)
            except (ConnectionError, ssl.SSLError):
                # The server has closed it just now. A transaction may have arrived, and `Client.ask` must learn that.
                if request.data is not None:
                    raise
            except urllib.error.URLError as error:  # the request was not sent completely
                if isinstance(error.reason, TimeoutError):
                    raise
        connection = http_class(request.host, timeout=min(request.timeout, CONNECT_TIMEOUT), **options)
        connection.response_class = _Response
        connection.set_debuglevel(self._debuglevel)
        if tunnel:
            connection.set_tunnel(tunnel, headers={"Proxy-Authorization": login} if login else {})
        return self._exchange(connection, route, request, headers)

    def _exchange(self, connection: Any, route: object, request: Any, headers: dict[str, str]) -> _Response:
        try:
            _send_request(connection, request, headers)
            response = connection.getresponse()
        except BaseException:
            connection.close()
            raise
        # After an error, the server may not have read the body, and a load balancer may have a better node.
        is_healthy = 200 <= response.status < 300 or response.status == 404 and request.data is None

        def release(is_complete: bool) -> None:
            if is_complete and is_healthy and connection.sock and (pool := self._pool()):
                pool.keep(route, connection)
            else:
                connection.close()

        response.url, response.msg, response.release = request.full_url, response.reason, release
        return response


def _send_request(connection: Any, request: urllib.request.Request, headers: dict[str, str]) -> None:
    """Connects if necessary, and sends. Like urllib, it wraps errors in `URLError`; see `may_have_arrived`."""
    try:
        if connection.sock is None:
            _runtime.get().connect(connection)
        connection.sock.settimeout(request.timeout)
        is_chunked = "Transfer-Encoding" in headers
        connection.request(request.get_method(), request.selector, request.data, headers, encode_chunked=is_chunked)
    except socket.gaierror as error:
        text = f"the DNS lookup of {connection.host} failed ({error.strerror}); check the name and the resolver"
        raise urllib.error.URLError(socket.gaierror(error.errno, text)) from None
    except OSError as error:
        raise urllib.error.URLError(error) from error


class HTTPHandler(Connector, urllib.request.HTTPHandler):
    pass


class HTTPSHandler(Connector, urllib.request.HTTPSHandler):
    pass


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_: Any) -> None:
        return None


class _Backoff:
    """Pauses between attempts. They double up to a limit, and are random so that competing clients drift apart."""

    def __init__(self, timeout: float) -> None:
        self.deadline, self.delay = time.monotonic() + timeout, 0.005

    def wait(self) -> bool:
        """Returns False, without a pause, once the timeout has passed."""
        if (remaining := self.deadline - time.monotonic()) <= 0:
            return False
        _runtime.get().sleep(min(remaining, self.delay * random.uniform(0.5, 1.5)))
        self.delay = min(2 * self.delay, 0.5)
        return True


class Client:
    """Speaks to nodes of one network, by their URLs. Reads are linearizable, whichever node answers.

    `network` is the id that the network must have; without it, the word of the first node is taken. `token` is for
    nodes that demand one, `ca` a file with the certificates that HTTPS is checked with, other than those of the
    system. `timeout` is how many seconds a node may send nothing before the next one is tried.

    `genesis` is the network's genesis file, or the folder that has it as `genesis.toml`. With it, the client verifies
    a receipt before it reports a write as certified or signs it again. Without it, the client trusts its node.

    A read of an unknown namespace logs a warning. With `strict_namespaces`, it raises `Refused` instead.

    Threads can share a client."""

    _is_impatient = False  # whether each node gets only one attempt, unless a transaction may have arrived
    _zero: Any = None  # block 0, if the client has the genesis
    _expiry_basis_until = -math.inf  # the monotonic time at which `lifetime` and `chain_time` must be read again
    _reading: frozenset[str] = frozenset()  # the namespaces whose rules read other keys, as far as the client knows
    _reading_until = -math.inf  # the monotonic time at which that is outdated
    _listed: frozenset[str] | None = None  # the namespaces that the client has heard of
    _ordinary: frozenset[str] = frozenset()  # those of `_reading` that are not private
    _membership: Any = None  # the last one that `quipu.assets` has read
    _is_strict = False  # whether an unknown namespace is an error
    _reported: frozenset[str] = frozenset()  # the unknown namespaces that the client has warned of
    _is_local = False  # whether the nodes run on this machine, where a proxy cannot reach them

    def __init__(
        self,
        *nodes,
        key=None,
        network=None,
        token=None,
        ca=None,
        timeout: float = 20,
        genesis: str | os.PathLike[str] | None = None,
        strict_namespaces: bool = False,
    ):
        self._is_strict = _checked_flag(strict_namespaces, "strict_namespaces")
        nodes = [url for given in nodes for url in (given if isinstance(given, list | tuple) else [given])]
        if not nodes:
            raise InvalidValue("a client needs the URL of a node, like http://127.0.0.1:27500")
        self.nodes, self.key = [base_url(node) for node in nodes], None if key is None else _checked_signer(key)
        if token and not isinstance(token, str):
            raise _wrong_type("a token", "str", token)
        if token and re.search(r"[\r\n]|[^\x00-\xff]", token):
            raise InvalidValue("a token must be one line of Latin-1 text; if it was read from a file, strip() it")
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}
        try:
            self.tls = ssl.create_default_context(cafile=ca)
        except OSError as error:
            error.strerror = f"cannot read PEM certificates from ca={ca!r}: {error.strerror}"
            raise
        self._connection_pool = _Pool()
        self._older_nodes: dict[str, object] = {}  # the network of each node whose answers do not name it
        self.id, self.timeout = network, _checked_seconds(timeout, "timeout")
        self.lifetime: float | None = None  # the default, once the network's limit has been requested
        self.chain_time: float = 0  # lifetimes count from here while the chain's time is ahead of the clock
        if genesis is not None:
            if not isinstance(genesis, str | os.PathLike):
                raise _wrong_type("genesis", "the path of a genesis file or of its folder", genesis)
            self._zero = _block_zero(os.path.join(genesis, "genesis.toml") if os.path.isdir(genesis) else genesis)
            self.id = self._zero.header.network.hex()
            if network is not None and _from_hex(network, "a network id").hex() != self.id:
                raise InvalidValue(f"the genesis is of network {self.id}, not {network}")

    @classmethod
    def from_folder(cls, folder: str | os.PathLike[str], *, key: Any = None, **options: Any) -> "Client":
        """Opens the running network that `quipu network up` has created in `folder`, or its first shard.

        `key` defaults to the folder's `client.key`, and `strict_namespaces` to true. The other options are those of
        the constructor. Raises `Unreachable` at once if no node is running."""
        urls, defaults = _read_folder(folder, key)
        client = cls(*urls, **defaults | options)
        client._find_running(folder)
        return client

    def _find_running(self, folder: str | os.PathLike[str]) -> None:
        """Puts a running node first, and drops the URLs whose port another network has taken."""
        self._is_local, running, failures = True, [], []
        for node in list(self.nodes):
            try:
                if self._read_at(node, "/v1/status", CONNECT_TIMEOUT).get("network") == self.id:
                    running.append(node)
                else:
                    self.nodes.remove(node)
                    failures.append(f"{node} belongs to another network")
            except (Error, OSError, http.client.HTTPException) as error:
                failures.append(f"{node}: {_explain(error)}")
        if not running:
            advice = f"if it is stopped, run: quipu network up --dir {folder} --detach"
            raise Unreachable(f"cannot open the network in {folder} ({'; '.join(failures)}); {advice}")
        self.nodes.sort(key=lambda node: node not in running)

    def close(self) -> None:
        """Closes the idle connections. A later request opens a new one."""
        self._connection_pool.close()

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def network(self):
        """Who takes part: organisations, nodes, members, namespaces."""
        network = self.ask("/v1/network")
        self.lifetime = default_lifetime(self._note_rules(network))
        return network

    def _network_summary(self) -> Any:
        """Like `network`, but with `members_digest` in place of the members. An older node sends the members."""
        summary = self.ask("/v1/network", members="false")
        self.lifetime = default_lifetime(self._note_rules(summary))
        return summary

    def network_id(self):
        if self.id is None:
            self.id = self._network_summary()["network"]
        return self.id

    def sign(self, *operations, memo=b"", lifetime: float | None = None):
        """A signed transaction, which can be sent for `lifetime` seconds. The default is a minute, or half the
        network's limit if that is less. This works offline if the client was given the network's id."""
        operations, lifetime = _flattened(operations), _checked_seconds(lifetime, "lifetime")
        if self.key is None:
            raise InvalidValue("to sign, a client needs a key: Client(..., key=quipu.read_key(FILE))")
        network = self.network_id()
        if lifetime is None:
            self._read_expiry_basis()
            lifetime = self.lifetime = self.lifetime or self.probe_lifetime()
        self._refuse_plain_values(operations, is_offline=True)
        expires_at = int((max(time.time(), self.chain_time) + lifetime) * 1000)
        return sign(network, self.key, operations, memo=memo, expires_at=expires_at)

    def submit(
        self,
        *operations,
        memo=b"",
        lifetime: float | None = None,
        wait="committed",
        lock_timeout: float | None = None,
        precheck: bool = False,
    ):
        """Signs and sends one atomic transaction. Each argument is an operation, or a list of operations.

        While an intent has locked one of its keys, it is signed again, for `lock_timeout` seconds (30 by default).
        The keys that rules read are declared, and it is signed again if one of them appears or disappears meanwhile.

        A transaction that fails stays in the chain, with its values. With `precheck`, a node first evaluates the rules
        and the conditions. If one would fail, this raises `PrecheckFailed` and does not send the transaction."""
        _checked_flag(precheck, "precheck")
        operations, lock_timeout = _flattened(operations), _checked_seconds(lock_timeout, "lock_timeout")
        backoff = _Backoff(PATIENCE if lock_timeout is None else lock_timeout)
        declarations, previous, previous_reads = 1, None, []
        while True:
            if self.key is not None:
                self.network_id()
                self._read_expiry_basis()
                self._refuse_plain_values(operations, is_offline=self._listed is None)
            if precheck:
                reads = self._precheck(operations, memo, previous and previous.result["id"])
            else:
                # A caller that does not wait would never learn of new rules from a failure.
                may_read = self._may_read(operations, is_blind=wait == "none")
                reads = self._missing_reads(operations, memo) if may_read else []
            if previous and previous.detail == "undeclared_read" and reads == previous_reads:
                raise previous  # the key cannot be declared, for example because it is empty
            try:
                return self._submit_once(operations + reads, memo, lifetime, wait)
            except Failed as failed:
                previous, previous_reads = failed, reads
                if declarations < _MOST_DECLARATIONS and _needs_other_reads(failed, len(operations)):
                    declarations, timeout = declarations + 1, PATIENCE
                    if failed.detail:
                        self._reading |= {failed.operation[1][0]}
                elif failed.detail == "locked" and backoff.wait():
                    timeout = backoff.deadline - time.monotonic()
                else:
                    raise
                # Another transaction cannot write twice only if this one has really failed.
                if (result := self._confirm(failed.result, timeout)) is None:
                    raise
                if result["status"] == "applied":
                    return result

    def declare_reads(self, *operations: Any, memo: str | bytes = b"") -> list[Any]:
        """The operations, followed by a `require` for each other key that rules read on the current state. Pass them to
        `sign`, with the same `memo`; `submit` does this by itself."""
        given = _flattened(operations)
        self._refuse_plain_values(given)
        return given + self._missing_reads(given, memo)

    def _refuse_plain_values(self, operations: list[Any], *, is_offline: bool = False) -> None:
        """Raises `Refused` for a plain value in a private namespace, because a transaction that its rules refuse stays
        in the chain. If `is_offline`, no node needs to respond."""
        names = {operation[1][0] for operation in operations if _has_plain_value(operation)}
        names = {name for name in names if name != "quipu.system" and not name.endswith((".owner", ".balance"))}
        # A description that lists no namespace is not worth reading again.
        if names - (self._listed or set()) and self._listed != frozenset() and not is_offline:
            try:
                self._note_rules(self.ask("/v1/network", members="false"))  # a namespace may be new
            except Busy:
                raise
            except (Refused, BadResponse, CutOff):
                self._listed = frozenset(names).union(self._listed or ())  # a proxy may pass on only transactions
        for name in (names & self._reading) - self._ordinary:
            path = _rules_path(name)
            if is_offline:
                is_private = self._first_valid(path, lambda data: _admits_only_hashes(read_json(data)), raw=False)
            else:
                is_private = _admits_only_hashes(self.ask(path))
            if is_private:
                text = f"namespace {name} is private, and every member could read a plain value in the chain"
                hint = "nothing was sent; store it with `quipu private put`, or under /v1/private of the gateway"
                raise Refused(422, {"code": "plain_value", "detail": text, "hint": hint})
            if is_private is not None:
                self._ordinary |= {name}

    def _missing_reads(self, operations: list[Any], memo: str | bytes = b"") -> list[Any]:
        try:
            trial = self.ask(_TRY_RULES, _trial_request(public_key(self.key), operations, memo))
        except Refused as refused:
            if memo and refused.code == "invalid_request":
                return self._missing_reads(operations)  # a node without level 6 refuses the field
            # An older node has no rules. The other causes are better explained by the refusal of the transaction.
            if refused.code in ("no_route", "unknown_member", "invalid_request", "too_large"):
                return []
            raise
        return _reads_of(trial)

    def _precheck(self, operations: list[Any], memo: str | bytes = b"", earlier: str | None = None) -> list[Any]:
        """Like `_missing_reads`, but raises an error unless the rules accept the operations and their conditions hold.
        `earlier` is the id of an attempt of the same call that has failed."""
        if self.key is None:
            raise InvalidValue("to sign, a client needs a key: Client(..., key=quipu.read_key(FILE))")
        self._refuse_plain_values(operations)
        outcome = "this transaction was not sent"
        if earlier:
            outcome += f", but the failed attempt {earlier} is in the chain"
        trial = self._accepted_trial(operations, memo, outcome)
        if trial.get("steps") != "0" and self._rules_use_time(operations):
            # The node's clock may be ahead of the leader's. A fresh proof waits for a block that is as late as that
            # clock, and block time never decreases. So the transaction cannot run before the time of the first trial.
            self.ask("/v1/proof/quipu.system/-", raw=True, max_age=0)
            trial = self._accepted_trial(operations, memo, outcome)
        self._check_operations(operations, outcome)
        return _reads_of(trial)

    def _check_operations(self, operations: list[Any], outcome: str) -> None:
        """Follows the operations in order, and raises unless their policies and conditions are known to accept them."""
        write_once = self._write_once_namespaces(operations, outcome)
        written: dict[Any, Any] = {}  # the conditions that hold after a key's last write; its version is not known yet
        for operation in operations:
            kind, (namespace, key, *rest) = operation
            after = written.get((namespace, key))
            if kind != "require":
                if namespace in write_once and (kind == "delete" or after or self.get(key, namespace)):
                    cause = f"the namespace is write-once ({_describe(operation)}; {outcome})"
                    raise PrecheckFailed("policy_failed", cause)
                written[namespace, key] = [("present", None), ("value", rest[0])] if rest else [("absent", None)]
            # The caller may act on a failed condition in that namespace, for example by correcting its routes.
            elif namespace != "quipu.system":
                if not (tuple(rest[0]) in after if after else _holds(rest[0], self.get(key, namespace))):
                    cause = f"a condition is false ({_describe(operation)}; {outcome})"
                    raise PrecheckFailed("condition_failed", cause)

    def _write_once_namespaces(self, operations: list[Any], outcome: str) -> set[str]:
        """The written namespaces that are write-once. Raises for any other policy, which a client cannot execute."""
        written = {namespace for kind, (namespace, *_) in operations if kind != "require"}
        write_once = set()
        for name in sorted(written | {re.sub(r"\.(owner|balance)$", "", name) for name in written}):
            if (policy := self.get(f"policy/{name}", "quipu.system")) is None:
                continue
            if not _holds(("value", b"\x00"), policy):  # the encoding of write-once
                cause = f"this client cannot foresee whether the policy of the namespace {name} accepts the transaction"
                advice = "use the precheck of the quipu command or the gateway, or send it without a precheck"
                raise PrecheckFailed("unforeseeable", f"{cause}; {outcome}; {advice}")
            write_once.add(name)
        return write_once

    def _accepted_trial(self, operations: list[Any], memo: str | bytes, outcome: str) -> Any:
        try:
            trial = self.ask(_TRY_RULES, _trial_request(public_key(self.key), operations, memo))
        except Refused as refused:
            refused.args = (f"the precheck cannot evaluate the rules: {refused}; {outcome}",)
            raise
        if trial.get("verdict") == "pass":
            return trial
        if rule := _rule_of(trial):
            raise PrecheckFailed("rule_failed", _describe_rule(rule, outcome), rule)
        if trial.get("detail") == "undeclared_read":
            raise PrecheckFailed("undeclared_read", f"a rule reads a key that cannot exist; {outcome}")
        raise BadResponse(f"the precheck got no verdict; check that the URL is that of a node; {outcome}")

    def _rules_use_time(self, operations: list[Any]) -> bool:
        written = {namespace.removesuffix(".owner") for kind, (namespace, *_) in operations if kind != "require"}
        checks = (rule["check"] for name in written for rule in self.ask(_rules_path(name))["rules"])
        return any(re.search(r"\btime\b", check) for check in checks)

    def _with_error(self, rule: Any, sender: str, operations: list[Any], memo: str | bytes = b"") -> Any:
        """Adds the `error` to a rule that has refused, if it cannot be evaluated now. The chain does not record that.
        This asks one node once, because the outcome is known already."""
        with contextlib.suppress(Error, OSError, http.client.HTTPException, *_MALFORMED):
            request = _trial_request(sender, operations, memo), {"Accept": "application/json"}, CONNECT_TIMEOUT
            with self._open_at(self.nodes[0], _TRY_RULES, {}, *request) as answer:
                again = _rule_of(read_answer(answer, raw=False))
            if again and "error" in again and all(again[field] == rule[field] for field in ("namespace", "name")):
                return rule | {field: again[field] for field in ("error", "error_code") if field in again}
        return rule

    def _may_read(self, operations: list[Any], *, is_blind: bool = False) -> bool:
        """Whether the operations write in a namespace whose rules are known to read other keys. An outdated yes is
        checked again, and an outdated no only if `is_blind`."""
        written = {namespace for kind, (namespace, *_) in operations if kind != "require"}
        written |= {name.removesuffix(".owner") for name in written}  # rules also check claims and hand-overs
        if (is_blind or written & self._reading) and time.monotonic() > self._reading_until:
            self.probe_lifetime()
            self._reading_until = time.monotonic() + _RULES_MAX_AGE  # also if no node has responded
        return self.key is not None and bool(written & self._reading)

    def _note_rules(self, network: Any) -> Any:
        """Takes the namespaces whose rules read other keys from the description of the network, and returns it."""
        with contextlib.suppress(*_MALFORMED):
            self._reading = frozenset(one["name"] for one in network["namespaces"] if one.get("rules", {}).get("reads"))
            self._listed = frozenset(one["name"] for one in network["namespaces"]).union(self._listed or ())
            self._ordinary = frozenset()
        self._reading_until = time.monotonic() + _RULES_MAX_AGE
        return network

    def _submit_once(self, operations: list[Any], memo: str | bytes, lifetime: float | None, wait: str) -> Any:
        first = (self.lifetime or LIFETIME) if lifetime is None else lifetime
        try:
            signed, wait = self.sign(*operations, memo=memo, lifetime=first), _checked_wait(wait)
            self._refuse_plain_values(operations)  # a client that was given the network's id has asked nothing so far
            return self.send(signed, wait)
        except Refused as refused:
            if self._verifies():
                # No proof shows that a transaction is absent from the chain, so only the next write can be corrected.
                if refused.code in ("expired", "expiry_too_far"):
                    self._reset_expiry_basis()
                raise
            if refused.code == "expired":
                is_fixed = self.follow_chain_time(first)
            else:
                is_too_long = refused.code == "expiry_too_far" and lifetime is None
                is_fixed = is_too_long and default_lifetime(self._network_summary()) < first
            if not is_fixed:
                raise
        # If the node is honest, no node has accepted the first transaction, so a second one cannot write twice.
        self._trust_node()
        return self.send(self.sign(*operations, memo=memo, lifetime=lifetime), wait)

    def submit_many(
        self,
        transactions,
        *,
        window=32,
        memo=b"",
        lifetime: float | None = None,
        wait="committed",
        precheck: bool = False,
    ):
        """Submits independent transactions, up to `window` at a time. Each is an operation, or a list of operations.

        Returns a list in the order of `transactions`, with the result of each or the `Error` that `submit` raised
        for it. The chain may order them differently. If this method itself raises an `Error`, it has sent nothing."""
        return self._pipeline(transactions, window, memo, lifetime, wait, precheck).run(self, window)

    def _pipeline(
        self, transactions: Any, window: int, memo: Any, lifetime: float | None, wait: str, precheck: bool
    ) -> "_Pipeline":
        if not _is_collection(transactions):
            raise _wrong_type("transactions", "an iterable", transactions)
        if type(window) is not int:
            raise _wrong_type("window", "int", window)
        if not 1 <= window <= _LARGEST_WINDOW:
            raise InvalidValue(f"window must be between 1 and {_LARGEST_WINDOW}, not {window}")
        batch = []
        # Each item is copied before the next is requested, because a generator may reuse its list.
        for index, transaction in enumerate(transactions):
            try:
                batch.append(_flattened([transaction]))
            except InvalidType as error:
                raise InvalidType(f"transaction {index}: {error}") from None
        if batch:
            # Checks the key and the options, and fetches the network's id, once for all threads.
            if isinstance(self.key, Signer):  # it must sign nothing that the caller has not asked for
                _checked_seconds(lifetime, "lifetime")
                sign(self.network_id(), generate_key(), delete("-"), memo=memo, expires_at=0)
            else:
                self.sign(delete("-"), memo=memo, lifetime=LIFETIME if lifetime is None else lifetime)
            self._read_expiry_basis()
            self._may_read([], is_blind=wait == "none")
        options = {"memo": memo, "lifetime": lifetime, "wait": _checked_wait(wait)}
        if _checked_flag(precheck, "precheck"):  # the `submit` of a subclass may lack this parameter
            options["precheck"] = True
        return _Pipeline(batch, options)

    def follow_chain_time(self, lifetime: float) -> bool:
        """Returns whether the chain's time is more than `lifetime` ahead, and then counts lifetimes from it."""
        chain_time = int(self.ask("/v1/blocks", limit=1)["blocks"][0]["time"]) / 1000
        is_ahead = lifetime > 0 and chain_time >= time.time() + lifetime
        if is_ahead:
            self.chain_time = chain_time
        return is_ahead

    def send(self, signed, wait="committed"):
        """Brings a signed transaction to the network and answers where it stands. With `wait="certified"`, a client
        that has the genesis verifies its receipt. To send one again is safe: it has an effect at most once."""
        id, wait = transaction_id(signed), _checked_wait(wait)
        deadline = time.monotonic() + PATIENCE
        has_arrived = False
        _runtime.get().sending(self, signed)
        while True:
            answer = self.ask("/v1/transactions", signed, has_arrived=has_arrived, wait=wait, timeout=10)
            if answer.get("id") != id:
                raise _unsettled(signed, "the answer is about another transaction")
            has_arrived = True
            is_applied = answer.get("status") == "applied" and (wait != "certified" or answer.get("certified"))
            if is_applied or answer.get("status") == "failed" or wait == "none":
                break
            if time.monotonic() > deadline:
                raise Unsettled(signed)
        if self._verifies() and "certified" in answer:
            answer["certified"] = False  # until a receipt proves it
        if wait == "certified" and (answer := self._confirm(answer, deadline - time.monotonic())) is None:
            self.next_node()  # this one may have dropped the transaction
            raise _unsettled(signed, "no node has sent a valid receipt")
        if answer.get("status") != "failed":
            return answer
        if answer.get("detail") == "rule_failed" and answer.get("rule"):
            with contextlib.suppress(Wrong):
                body = verify.decode(verify.TransactionBody, bytes(signed[:-64]))
                answer["rule"] = self._with_error(answer["rule"], body.sender.hex(), body.operations, body.memo)
        try:
            raise Failed(answer, _operations_of(signed))
        except _MALFORMED as error:
            raise _unsettled(signed, f"the answer is malformed: {error!r}") from error

    def transaction(self, id):
        """None if the chain has none of that id."""
        return self.find(_transaction_path(id))

    def receipt(self, id, max_age: float | None = None):
        """The proof that the transaction stands in the chain, to keep or to hand to others. It is there a moment after
        a majority has signed; this waits for it. With `max_age`, its certified block is at most that many seconds old
        by the node's clock; a quiet network adds a block for it."""
        return self.ask(f"{_transaction_path(id)}/receipt", raw=True, max_age=_whole_seconds(max_age))

    def proof(self, key, namespace="default", at=None, max_age: float | None = None):
        """Fetches the proof of a key's value or of its absence, now or at `at`, for `verify_proof`. `max_age` is as in
        `receipt`. If `at` is a time, the node chooses the height, and the proof does not show that it chose right.

        The proof also shows the next key, and unsalted hashes of other records. For an outsider, prefer the
        receipt of a transaction that only requires the value."""
        path = f"/v1/proof/{in_url(checked_namespace(namespace))}/{in_url(key)}"
        return self.ask(path, raw=True, at=_checked_at(at), max_age=_whole_seconds(max_age))

    def get(self, key, namespace="default", at=None):
        """The value of a key and its version, now or at `at`; None if it has none. `at` is a height, a `datetime` with
        a time zone, a `date` (its start in UTC), milliseconds since 1970, or text, which the node parses."""
        at = _checked_at(at)
        return self.find(f"/v1/state/{in_url(checked_namespace(namespace))}/{in_url(key)}", at=at)

    def scan(self, prefix="", namespace="default", at=None, *, end=None, reverse=False):
        """All keys that begin with `prefix`, in order, with their values, all at one height: `at`, or the latest.

        `end` is an exclusive upper bound, also with `reverse`, which starts at the greatest key."""
        if not isinstance(reverse, bool):
            raise _wrong_type("reverse", "bool", reverse)
        # Older nodes refuse these two parameters, so they are sent only if they are used.
        order = {"end": None if end is None else as_bytes(end, "end"), "reverse": "true" if reverse else None}
        path = f"/v1/state/{in_url(checked_namespace(namespace))}"
        return self.pages(path, prefix=as_bytes(prefix, "a prefix"), at=_checked_at(at), **order)

    def history(self, key, namespace="default", *, reverse=False, since=None, until=None):
        """Each value that the key has had, the oldest first unless `reverse` is set. `since` (inclusive) and `until`
        (exclusive) are times as in `get`. The node reads ten digits as Unix seconds, and warns of a height."""
        # Older nodes refuse these parameters, so they are sent only if they are set.
        period = {"since": since, "until": until}
        query = {name: _checked_bound(when, name) for name, when in period.items() if when is not None}
        if _checked_flag(reverse, "reverse"):
            query["reverse"] = "true"
        return self.history_pages(f"/v1/history/{in_url(checked_namespace(namespace))}/{in_url(key)}", **query)

    def watch(
        self,
        since=None,
        namespace=None,
        member=None,
        *,
        asset=None,
        account=None,
        status: str | None = None,
        prefix: str | bytes | None = None,
        after: str | None = None,
        progress: bool = False,
    ):
        """Yields what happens, without end: `("transaction", {...})` for those of the namespace or member, and after
        those of a block `("block", {...})`. Begins with the block of height `since`, or with the next one. Where the
        connection ends, it goes on with another, without loss or duplicate. In an assets namespace, `asset` and
        `account` select the transactions with an instruction on them.

        `status` is "applied" or "failed". `prefix` selects the transactions that put or delete a key with it. `after`
        is the `cursor` or the `checkpoint` of an earlier event, and overrides `since`. With `progress`, some blocks
        without a selected transaction are yielded too, so that a stored cursor keeps up with the chain."""
        since = _checked_height(since, "since")
        for name, value in [("namespace", namespace), ("member", member), ("asset", asset), ("account", account)]:
            if not isinstance(value, str | bytes | None):
                raise _wrong_type(name, "str", value)
        watch = _Watch(self, namespace, status, prefix, after, progress)
        untrusted = set()
        lacking: set[str] = set()
        failures: dict[str, str] = {}  # since the last event or keep-alive
        for node in self._rotation():
            last = watch.cursor
            headers = {"Accept": "text/event-stream"} | ({"Last-Event-ID": last} if last else {})
            query = {"from": None if last else since, "namespace": namespace, "member": member}
            query |= {"asset": asset, "account": account}
            try:
                with self._open_at(node, "/v1/events", query, None, headers, self.timeout + KEEP_ALIVE) as stream:
                    _check_event_stream(stream)
                    watch.begin(node)
                    for fields in read_events(stream):
                        failures.clear()
                        untrusted.discard(node)
                        event = watch.advance(node, fields)
                        if watch.cursor != last:
                            lacking.clear()
                        if event:
                            yield event
            except (OSError, http.client.HTTPException, _Malformed) as error:
                is_new, failures[node] = node not in failures, _explain(error)
                # Once a watch has worked, a foreign page is probably a proxy's notice of maintenance.
                if _is_untrusted(error) or isinstance(error, _Malformed) and not watch.has_worked:
                    untrusted.add(node)
                if untrusted.issuperset(self.nodes):
                    raise _as_error(error, failures)
            except Refused as refused:
                is_new, failures[node] = node not in failures, str(refused)
                lacking.add(node)
                if refused.code != "not_known_here" or (lacking | untrusted).issuperset(self.nodes):
                    raise
            else:
                is_new = False
            if is_new and failures.keys() >= set(self.nodes):
                _log.warning("watch keeps trying: %s", "; ".join(f"{url}: {text}" for url, text in failures.items()))
            self._leave(node)
            _runtime.get().sleep(0.5)

    # What the methods above are made of.

    def _rotation(self) -> Iterator[str]:
        """The nodes for the attempts of one request. Each round has all of them, whatever other threads do."""
        while True:
            yield from list(self.nodes)

    def _leave(self, node: str) -> None:
        """Makes later requests begin at the next node, unless another thread has done so already."""
        if self.nodes[0] == node:
            self.next_node()

    def _open_at(self, node: str, path: str, query: dict[str, Any], *request: Any) -> Any:
        token = _attempted_node.set(node)
        key = _fragile_key(path)
        try:
            if key is not None:
                return self.open(f"{path.rpartition('/')[0]}/-", {**query, "exact_key": key}, *request)
            return self.open(path, query, *request)
        except Refused as refused:
            if key is not None and refused.status == 400 and _lacks_parameter(refused, "exact_key"):
                return self.open(path, query, *request)  # an older node
            # An older node refuses the parameter, and so may a proxy that passes on only the URLs that it knows.
            if path == "/v1/network" and query.get("members") == "false" and refused.status in (400, 403, 404):
                return self.open(path, {}, *request)
            raise
        finally:
            _attempted_node.reset(token)

    def _read_at(self, node: str, path: str, timeout: float | None = None, **query: object) -> Any:
        """Asks one node once."""
        with self._open_at(node, path, query, None, {"Accept": "application/json"}, timeout) as answer:
            content = read_answer(answer, raw=False)
        _check_shape(content, "GET", node, path)
        return content

    def _check_namespace(self, node: str, namespace: str) -> dict[str, Any]:
        """Reports the namespace if it is unknown. Returns a page of its keys, or `{}` if the node sends none."""
        path = f"/v1/state/{in_url(namespace)}"
        try:
            # A local read needs no leader, but the node may not have heard of a new namespace yet.
            if (page := self._read_at(node, path, limit=1, consistency="local")).get("namespace_exists") is False:
                page = self._read_at(node, path, limit=1)
        except (Error, OSError, http.client.HTTPException):
            return {}
        if page.get("namespace_exists") is False and not page["entries"]:
            self._report_unknown(namespace)
        return page

    def _report_unknown(self, namespace: str) -> None:
        if namespace == "quipu.system":  # it appears with the first upgrade
            return
        text, hint = f"there is no namespace {namespace!r} in this network", "see `quipu namespace list`"
        if self._is_strict:
            raise Refused(404, {"code": "unknown_namespace", "detail": text, "hint": hint}) from None
        if namespace not in self._reported:
            self._reported |= {namespace}
            _log.warning("%s, so it reads as empty (%s; strict_namespaces=True makes this an error)", text, hint)

    def _verifies(self) -> bool:
        return self._zero is not None and self._zero.membership.parameters.certificates

    def _trust_node(self) -> None:
        if self._zero is None:
            _warn_of_trust()

    def _confirm(self, result: dict[str, Any], timeout: float) -> dict[str, Any] | None:
        """Corrects a result of `send` by its verified receipt. Returns None if no node has sent one in time. A client
        that cannot verify returns the result as it is."""
        if not self._verifies():
            self._trust_node()
            return result
        if (receipt := self._verified_receipt(result["id"], timeout)) is None:
            return None
        (status, failure), (height, position) = receipt.outcome, receipt.place
        reason, index = failure or (None, None)
        if (status, reason) != (result["status"], result.get("reason")):
            result = {name: value for name, value in result.items() if name not in ("detail", "detail_message", "rule")}
        outcome = {"status": status, "reason": reason, "failed_operation": None if index is None else str(index)}
        return result | outcome | {"height": str(height), "position": str(position), "certified": True}

    def _verified_receipt(self, id: str, timeout: float) -> Any:
        """What a receipt proves to be the definitive outcome of a transaction, or None."""

        def check(data: bytes) -> Any:
            receipt = verify.check_receipt(data, self._zero)
            verify.expect(receipt.transaction.id.hex() == id, "it is the receipt of another transaction")
            # A leader can include an applied transaction again. That copy fails for one of these reasons.
            is_copy = receipt.outcome in (verify.failed("expired"), verify.failed("duplicate"))
            verify.expect(not is_copy, "it may be the receipt of a second copy of the transaction")
            return receipt

        return self._first_valid(f"{_transaction_path(id)}/receipt", check, timeout)

    def _read_expiry_basis(self) -> None:
        """Reads the lifetime limit and the chain's verified time, if the client verifies and they are due."""
        if not self._verifies() or time.monotonic() < self._expiry_basis_until:
            return
        # The limit is the node's word, but it cannot raise the lifetime above `LIFETIME`.
        lifetime = self._first_valid(
            "/v1/network", lambda data: default_lifetime(self._note_rules(read_json(data))), raw=False, members="false"
        )
        self.lifetime = lifetime or default_lifetime(self._zero.membership.parameters._asdict())
        path = f"{_transaction_path(_MEMBERSHIP_PROOF)}/receipt"
        chain_time = self._first_valid(path, lambda data: _certified_time(data, self._zero))
        self.chain_time = chain_time or self.chain_time
        if lifetime is not None and chain_time is not None:
            # The time of a chain that is ahead may be advancing.
            self._expiry_basis_until = time.monotonic() + (lifetime / 4 if self.chain_time > time.time() else math.inf)

    def _reset_expiry_basis(self) -> None:
        # The chain may have been idle while the local clock is behind. Asking for any fresh proof adds a block.
        self._first_valid("/v1/proof/default/-", bytes, max_age=0)
        self._expiry_basis_until = -math.inf

    def _first_valid(
        self, path: str, check: Callable[[bytes], Any], timeout: float = 0, *, raw: bool = True, **query: object
    ) -> Any:
        """Asks the nodes in turn until `check` accepts a response, and returns its value, or None after `timeout`.
        Each node is asked at least once, but not again after an invalid response."""
        backoff, invalid = _Backoff(timeout), set()
        headers = {"Accept": "application/octet-stream" if raw else "application/json"}
        silence = max(PROBE_TIMEOUT, timeout / len(self.nodes))
        while True:
            for node in list(self.nodes):
                try:
                    if node not in invalid:
                        with self._open_at(node, path, query, None, headers, silence) as answer:
                            data = answer.read(LONGEST_ANSWER)
                        if not answer.length:  # otherwise it is cut off
                            return check(data)
                except (Refused, OSError, http.client.HTTPException):
                    pass  # the node may be down, lag, or be waiting for a certificate
                except (Wrong, *_MALFORMED) as error:
                    _log.warning("ignoring an invalid response from %s: %s", node, error)
                    invalid.add(node)
                self._leave(node)
            if invalid.issuperset(self.nodes) or not backoff.wait():
                return None

    def find(self, path, **query):
        try:
            return self.ask(path, **query)
        except Refused as refused:
            if refused.code == "not_found":
                if path.startswith("/v1/state/") and str(refused).startswith("there is no namespace "):
                    self._report_unknown(_namespace_in(path))
                return None
            raise

    def probe_lifetime(self) -> float:
        """Asks each node once for the default lifetime, without insisting on an answer."""
        for node in list(self.nodes):
            try:
                with self._open_at(node, "/v1/network", {"members": "false"}, None, {}, PROBE_TIMEOUT) as answer:
                    return default_lifetime(self._note_rules(read_answer(answer, raw=False)))
            except (Refused, OSError, http.client.HTTPException, *_MALFORMED):
                self._leave(node)
        return LIFETIME

    def pages(self, path, **query):
        page = self.ask(path, **query)
        if page.get("namespace_exists") is False and not page["entries"]:
            self._report_unknown(_namespace_in(path))
        if page.get("sharded"):
            _log.warning("the namespace is sharded, and this scan covers only one shard; use quipu.shards.Shards")
        while True:
            yield from page["entries"]
            if page["next"] is None:
                return
            height = query["at"] = page["height"]
            page = self.ask(path, after=position(page["next"]), **query)
            if page["height"] != height:
                raise BadResponse(f"a scan at height {height} got a page of height {page['height']}")

    def history_pages(self, path: str, **query: object) -> Iterator[dict[str, Any]]:
        page = self.ask(path, **query)
        height = int(page["height"])
        if not page["entries"] and path.startswith("/v1/history/"):
            self._check_namespace(self.nodes[0], _namespace_in(path))
        while True:
            # Older nodes add the versions that were written since the first page.
            entries = [entry for entry in page["entries"] if int(entry["version"]["height"]) <= height]
            yield from entries
            if page["next"] is None or len(entries) < len(page["entries"]):
                return
            page = self.ask(path, after=position(page["next"]), **query)
            if int(page["height"]) < height:
                raise BadResponse(f"a history at height {height} got a page of height {page['height']}")

    def ask(self, path, body=None, *, raw=False, has_arrived=False, **query):
        """Every request may be made again, so each is, where a node does not answer or has too much to do. Where one
        does not have that part of the chain, or its answer is malformed, each of the others is asked.

        Once a transaction, `body`, may have arrived, no error says that it did not: it ends as `Unsettled`."""
        accept = "application/octet-stream" if raw else "application/json"
        deadline = time.monotonic() + PATIENCE
        lacking = attempts = 0
        is_transaction = body is not None and path != _TRY_RULES
        untrusted = set()
        failures: dict[str, str] = {}
        is_latest_proof = raw and path.startswith("/v1/proof/") and query.get("at") is None
        latest = _LatestProof(self, path, query) if is_latest_proof else None
        for node in self._rotation():
            attempts += 1
            try:
                if latest:
                    return latest.fetch(node)
                with self._open_at(node, path, query, body, {"Accept": accept}) as answer:
                    content = read_answer(answer, raw)
                if not raw:
                    _check_shape(content, "GET" if body is None else "POST", node, path)
                    _check_key(content, path)
                    if isinstance(content, dict) and "warning" in content and query.get("after") is None:
                        _log.warning("%r", content["warning"])
                return content
            except (Refused, OSError, http.client.HTTPException, TooLong, _Malformed) as error:
                failures[node] = _explain(error)
                if _is_untrusted(error) or isinstance(error, _Malformed):
                    untrusted.add(node)
                has_arrived = has_arrived or may_have_arrived(error)
                is_lacking = isinstance(error, Refused) and error.code == "not_known_here"
                lacking += is_lacking
                if is_transaction and self._is_impatient and isinstance(error, Refused):
                    # `Shards` would sign again after these refusals, although the node has the transaction.
                    if isinstance(error, Busy) or is_lacking or error.code in ("locked", "wrong_shard"):
                        has_arrived = has_arrived or self._verifies()
                        self._trust_node()
                is_refused = isinstance(error, Refused) and not isinstance(error, Busy)
                is_final = untrusted.issuperset(self.nodes) or is_refused or isinstance(error, TooLong)
                # Silent nodes can use up the time. Every node still gets one attempt.
                is_hurried = self._is_impatient and not (is_transaction and has_arrived)
                if latest and latest.height is not None and _is_uncertified(error):
                    is_hurried = False  # the caller's next attempt would wait for a later height
                # An attempt that is still pending at the deadline would turn a refusal into an unknown outcome.
                reserve = _RESEND_RESERVE if is_transaction and not has_arrived else 0
                is_over = (is_hurried or time.monotonic() + reserve > deadline) and attempts >= len(self.nodes)
                if lacking == len(self.nodes) if is_lacking else is_final or is_over:
                    if is_transaction and has_arrived:
                        raise _unsettled(body, _as_error(error, failures)) from error
                    raise _as_error(error, failures)
            self._leave(node)
            _runtime.get().sleep(0 if is_lacking else 0.5)

    def open(self, path, query, body, headers, timeout: float | None = None):
        query = {name: as_bytes(value, name) if isinstance(value, str) else value for name, value in query.items()}
        query = urllib.parse.urlencode({name: value for name, value in query.items() if value is not None})
        # An override of `open` in another client may have called this one.
        node = attempted if (attempted := _attempted_node.get(None)) in self.nodes.copy() else self.nodes[0]
        url = node + path + (f"?{query}" if query else "")
        content_type = "application/json" if path == _TRY_RULES else "application/octet-stream"
        kind = {} if body is None else {"Content-Type": content_type}
        request = urllib.request.Request(url, body, self.headers | headers | kind)
        # After a redirect to a closed port, a transaction would seem never to have left this process.
        redirects = [_NoRedirects()] if body is not None and self._verifies() else []
        plain, secure = HTTPHandler(), HTTPSHandler(context=self.tls)
        plain._pool = secure._pool = weakref.ref(self._connection_pool)
        no_proxy = [urllib.request.ProxyHandler({})] if self._is_local else []
        opener = urllib.request.build_opener(plain, secure, *redirects, *no_proxy)
        # A transaction names its network, so a node of another one refuses it. A status says which one the node has.
        is_exempt = path == "/v1/status" or (body is not None and path != _TRY_RULES)
        try:
            # The timeout applies to each read, so a slow answer that keeps arriving is no error.
            answer = opener.open(request, timeout=timeout or self.timeout)
            answer._detour = _detour(request, answer.url)
            self._check_network(node, answer, is_exempt)
            return answer
        except urllib.error.HTTPError as error:
            with error:
                self._check_network(node, error, is_exempt)
                problem = read_problem(error)
                if "code" not in problem:
                    said = problem.get("detail") or problem.get("title") or problem.get("message") or error.reason
                    problem["detail"] = f"{node} answered with status {error.code}, {said[:200]!r}"
                    problem.setdefault("hint", "this is no error of a Quipu node; check the URL and any proxy")
                if detour := _detour(request, error.headers.get("Location") or error.url):
                    problem["detail"] = problem.get("detail", f"status {error.code}") + detour
                is_temporary = error.code in (409, 429, 502, 503, 504) and problem.get("code") != "wrong_shard"
                raise (Busy if is_temporary else Refused)(error.code, problem) from None
        except (OSError, http.client.HTTPException) as error:
            error._detour = _detour(request, url)
            raise

    def _check_network(self, node: str, answer: Any, is_exempt: bool) -> None:
        """Raises if `answer` is from another network."""
        if is_exempt or not isinstance(self.id, str):
            return
        try:
            found = answer.headers.get("Quipu-Network")
            # Every node sends this header. A proxy's error or a program's stand-in for a node has no status to ask for.
            if found is None and "Cross-Origin-Resource-Policy" in answer.headers:
                found = self._network_of_older(node)
            if isinstance(found, str) and found != self.id.lower():
                raise _Malformed(f"{node} belongs to another network, {found[:64]!r}; check the URL")
        except BaseException:
            answer.close()
            raise

    def _network_of_older(self, node: str) -> object:
        """The network in the status of a node of release 0.5 or earlier, or `None` if a proxy refuses that route."""
        if node not in self._older_nodes:
            try:
                self._older_nodes[node] = self._read_at(node, "/v1/status").get("network")
            except Refused as refused:
                if isinstance(refused, Busy) or refused.status >= 500:
                    raise
                self._older_nodes[node] = None
        return self._older_nodes[node]

    def trusts_none(self, untrusted, error):
        """Takes note of a node whose certificate is not trusted: trying again mends none. Whether there is no other."""
        if _is_untrusted(error):
            untrusted.add(self.nodes[0])
        return untrusted.issuperset(self.nodes)

    def next_node(self):
        first, *others = self.nodes.copy()
        self.nodes[:] = *others, first  # in one step, so that other threads always see every node


class _LatestProof:
    """One call's requests for a proof of the latest state.

    A node of release 0.5 or older sends one only while no transaction follows its certified state, so never on a busy
    chain. After its refusal, this fixes a height and asks for that. Each attempt still begins without a height, because
    the last empty block of an idle chain may never be certified."""

    def __init__(self, client: Client, path: str, query: dict[str, Any]) -> None:
        self.client, self.path, self.query = client, path, query
        self.needs_time = query.get("max_age") is not None
        self.height: int | None = None

    def fetch(self, node: str) -> bytes:
        """Makes one attempt at one node."""
        try:
            return self._read(node, self.query)
        except Busy as refusal:
            # The code is the same if the node has no block that meets `max_age`. Then no height may stand in.
            is_fresh = not self.needs_time or str(refusal).startswith(_STATE_NOT_CERTIFIED)
            if _is_uncertified(refusal) and is_fresh and (proof := self._fetch_at_height(node)):
                return proof
            raise

    def _fetch_at_height(self, node: str) -> bytes | None:
        try:
            if self.height is None:
                # The read is linearizable, so its height covers all acknowledged writes, and the fresh block.
                page = self.client._read_at(node, f"/v1/state/{in_url(_namespace_in(self.path))}", limit=1)
                self.height = int(page["height"])
            height = self.height
            for _ in range(_MOST_PROOF_HEIGHTS):
                data = self._read(node, self.query | {"at": height, "max_age": None})
                proof = verify.decode(verify.StateProof, data, LONGEST_ANSWER)
                # Only a proof of the newest height under its certificate has a time, which a maximum age demands.
                # Entries that are still active under that certificate prove that height too.
                height = _newest_height(proof)
                if all(shown.held[0] == "still" for shown in proof.shown):
                    return verify.encode(verify.StateProof, proof._replace(height=height))
            return None if self.needs_time else data
        except Busy:
            raise
        except (Refused, Wrong):
            # A proxy may pass on only proofs, and a gateway answers for a sharded namespace with a shard proof.
            self.height = None
            return None

    def _read(self, node: str, query: dict[str, Any]) -> bytes:
        with self.client._open_at(node, self.path, query, None, {"Accept": "application/octet-stream"}) as answer:
            return read_answer(answer, raw=True)


def _is_uncertified(error: Exception) -> bool:
    return isinstance(error, Busy) and error.code == "not_certified"


def _newest_height(proof: Any) -> int:
    """The greatest height whose state is the one that a proof's header commits to. The header is not verified."""
    header = verify.read_header((proof.naming or proof.certified.footing).header).header
    is_empty = header.kind != "transactions" or header.item_count == 0
    return header.height if is_empty and header.height == header.executed.height + 1 else header.executed.height


class _Watch:
    """The position of one `Client.watch`, and the filters that the client applies, so that any node supports them."""

    def __init__(
        self, client: Client, namespace: Any, status: str | None, prefix: Any, after: str | None, progress: bool
    ) -> None:
        if status not in (None, "applied", "failed"):
            raise InvalidValue(f'status must be "applied" or "failed", not {status!r}')
        self.client, self.status, self.progress = client, status, _checked_flag(progress, "progress")
        self.namespace = _as_data(namespace) if isinstance(namespace, bytes) else namespace
        self.prefix = None if prefix is None else as_bytes(prefix, "a prefix")
        self.has_filter = status is not None or prefix is not None
        self.has_options = self.has_filter or progress or after is not None
        self.has_warned = False
        self.cursor: str | None = None  # the id of the last event
        self.anchor: tuple[int, str] | None = None  # the height and hash of the last block that the watch has seen
        self.has_match = False  # whether a transaction of the cursor's block was selected
        self.has_worked = False
        self.sharded: dict[str, bool] = {}
        if after is not None:
            expected = 'the "cursor" or "checkpoint" of an event, such as "17.0"'
            if not isinstance(after, str):  # as a number, 17.10 would be 17.1
                raise _wrong_type("after", expected, after)
            if not (found := re.fullmatch(f"({_CURSOR})(?:@([0-9a-f]{{64}}))?", after.strip())):
                raise InvalidValue(f"after must be {expected}, not {after[:100]!r}")
            self.cursor, height, position, block = found.groups()
            self.anchor, self.has_match = (int(height), block) if block else None, position is not None

    def begin(self, node: str) -> None:
        """Checks a new connection. An older node would wait for a cursor beyond its chain, and skip events."""
        if self.namespace is not None and not self.has_worked:
            if self.client._check_namespace(node, self.namespace).get("sharded") and self.has_options:
                _log.warning("namespace %r is sharded, and this watch covers only one shard", self.namespace)
        try:
            cause = re.fullmatch(_CURSOR, self.cursor or "") and self._mismatch(node, self.cursor)
        except (Refused, AttributeError) as error:
            # A proxy may pass on only the stream, and an override of `Client.open` may return only plain streams.
            if self.has_options or isinstance(error, Refused) and error.status not in (403, 404):
                raise
            if not self.has_warned:
                _log.warning("this watch would not notice a restored chain, because it cannot read blocks: %s", error)
            cause, self.has_warned = None, True
        if cause:
            text = f"the cursor {self.cursor} is not of this chain: {cause}"
            hint = "it is another network, or was restored from a backup; rebuild what you derived from its events"
            raise Refused(404, {"code": "unknown_cursor", "detail": text, "hint": hint})

    def advance(self, node: str, fields: dict[str, str]) -> tuple[str, dict[str, Any]] | None:
        """Moves past an event, and returns what to yield for it. After an error, the cursor has not moved."""
        cursor = fields.get("id", self.cursor)
        event = _decode_event(fields) if "data" in fields else None
        if (cursor or event) and self.has_options and not re.fullmatch(_CURSOR, cursor or ""):
            raise BadResponse("an event is malformed: its id is no cursor; check that the URL is that of a node")
        if not event and cursor != self.cursor and self.progress and cursor.isdigit():
            if (block := self._block(node, int(cursor))) and block["height"] == cursor:
                event = "block", block
        elif not event and cursor != self.cursor and re.fullmatch("[0-9]{1,19}", cursor):
            # The hash of an earlier block would not reveal a restore to a height between the two.
            with contextlib.suppress(Error, OSError, http.client.HTTPException, AttributeError):
                if (block := self._block(node, int(cursor))) and block["height"] == cursor:
                    self.anchor = int(cursor), block["hash"]
        is_selected = event is not None and self._selects(node, *event)
        if event and (found := re.fullmatch(_CURSOR, cursor or "")):
            kind, data = event
            if block_hash := data.get("hash" if kind == "block" else "block"):
                self.anchor = int(found[1]), block_hash
                data.update(cursor=cursor, checkpoint=f"{cursor}@{block_hash}")
        if cursor:
            self.cursor, self.has_worked = cursor, True
            self.has_match = "." in cursor and (self.has_match or is_selected)
        return event if is_selected else None

    def _selects(self, node: str, kind: str, data: dict[str, Any]) -> bool:
        if kind != "transaction" or not self.has_filter:
            return self.has_match or self.progress or not self.has_filter
        if field := next(_misfits(data, _TRANSACTION, ""), None):
            raise BadResponse(f"an event is malformed: {field[1:]} is missing or invalid")
        if self.status not in (None, data["status"]):
            return False
        return self.prefix is None or any(self._writes_prefix(node, operation) for operation in data["operations"])

    def _writes_prefix(self, node: str, operation: dict[str, Any]) -> bool:
        namespace, key = operation["namespace"], as_bytes(operation["key"])
        if operation["kind"] == "require" or self.namespace not in (None, namespace):
            return False
        # In a sharded namespace, a key begins with the two bytes of its bucket, which is below 0x1000.
        if key < b"\x10" and namespace not in self.sharded:
            self.sharded[namespace] = bool(self._find(node, f"/v1/shards/{in_url(namespace)}", _NOT_SHARDED))
        return key.startswith(self.prefix, 2 if self.sharded.get(namespace) else 0)

    def _mismatch(self, node: str, cursor: str) -> str | None:
        """Why the cursor cannot be of the node's chain, as far as its blocks show."""
        height, *position = map(int, cursor.split("."))
        if (block := self._block(node, height)) and int(block["height"]) < height:
            # An older node catches up only for a linearizable read. A gateway's token may not allow that one.
            self._find(node, "/v1/state/default", ["forbidden"], limit=1)
            block = self._block(node, height)
        if block:
            if int(block["height"]) < height:
                return f"the chain ends at block {block['height']}"
            if position and position[0] >= int(block["count"]):
                return f"block {height} has no such transaction"
        if self.anchor:
            block = block if self.anchor[0] == height else self._block(node, self.anchor[0])
            if block and block["hash"] != self.anchor[1]:
                return f"block {self.anchor[0]} has another hash"
        return None

    def _block(self, node: str, height: int) -> dict[str, Any] | None:
        """The summary of a block, or of the last one if the chain is shorter. None if the node has pruned it."""
        if (page := self._find(node, "/v1/blocks", ["not_known_here"], before=height + 1, limit=1)) is None:
            return None
        if not (blocks := page["blocks"]) or any(_misfits(blocks[0], _BLOCK, "block")):
            raise _Malformed(f"the answer from {node} has no valid summary of block {height}")
        return blocks[0]

    def _find(self, node: str, path: str, codes: list[str], **query: object) -> Any:
        """Asks one node once. None if it refuses with one of the `codes`."""
        try:
            return self.client._read_at(node, path, **query)
        except Refused as refused:
            if refused.code in codes:
                return None
            raise


class _Pipeline:
    """One call of `Client.submit_many`: worker threads take the transactions in order and store their outcomes."""

    def __init__(self, batch: list[Any], options: dict[str, Any]) -> None:
        self.queue, self.options = enumerate(batch), options
        self.outcomes: list[Any] = [None] * len(batch)
        self.lock = threading.Lock()
        self.timeouts = 0
        self.is_stopped = False

    def run(self, client: Client, window: int) -> list[Any]:
        with ThreadPoolExecutor(window) as pool:
            try:
                for worker in [pool.submit(self.work, client.submit) for _ in self.outcomes[:window]]:
                    worker.result()
            finally:
                self.is_stopped = True  # after Ctrl-C, start no further transaction
        return self.results()

    def results(self) -> list[Any]:
        cause = f"{_GIVE_UP_AFTER} transactions in a row timed out or could not be signed"
        not_sent = NotSent(f"not sent, because {cause}; see their errors")
        return [not_sent if outcome is None else outcome for outcome in self.outcomes]

    def work(self, submit: Callable[..., Any]) -> None:
        while True:
            with self.lock:
                index, operations = next(self.queue, (None, None))
            if index is None or self.is_stopped:
                return
            try:
                outcome = submit(*operations, **self.options)
            except Error as error:
                outcome = error
            except Exception as error:  # from a subclass or a signer; the other results must survive it
                outcome = Error(f"transaction {index} raised {error!r}")
                outcome.__cause__ = error
            with self.lock:
                self.outcomes[index] = outcome
                is_outage = isinstance(outcome, Unreachable | Busy | Unsettled | SigningFailed)
                self.timeouts = self.timeouts + 1 if is_outage else 0
                self.is_stopped |= self.timeouts >= _GIVE_UP_AFTER


def _checked_wait(wait: str) -> str:
    if not isinstance(wait, str | None):
        raise _wrong_type("wait", '"committed", "certified" or "none"', wait)
    return wait


def may_have_arrived(error):
    """Whether a node may have taken what was sent, though this came of it."""
    if isinstance(error, Refused):
        return error.status >= 500 and error.code not in ("busy", "disk_full")
    return not isinstance(error, urllib.error.URLError | http.client.InvalidURL)  # which are raised before all is sent


def default_lifetime(network: dict[str, Any]) -> float:
    """A minute, or half the network's limit if that is less. Older nodes do not report the limit."""
    limit = network.get("max_lifetime_ms")
    return LIFETIME if limit is None else min(LIFETIME, int(limit) / 2000)


def read_answer(answer: http.client.HTTPResponse, raw: bool) -> Any:
    """Reads a whole response: a JSON object or, if `raw`, a receipt or a state proof."""
    data = answer.read(LONGEST_ANSWER + 1)
    if len(data) > LONGEST_ANSWER:
        raise TooLong(f"the answer from {answer.url} is longer than {LONGEST_ANSWER} bytes")
    # With a size, `read` returns a short body without an error. `length` is what Content-Length still promises.
    if answer.length:
        raise CutOff(answer.url)
    try:
        # Without Content-Length, only the content shows whether a proxy has passed on all of it.
        if raw and answer.length is None:
            verify.decode(verify.StateProof if data[:1] == b"\x81" else verify.Receipt, data, LONGEST_ANSWER)
        content = data if raw else read_json(data)
    except (ValueError, TypeError, RecursionError, Wrong) as error:
        raise _undecodable(answer, data) from error
    if answer.headers.get_content_type() == "text/html" if raw else not isinstance(content, dict):
        raise _undecodable(answer, data)
    return content


def _is_untrusted(error: Exception) -> bool:
    return isinstance(getattr(error, "reason", None), ssl.SSLCertVerificationError)


def _detour(request: urllib.request.Request, final_url: str) -> str:
    """A suffix for an error message that names the proxy and the redirect of a request, if it had them."""
    url, text = urllib.parse.urlsplit(request.full_url), ""
    if request.host != urllib.parse.unquote(url.netloc):  # urllib has put the proxy there, without its password
        text += f"; sent through the proxy {request.host} from {url.scheme}_proxy, which no_proxy can bypass"
    if final_url != request.full_url:
        text += f"; redirected to {final_url.partition('?')[0][:200]!r}"
    return text


def _foreign(answer: Any) -> str:
    kind, detour = answer.headers.get("Content-Type"), getattr(answer, "_detour", "")
    return f"status {answer.status}, content type {kind!r}{detour}; check the URL and any proxy"


def _undecodable(answer: Any, data: bytes) -> CutOff:
    error = CutOff(answer.url)
    error.args = (f"{error}: it begins with {data[:80]!r}, {_foreign(answer)}",)
    return error


def _check_event_stream(answer: Any) -> None:
    # An override of `Client.open` may return a plain stream.
    kind = getattr(answer, "headers", {}).get("Content-Type")
    if kind and not kind.lower().startswith("text/event-stream"):
        raise _Malformed(f"the answer from {answer.url} is not a Quipu node's event stream: {_foreign(answer)}")


# The fields that the client relies on, by route; the first match counts. A shape is a type, a pattern for a string, a
# list with the shape of its items, or a dict with those of its fields. A field that ends in `?` may be absent.
_NUMBER = "[0-9]{1,20}"
_PAGE = {"height": _NUMBER, "next": str | None}
_BLOCK = {"height": _NUMBER, "count": _NUMBER, "hash": str}
_TRANSACTION = {"status": str, "operations": [{"kind": str, "namespace": str, "key": str | bytes}]}
_SHAPES = {
    "POST /v1/transactions": {"id": str, "status": "applied|failed|pending"},
    f"POST {_TRY_RULES}": {"reads": [{"namespace": str, "key": str | bytes, "present": bool}]},
    "GET /v1/transactions/[^/]+": {"id": str, "status": str},
    "GET /v1/network": {"network": "[0-9a-f]{64}", "max_lifetime_ms?": _NUMBER},
    "GET /v1/rules/.+": {"rules": [{"name": str, "check": str}]},
    "GET /v1/blocks": {"blocks": [{"time": _NUMBER}]},
    "GET /v1/state/[^/]+|GET /v1/shards/[^/]+/keys": _PAGE | {"entries": [{"key": str | bytes}]},
    "GET /v1/state/.+": {"value": str | bytes},
    "GET /v1/history/.+": _PAGE | {"entries": [{"version": {"height": _NUMBER}}]},
    "GET /v1/governance": {"level": _NUMBER, "policies": [{"namespace": str, "policy": str}]},
    "GET /v1/(assets|instructions|intents|owners|shards)/.+": {"height": _NUMBER},
}


def _check_shape(content: Any, method: str, node: str, path: str) -> None:
    route = f"{method} {path.partition('?')[0]}"
    shape = next((shape for pattern, shape in _SHAPES.items() if re.fullmatch(pattern, route)), {})
    if field := next(_misfits(content, shape, ""), None):
        fault = f"{field[1:]} is missing or invalid; check that the URL is that of a Quipu node, and any proxy"
        raise _Malformed(f"the answer from {node} to {route} is malformed: {fault}")


def _misfits(value: Any, shape: Any, place: str) -> Iterator[str]:
    """The places in `value` that do not have their shape."""
    if not isinstance(value, type(shape) if isinstance(shape, dict | list | str) else shape):
        yield place
    elif isinstance(shape, dict):
        for field, inner in shape.items():
            if (name := field.removesuffix("?")) in value or name == field:
                yield from _misfits(value.get(name, ...), inner, f"{place}.{name}")
    elif isinstance(shape, list):
        for index, item in enumerate(value):
            yield from _misfits(item, shape[0], f"{place}[{index}]")
    elif isinstance(shape, str) and not re.fullmatch(shape, value):
        yield place


def read_problem(error: urllib.error.HTTPError) -> dict[str, Any]:
    """A node describes its errors in JSON. A proxy may send anything."""
    try:
        problem = json.loads(data := error.read(2**16))
    except (ValueError, RecursionError):
        if "json" in error.headers.get("Content-Type", ""):
            raise _undecodable(error, data) from None
        problem = None
    texts = "code", "detail", "title", "hint", "message"
    fields = problem.items() if isinstance(problem, dict) else ()
    return {name: value for name, value in fields if isinstance(value, str) or name not in texts}


def read_events(stream):
    """Server-sent events, each as its fields. One without data says only where to go on."""
    fields = {}
    while line := stream.readline(LONGEST_EVENT):
        if len(line) == LONGEST_EVENT:
            raise TooLong(f"an event is longer than {LONGEST_EVENT} bytes")
        if not line.endswith(b"\n"):
            return  # the stream is cut off, perhaps inside a character
        if not isinstance(text := _as_data(line), str):
            raise BadResponse("an event is malformed: it is not UTF-8; check that the URL is that of a node")
        if found := re.fullmatch("(id|event|data): ?(.*?)\r?\n", text):
            fields[found[1]] = found[2]
        elif not line.strip():
            yield fields
            fields = {}


def _decode_event(fields: dict[str, str]) -> tuple[str, dict[str, Any]]:
    with contextlib.suppress(ValueError, TypeError, RecursionError):
        if "event" in fields and isinstance(data := read_json(fields["data"]), dict):
            return fields["event"], data
    raise BadResponse("an event is malformed: it lacks a kind or a JSON object; check that the URL is that of a node")
