"""A client of Quipu networks: keys, signed transactions, reads, events, and receipts that are verified offline.

    client = quipu.Client("http://127.0.0.1:27500", key=quipu.read_key("net/client.key"))
    done = client.submit(quipu.put("greeting", "hello"))
    client.get("greeting")["value"]  # "hello"
    quipu.verify_receipt(client.receipt(done["id"]), "net/genesis.toml")

It speaks to the HTTP interface of a node, or of several nodes of one network: where one does not answer, the next is
asked. Answers are the JSON of that interface, in which heights, counts and times are strings. Keys, values and memos
may be given as `str` or `bytes`, and come back as `str` where they are UTF-8, else as `bytes`.

This is one module. It needs Python 3.11, `pip install blake3 cryptography`, and beside it `verify.py`, which has the
bytes and the rules of the ledger. (Here that is a link to `tools/verifiers/verify.py`; copy both files to take them
elsewhere.)
"""

import contextlib
import http.client
import json
import os
import re
import secrets
import socket
import ssl
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any

import verify
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from verify import Wrong  # what `verify_receipt` raises: the text says why

LONGEST_ANSWER = 2**26  # bytes; nodes send less
LONGEST_EVENT = 2**22
PATIENCE = 30  # seconds that `Client` goes on trying
CONNECT_TIMEOUT = 5  # seconds for each address of a node
PROBE_TIMEOUT = 2  # seconds that `Client.sign` waits for a node to report the network's lifetime limit
KEEP_ALIVE = 15  # seconds between the messages of a quiet event stream
LIFETIME = 60  # seconds


class Refused(Exception):
    """A node has refused a request. `code` is stable; `status` is that of HTTP; the text says what to do."""

    def __init__(self, status, problem):
        self.status, self.code, self.hint = status, problem.get("code", "unknown"), problem.get("hint")
        text = problem.get("detail") or problem.get("title") or f"the node answered with status {status}"
        super().__init__(f"{text} ({self.hint})" if self.hint else text)


class Busy(Refused, ConnectionError):
    """It has too much to do, or cannot serve or prove it yet: the request may be made again."""


class Failed(Exception):
    """A transaction stands in the chain and had no effect. `result` says where, and its `reason`."""

    def __init__(self, result):
        self.result = result
        super().__init__(f"transaction {result['id']} had no effect: {result['reason']}")


class Unsettled(Exception):
    """What becomes of a transaction is not known yet. To send the same bytes, `signed`, again is safe."""

    def __init__(self, signed):
        self.signed = signed
        super().__init__("the fate of the transaction is not known yet; send the same signed bytes again")


class CutOff(ConnectionError):
    """A response is incomplete. The client treats this like any other broken connection."""

    def __init__(self, url: str) -> None:
        super().__init__(f"the answer from {url} is cut off, or is not from a Quipu node")


class TooLong(ValueError):
    """A response is longer than any that a node sends."""


# --- Keys -----------------------------------------------------------------------------------------------------------


def generate_key():
    return Ed25519PrivateKey.generate()


def write_key(path, key):
    """A new file that only its owner can read, as `quipu key generate` makes one. For one under a passphrase, run
    `quipu key generate --encrypt`: what `cryptography` derives from a passphrase is soon guessed."""
    plain = serialization.NoEncryption()
    pem = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, plain)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(pem)


def read_key(path, passphrase=None):
    """The key in a file of `quipu key generate`, or of openssl."""
    with open(path, "rb") as file:
        # The group may read it, as in a secret that Kubernetes mounts.
        if os.name == "posix" and os.fstat(file.fileno()).st_mode & 0o037:
            raise PermissionError(f"others than its owner have access to {path}; run: chmod 600 {path}")
        pem = file.read(2**14)
    if b"BEGIN OPENSSH PRIVATE KEY" in pem:
        raise ValueError(f"{path} is in OpenSSH format, not PKCS#8; create a key with: quipu key generate FILE")
    key = serialization.load_pem_private_key(pem, as_bytes(passphrase, "a passphrase") if passphrase else None)
    if not isinstance(key, Ed25519PrivateKey):
        raise ValueError(f"{path} has a key of another kind than Ed25519")
    return key


def public_key(key):
    """By these 64 hex digits a network knows its members."""
    return public_bytes(key).hex()


def public_bytes(key):
    return key.public_key().public_bytes(serialization.Encoding.Raw, serialization.PublicFormat.Raw)


# --- Transactions ---------------------------------------------------------------------------------------------------


def as_bytes(data: str | bytes, what: str = "a key") -> bytes:
    if isinstance(data, str):
        return data.encode()
    # `bytes()` alone would turn the number 100 into 100 NUL bytes, and a list or an empty dict into bytes too.
    if hasattr(data, "__bytes__"):
        return bytes(data)
    with contextlib.suppress(TypeError), memoryview(data) as buffer:
        if buffer.ndim > 0:  # a NumPy number is a buffer too
            return buffer.tobytes()
    raise TypeError(f"{what} must be str or bytes, not {type(data).__name__}; use str(), json.dumps() or bytes()")


def checked_namespace(namespace: str) -> str:
    if not isinstance(namespace, str):
        raise TypeError(f"a namespace must be str, not {type(namespace).__name__}")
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
            encoded = "version", (int(height), int(position))
        case _:
            raise ValueError('a condition must be "absent", "present", {"value": ...} or {"version": entry["version"]}')
    return "require", (checked_namespace(namespace), as_bytes(key), encoded)


def sign(network, key, operations, *, memo=b"", expires_at, nonce=None):
    """The bytes of a signed transaction. `network` is the id of the network; `expires_at` are ms since 1970."""
    nonce = secrets.token_bytes(16) if nonce is None else as_bytes(nonce, "a nonce")
    sender = public_bytes(key)
    fields = 1, bytes.fromhex(network), sender, nonce, expires_at, list(operations), as_bytes(memo, "a memo")
    body = verify.encode(verify.TransactionBody, fields)
    verify.decode(verify.TransactionBody, body, 262_144 - 64)  # a node would refuse what is beyond the limits
    return body + key.sign(verify.H("transaction", body))


def transaction_id(signed):
    return verify.H("transaction", signed[:-64]).hex()


def verify_receipt(receipt, genesis, trust=None):
    """What a receipt proves to whoever has the genesis file, without asking anybody; raises `Wrong` if it is false.

    `trust` is a later block that the reader knows to be true: (height, hash in hex)."""
    with open(genesis, "rb") as file:
        _, zero = verify.read_genesis(file.read())
    trust = trust and (int(trust[0]), bytes.fromhex(trust[1]))
    return verify.check_receipt(receipt, verify.read_block(zero), trust)


# --- The nodes ------------------------------------------------------------------------------------------------------


def read_json(data):
    """Keys and values that are not UTF-8 stand as {"hex": ...} there."""
    return json.loads(data, object_hook=lambda found: bytes.fromhex(found["hex"]) if [*found] == ["hex"] else found)


def in_url(part):
    return urllib.parse.quote(as_bytes(part), safe="")


def position(cursor: str) -> str:
    """A cursor without the height that it may carry, which older nodes would refuse."""
    return cursor.partition("-")[0]


def base_url(node: str) -> str:
    """Checks the URL of a node, and returns it without trailing slashes."""
    with contextlib.suppress(ValueError):  # raised for an invalid port or IPv6 address
        if isinstance(node, str) and re.fullmatch(r"(?i)https?://[^\s/@?#]+(/[^\s?#]*)?", node):
            url = urllib.parse.urlsplit(node)
            if url.hostname and url.port != 0:
                return node.rstrip("/")
    examples = "http://127.0.0.1:27500, http://[::1]:27500 or https://example.org/quipu"
    raise ValueError(f"{node!r} is not the URL of a node; write it like {examples}")


class Connector:
    """Makes a urllib handler give up soon on each address of a name, and name the host if DNS fails."""

    def do_open(self, http_class: type, request: urllib.request.Request, **options: Any) -> http.client.HTTPResponse:
        class Connection(http_class):
            def connect(self) -> None:
                timeout, self.timeout = self.timeout, min(self.timeout, CONNECT_TIMEOUT)
                try:
                    super().connect()
                except socket.gaierror as error:
                    text = f"the DNS lookup of {self.host} failed ({error.strerror}); check the name and the resolver"
                    raise socket.gaierror(error.errno, text) from None
                self.sock.settimeout(timeout)

        return super().do_open(Connection, request, **options)


class HTTPHandler(Connector, urllib.request.HTTPHandler):
    pass


class HTTPSHandler(Connector, urllib.request.HTTPSHandler):
    pass


class Client:
    """Speaks to nodes of one network, by their URLs. Reads are linearizable, whichever node answers.

    `network` is the id that the network must have; without it, the word of the first node is taken. `token` is for
    nodes that demand one, `ca` a file with the certificates that HTTPS is checked with, other than those of the
    system. `timeout` is how many seconds a node may send nothing before the next one is tried."""

    def __init__(self, *nodes, key=None, network=None, token=None, ca=None, timeout: float = 20):
        if not nodes:
            raise ValueError("a client needs the URL of a node, like http://127.0.0.1:27500")
        self.nodes, self.key = [base_url(node) for node in nodes], key
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.tls = ssl.create_default_context(cafile=ca)
        self.id, self.timeout = network, timeout
        self.lifetime: float | None = None  # the default, once the network's limit has been requested
        self.chain_time: float = 0  # lifetimes count from here while the chain's time is ahead of the clock

    def network(self):
        """Who takes part: organisations, nodes, members, namespaces."""
        network = self.ask("/v1/network")
        self.lifetime = default_lifetime(network)
        return network

    def network_id(self):
        if self.id is None:
            self.id = self.network()["network"]
        return self.id

    def sign(self, *operations, memo=b"", lifetime: float | None = None):
        """A signed transaction, which can be sent for `lifetime` seconds. The default is a minute, or half the
        network's limit if that is less. This works offline if the client was given the network's id."""
        if self.key is None:
            raise ValueError("to sign, a client needs a key: Client(..., key=quipu.read_key(FILE))")
        network = self.network_id()
        if lifetime is None:
            lifetime = self.lifetime = self.lifetime or self.probe_lifetime()
        expires_at = int((max(time.time(), self.chain_time) + lifetime) * 1000)
        return sign(network, self.key, operations, memo=memo, expires_at=expires_at)

    def submit(self, *operations, memo=b"", lifetime: float | None = None, wait="committed"):
        """Signs and sends."""
        if self.key is not None:
            self.network_id()
        first = (self.lifetime or LIFETIME) if lifetime is None else lifetime
        try:
            return self.send(self.sign(*operations, memo=memo, lifetime=first), wait)
        except Refused as refused:
            if refused.code == "expired":
                is_fixed = self.follow_chain_time(first)
            else:
                is_too_long = refused.code == "expiry_too_far" and lifetime is None
                is_fixed = is_too_long and default_lifetime(self.network()) < first
            if not is_fixed:
                raise
        # `Refused` means that no node has accepted the first transaction, so a second one cannot write twice.
        return self.send(self.sign(*operations, memo=memo, lifetime=lifetime), wait)

    def follow_chain_time(self, lifetime: float) -> bool:
        """Returns whether the chain's time is more than `lifetime` ahead, and then counts lifetimes from it."""
        chain_time = int(self.ask("/v1/blocks", limit=1)["blocks"][0]["time"]) / 1000
        is_ahead = lifetime > 0 and chain_time >= time.time() + lifetime
        if is_ahead:
            self.chain_time = chain_time
        return is_ahead

    def send(self, signed, wait="committed"):
        """Brings a signed transaction to the network and answers where it stands. With `wait="certified"`, a majority
        has signed by then that it stored it. To send one again is safe: it has an effect at most once."""
        if not isinstance(signed, bytes | bytearray | memoryview):
            raise TypeError(f"a signed transaction must be the bytes from sign(), not {type(signed).__name__}")
        deadline = time.monotonic() + PATIENCE
        has_arrived = False
        while True:
            answer = self.ask("/v1/transactions", signed, has_arrived=has_arrived, wait=wait, timeout=10)
            if answer.get("id") != transaction_id(signed):
                raise Unsettled(signed)  # the node speaks of another one
            has_arrived = True
            if answer.get("status") == "failed":
                raise Failed(answer)
            if answer.get("status") == "applied" and (wait != "certified" or answer.get("certified")) or wait == "none":
                return answer
            if time.monotonic() > deadline:
                raise Unsettled(signed)

    def transaction(self, id):
        """None if the chain has none of that id."""
        return self.find(f"/v1/transactions/{in_url(str(id))}")

    def receipt(self, id, max_age: float | None = None):
        """The proof that the transaction stands in the chain, to keep or to hand to others. It is there a moment after
        a majority has signed; this waits for it. With `max_age`, its certified block is at most that many seconds old
        by the node's clock; a quiet network adds a block for it."""
        max_age = None if max_age is None else int(max_age)
        return self.ask(f"/v1/transactions/{in_url(str(id))}/receipt", raw=True, max_age=max_age)

    def get(self, key, namespace="default", at=None):
        """The value of a key and its version, now or after the block of height `at`; None if it has none."""
        return self.find(f"/v1/state/{in_url(checked_namespace(namespace))}/{in_url(key)}", at=at)

    def scan(self, prefix="", namespace="default", at=None):
        """All keys that begin with `prefix`, in order, with their values, all at one height: `at`, or the latest."""
        return self.pages(f"/v1/state/{in_url(checked_namespace(namespace))}", prefix=as_bytes(prefix), at=at)

    def history(self, key, namespace="default"):
        """Each value that the key has had, the oldest first."""
        return self.history_pages(f"/v1/history/{in_url(checked_namespace(namespace))}/{in_url(key)}")

    def watch(self, since=None, namespace=None, member=None):
        """Yields what happens, without end: `("transaction", {...})` for those of the namespace or member, and after
        those of a block `("block", {...})`. Begins with the block of height `since`, or with the next one. Where the
        connection ends, it goes on with another, without loss or duplicate."""
        last = None
        untrusted = set()
        lacking: set[str] = set()
        while True:
            node = self.nodes[0]
            headers = {"Accept": "text/event-stream"} | ({"Last-Event-ID": last} if last else {})
            query = {"from": None if last else since, "namespace": namespace, "member": member}
            try:
                with self.open("/v1/events", query, None, headers, self.timeout + KEEP_ALIVE) as stream:
                    for fields in read_events(stream):
                        if fields.get("id", last) != last:
                            last = fields["id"]
                            lacking.clear()
                        if "data" in fields:
                            yield fields["event"], read_json(fields["data"])
            except (OSError, http.client.HTTPException) as error:
                if self.trusts_none(untrusted, error):
                    raise
            except Refused as refused:
                lacking.add(node)
                if refused.code != "not_known_here" or (lacking | untrusted).issuperset(self.nodes):
                    raise
            self.next_node()
            time.sleep(0.5)

    # What the methods above are made of.

    def find(self, path, **query):
        try:
            return self.ask(path, **query)
        except Refused as refused:
            if refused.code == "not_found":
                return None
            raise

    def probe_lifetime(self) -> float:
        """Asks each node once for the default lifetime, without insisting on an answer."""
        for _ in range(len(self.nodes)):
            try:
                with self.open("/v1/network", {}, None, {}, PROBE_TIMEOUT) as answer:
                    return default_lifetime(read_answer(answer, raw=False))
            except (Refused, OSError, http.client.HTTPException):
                self.next_node()
        return LIFETIME

    def pages(self, path, **query):
        page = self.ask(path, **query)
        while True:
            yield from page["entries"]
            if page["next"] is None:
                return
            height = query["at"] = page["height"]
            page = self.ask(path, after=position(page["next"]), **query)
            if page["height"] != height:
                raise ValueError(f"a scan at height {height} got a page of height {page['height']}")

    def history_pages(self, path: str) -> Iterator[dict[str, Any]]:
        page = self.ask(path)
        height = int(page["height"])
        while True:
            # Older nodes add the versions that were written since the first page.
            entries = [entry for entry in page["entries"] if int(entry["version"]["height"]) <= height]
            yield from entries
            if page["next"] is None or len(entries) < len(page["entries"]):
                return
            page = self.ask(path, after=position(page["next"]))
            if int(page["height"]) < height:
                raise ValueError(f"a history at height {height} got a page of height {page['height']}")

    def ask(self, path, body=None, *, raw=False, has_arrived=False, **query):
        """Every request may be made again, so each is, where a node does not answer or has too much to do. Where one
        does not have that part of the chain, each of the others is asked.

        Once a transaction, `body`, may have arrived, no error says that it did not: it ends as `Unsettled`."""
        accept = "application/octet-stream" if raw else "application/json"
        deadline = time.monotonic() + PATIENCE
        lacking = attempts = 0
        untrusted = set()
        while True:
            attempts += 1
            try:
                with self.open(path, query, body, {"Accept": accept}) as answer:
                    return read_answer(answer, raw)
            except (Refused, OSError, http.client.HTTPException, TooLong) as error:
                has_arrived = has_arrived or may_have_arrived(error)
                is_lacking = isinstance(error, Refused) and error.code == "not_known_here"
                lacking += is_lacking
                is_refused = isinstance(error, Refused) and not isinstance(error, Busy)
                is_final = self.trusts_none(untrusted, error) or is_refused or isinstance(error, TooLong)
                # Silent nodes can use up the time. Every node still gets one attempt.
                is_over = time.monotonic() > deadline and attempts >= len(self.nodes)
                if lacking == len(self.nodes) if is_lacking else is_final or is_over:
                    if body is not None and has_arrived:
                        raise Unsettled(body) from error
                    raise
            self.next_node()
            time.sleep(0 if is_lacking else 0.5)

    def open(self, path, query, body, headers, timeout: float | None = None):
        query = urllib.parse.urlencode({name: value for name, value in query.items() if value is not None})
        url = self.nodes[0] + path + (f"?{query}" if query else "")
        kind = {} if body is None else {"Content-Type": "application/octet-stream"}
        request = urllib.request.Request(url, body, self.headers | headers | kind)
        opener = urllib.request.build_opener(HTTPHandler(), HTTPSHandler(context=self.tls))
        try:
            # The timeout applies to each read, so a slow answer that keeps arriving is no error.
            return opener.open(request, timeout=timeout or self.timeout)
        except urllib.error.HTTPError as error:
            with error:
                kind = Busy if error.code in (409, 429, 502, 503, 504) else Refused
                raise kind(error.code, read_problem(error)) from None

    def trusts_none(self, untrusted, error):
        """Takes note of a node whose certificate is not trusted: trying again mends none. Whether there is no other."""
        if isinstance(getattr(error, "reason", None), ssl.SSLCertVerificationError):
            untrusted.add(self.nodes[0])
        return untrusted.issuperset(self.nodes)

    def next_node(self):
        self.nodes.append(self.nodes.pop(0))


def may_have_arrived(error):
    """Whether a node may have taken what was sent, though this came of it."""
    if isinstance(error, Refused):
        return error.status >= 500 and error.code != "busy"
    return not isinstance(error, urllib.error.URLError)  # which is raised before all is sent


def default_lifetime(network: dict[str, Any]) -> float:
    """A minute, or half the network's limit if that is less. Older nodes do not report the limit."""
    limit = network.get("max_lifetime_ms")
    return LIFETIME if limit is None else min(LIFETIME, int(limit) / 2000)


def read_answer(answer: http.client.HTTPResponse, raw: bool) -> Any:
    """Reads a whole response: a JSON object or, if `raw`, a receipt."""
    data = answer.read(LONGEST_ANSWER + 1)
    if len(data) > LONGEST_ANSWER:
        raise TooLong(f"the answer from {answer.url} is longer than {LONGEST_ANSWER} bytes")
    # With a size, `read` returns a short body without an error. `length` is what Content-Length still promises.
    if answer.length:
        raise CutOff(answer.url)
    try:
        # Without Content-Length, only the content shows whether a proxy has passed on all of it.
        if raw and answer.length is None:
            verify.decode(verify.Receipt, data, LONGEST_ANSWER)
        content = data if raw else read_json(data)
    except (ValueError, TypeError, RecursionError, Wrong) as error:
        raise CutOff(answer.url) from error
    if not raw and not isinstance(content, dict):
        raise CutOff(answer.url)
    return content


def read_problem(error: urllib.error.HTTPError) -> dict[str, Any]:
    """A node describes its errors in JSON. A proxy may send anything."""
    try:
        problem = json.loads(error.read(2**16))
    except (ValueError, RecursionError):
        if "json" in error.headers.get("Content-Type", ""):
            raise CutOff(error.url) from None
        problem = None
    return problem if isinstance(problem, dict) else {}


def read_events(stream):
    """Server-sent events, each as its fields. One without data says only where to go on."""
    fields = {}
    while line := stream.readline(LONGEST_EVENT):
        if len(line) == LONGEST_EVENT:
            raise ValueError(f"an event is longer than {LONGEST_EVENT} bytes")
        if not line.endswith(b"\n"):
            return  # the stream is cut off, perhaps inside a character
        if found := re.fullmatch("(id|event|data): ?(.*?)\r?\n", line.decode()):
            fields[found[1]] = found[2]
        elif not line.strip():
            yield fields
            fields = {}
