"""Applies operations on several ledgers as one intent, as specified in section 23 of `ledger/FORMAT.md`.

Atomicity does not depend on this code: the ledgers check every step, and `quipu relay` can take over at any point.
"""

import copy
import secrets
import time
from collections.abc import Callable
from typing import Any

import quipu
from quipu import verify
from quipu._instructions import decode_puts
from quipu.policies import read_governance
from quipu.responses import Data, Operation, RefusingRule, Result

_SYSTEM = "quipu.system"
_LIFETIME_MS = 60_000
_MOST_LEGS, _MOST_OPERATIONS, _MOST_BYTES = 8, 128, 32_768
# Details after which the same step would fail again.
_PERMANENT = ("malformed", "not_signed", "not_linked", "wrong_network")


class InDoubt(quipu.Error):
    """The intent with the id `intent` has not ended. It may still be applied, and its keys may be locked."""

    def __init__(self, intent: str, cause: object) -> None:
        self.intent = intent
        super().__init__(f"intent {intent} has not ended yet: {cause}; run `quipu relay --once` to end it")


class Aborted(quipu.Failed):
    """The intent with the id `intent` had no effect on any ledger. `detail` says why, for example `condition_failed`.

    `result` has the id and the position of the transaction that recorded the decision."""

    def __init__(self, intent: str, detail: str, decision: Result, rule: RefusingRule | None = None) -> None:
        result = decision.copy()
        result["status"], result["detail"] = "failed", detail
        result["reason"] = "not_permitted" if detail in ("no_grant", "read_only") else "requirement_failed"
        if rule:
            result["rule"] = rule
        super().__init__(result)
        outcome = f"intent {intent} was aborted, and had no effect"
        self.intent, self.args = intent, (quipu._describe_rule(rule, outcome) if rule else f"{outcome}: {detail}",)


class IntentRun:
    """One intent, with a leg for each ledger. The constructor checks and signs it, and sends nothing."""

    def __init__(
        self, legs: dict[str, list[Operation]], client_of: Callable[[str], quipu.Client], memo: Data = b""
    ) -> None:
        # All clients prepare in this order, so of two intents on the same keys one gets every lock.
        self._ledgers = sorted(legs)
        self.home = self._ledgers[0]
        self._legs, self._memo = legs, quipu.as_bytes(memo, "a memo")
        self._clients = {network: client_of(network) for network in self._ledgers}
        self._sign()
        self._locks = {network: _lock_keys(self._clients[network], legs[network]) for network in self._ledgers}
        # A ledger that is silent or not linked would only leave the keys of the others locked.
        for network in self._ledgers[1:]:
            self._read_link(self.home, network)
            self._read_link(network, self.home)
        self._statuses: dict[str, str | None] = dict.fromkeys(self._ledgers)
        self._heights: dict[str, str] = {}  # for each ledger, a height at which it has the records known here
        self._decision: str | None = None
        self._decided_by: Result | None = None
        self._refusal: str | None = None
        self._rule: RefusingRule | None = None
        self._is_expired = self._may_have_arrived = False

    def run(self, timeout: float) -> Result:
        """Carries the intent to its end, and returns the transaction that recorded the commit on the home ledger."""
        backoff, is_stale = quipu._Backoff(timeout), self._may_have_arrived
        while True:
            try:
                if is_stale:
                    self._refresh()
                self.prepare()
                self._decide()
                self._finish()
                result = self._decided_by or self._find_decision()
                break
            except quipu.Error as error:
                if not self._may_have_arrived:
                    raise
                is_temporary = isinstance(error, quipu.Busy | quipu.Unreachable | quipu.Unsettled | quipu.SigningFailed)
                is_outdated = isinstance(error, quipu.Failed) and error.detail not in _PERMANENT
                self._is_expired |= isinstance(error, quipu.Failed) and error.detail == "intent_expired"
                if not ((is_temporary or is_outdated) and backoff.wait()):
                    raise InDoubt(self.id, error) from error
                is_stale = True
        if self._decision != "commit":
            raise Aborted(self.id, self._refusal or "intent_expired", result, self._rule)
        return result

    def resume(self, timeout: float) -> Result:
        """Like `run`, after a run that was interrupted at any point. It works on a copy, as another relayer would."""
        other = copy.copy(self)
        other._statuses, other._heights, other._may_have_arrived = dict(self._statuses), dict(self._heights), True
        return other.run(timeout)

    def operations(self) -> list[Operation]:
        return [operation for leg in self._legs.values() for operation in leg]

    def confirm_decision(self, timeout: float) -> bool:
        """After `run`, returns whether a state proof confirms the decision that the nodes reported, and raises
        `InDoubt` if one contradicts it. A client that cannot verify believes the nodes."""
        home, key = self._clients[self.home], f"decision/{self.id}"
        if not home._verifies():
            home._trust_node()
            return True

        def check(data: bytes) -> Any:
            _, entries, *_ = verify.check_state_proof(data, home._zero)
            entry = entries.get(verify.state_key_of(_SYSTEM, key.encode()))
            verify.expect(entry, "it does not show the intent's decision")
            return verify.decode(verify.DecisionRecord, entry[0]).decision

        path = f"/v1/proof/{_SYSTEM}/{quipu.in_url(key)}"
        proven = home._first_valid(path, check, timeout, at=self._heights.get(self.home))
        if proven not in (None, self._decision):
            raise InDoubt(self.id, f"its decision is to {proven}, but a node reported otherwise")
        return proven is not None

    def prepare(self) -> None:
        """Locks the keys on each ledger, until one refuses."""
        for network in self._ledgers:
            if self._decision or self._refusal or self._is_expired or self._statuses[network]:
                continue
            signed = verify.encode(verify.SignedIntent, self._signed)
            locks = [quipu.put(lock, bytes.fromhex(self.id), _SYSTEM) for lock in self._locks[network]]
            effects = [quipu.put(self._open_key, signed, _SYSTEM), *locks]
            try:
                self._set_status(network, ("prepare", (self._signed,)), ("prepared", None), effects)
            except quipu.Failed as failed:
                if failed.detail in (None, "intent_known", "not_signed"):
                    raise
                self._set_status(network, ("refuse", (self._signed, failed.detail)), ("refused", failed.detail), [])
                self._refusal, self._rule = failed.detail, failed.rule
                if self._rule and (key := self._clients[network].key):
                    sender = quipu.public_key(key)
                    self._rule = self._clients[network]._with_error(self._rule, sender, self._legs[network])

    def _decide(self) -> None:
        if self._decision:
            return
        others = self._ledgers[1:]
        if self._is_expired or self._statuses[self.home] == "refused":
            decision, sources = "abort", []
        elif refusing := [network for network in others if self._statuses[network] == "refused"]:
            decision, sources = "abort", refusing[:1]
        else:
            decision, sources = "commit", others
        proofs = [(bytes.fromhex(source), self._prove(self.home, source, f"intent/{self.id}")) for source in sources]
        record = verify.encode(verify.DecisionRecord, (decision, list(map(bytes.fromhex, self._ledgers))))
        effects = [quipu.put(f"decision/{self.id}", record, _SYSTEM)]
        self._decided_by = self._send(self.home, self.id, ("decide", (self._intent, decision, proofs)), effects)
        self._decision, self._heights[self.home] = decision, self._decided_by["height"]

    def _finish(self) -> None:
        is_commit = self._decision == "commit"
        for network in self._ledgers:
            if self._statuses[network] != "prepared":
                continue
            proof = None if network == self.home else self._prove(network, self.home, f"decision/{self.id}")
            step = "finish", (self._intent, self._decision, ("home" if proof is None else "proof", proof))
            effects = [quipu.delete(key, _SYSTEM) for key in [self._open_key, *self._locks[network]]]
            effects += self._legs[network] if is_commit else []
            self._set_status(network, step, ("committed" if is_commit else "rolled_back", None), effects)

    def _refresh(self) -> None:
        """Reads what has happened. The home ledger is read first, so no status is older than the decision."""
        for network in self._ledgers:
            if found := self._clients[network].find(f"/v1/intents/{self.id}"):
                # A proof waits for the certificate of this height, so the height moves only for a new record.
                if found["status"] != self._statuses[network] or found["decision"] not in (None, self._decision):
                    self._heights[network] = found["height"]
                self._statuses[network] = found["status"]
                self._decision, self._refusal = self._decision or found["decision"], self._refusal or found["refusal"]
                self._rule = self._rule or found.get("rule")

    def _find_decision(self) -> Result:
        """The transaction of another relayer that recorded the decision."""
        home = self._clients[self.home]
        for change in home.history(f"decision/{self.id}", _SYSTEM):
            if record := home.transaction(change["id"]):
                if home._verifies():
                    record["certified"] = False  # no receipt has been verified
                return record
        raise quipu.BadResponse("the home ledger does not have the transaction of its decision")

    def _sign(self) -> None:
        keys = {}
        for network, client in self._clients.items():
            if client.key is None:
                raise quipu.InvalidValue("to sign, a client needs a key: Client(..., key=quipu.read_key(FILE))")
            keys[network] = client.key
        legs = [(bytes.fromhex(network), quipu.public_bytes(key), self._legs[network]) for network, key in keys.items()]
        self._intent = secrets.token_bytes(16), int(time.time() * 1000) + _LIFETIME_MS, bytes.fromhex(self.home), legs
        encoded, count = verify.encode(verify.Intent, self._intent), sum(map(len, self._legs.values()))
        if len(legs) > _MOST_LEGS or count > _MOST_OPERATIONS or len(encoded) > _MOST_BYTES:
            raise quipu.InvalidValue(
                f"a transaction across shards has at most {_MOST_LEGS} shards, {_MOST_OPERATIONS} operations and "
                f"{_MOST_BYTES} bytes, but this one has {len(legs)}, {count} and {len(encoded)}; split it, or give "
                "its keys one {tag}"
            )
        with verify.about("a node would refuse this transaction"):
            verify.decode(verify.Intent, encoded)
        id = verify.H("intent", encoded)
        distinct = {quipu.public_bytes(key): key for key in keys.values()}
        signatures = {public: key.sign(verify.H("intent signature", id)) for public, key in distinct.items()}
        self._signed = self._intent, sorted(signatures.items())
        self.id: str = id.hex()
        self._open_key = f"open/{self.home}/{self.id}"

    def _set_status(self, network: str, step: Any, status: tuple[str, str | None], effects: list[Operation]) -> None:
        record = verify.encode(verify.StatusRecord, (status, bytes.fromhex(self.home)))
        result = self._send(network, self.id, step, [quipu.put(f"intent/{self.id}", record, _SYSTEM), *effects])
        self._statuses[network], self._heights[network] = status[0], result["height"]

    def _send(self, network: str, subject: str, step: Any, effects: list[Operation]) -> Result:
        key = f"step/{subject}"
        carrier = [quipu.put(key, verify.encode(verify.SystemStep, step), _SYSTEM), quipu.delete(key, _SYSTEM)]
        try:
            result = self._clients[network].submit(carrier, effects, memo=self._memo, lock_timeout=0)
        except (quipu.Failed, quipu.Unsettled):
            # Anyone can take the signed intent from a failed transaction, so only a decision ends it.
            self._may_have_arrived = True
            raise
        self._may_have_arrived = True
        return result

    def _read_link(self, verifier: str, source: str) -> Any:
        entry = self._clients[verifier].get(f"link/{source}", _SYSTEM)
        if entry is None:
            raise quipu.InvalidValue(f"ledger {verifier} has no link to ledger {source}; see `quipu link add`")
        return verify.decode(verify.LedgerLink, quipu.as_bytes(entry["value"]))

    def _prove(self, verifier: str, source: str, key: str) -> bytes:
        """A proof of a record on `source` in the form that the link of `verifier` accepts. Advances that link first if
        the membership of `source` has changed."""
        trusted = self._read_link(verifier, source).membership.height
        data = self._clients[source].proof(key, _SYSTEM, at=self._heights[source])
        proof = verify.decode(verify.StateProof, data, quipu.LONGEST_ANSWER)
        for header in [*(step for kind, step in proof.steps if kind == "signed"), proof.certified]:
            if header.certificate.membership > trusted and header.roll is not None:
                block = verify.read_header(header.roll.header or header.footing.header)
                link = bytes.fromhex(source), verify.block_id(block), header.roll.electorate
                effects = [quipu.put(f"link/{source}", verify.encode(verify.LedgerLink, link), _SYSTEM)]
                self._send(verifier, source, ("advance", (link, header)), effects)
                trusted = header.certificate.membership
        bare = proof._replace(steps=[], certified=proof.certified._replace(roll=None))
        return bytes(verify.encode(verify.StateProof, bare))


def _lock_keys(client: quipu.Client, operations: list[Operation]) -> list[str]:
    """The keys in the system namespace of the locks that a leg takes, in order."""
    policies = read_governance(client).policies
    for put in decode_puts(operations):
        if policies.get(put.namespace) == "assets" and put.level() > 1:
            raise quipu.InvalidValue(
                f"the action {put.kind} in namespace {put.namespace} cannot be part of an intent; submit it in a "
                "transaction on its own ledger"
            )
    keys = set()
    for _, (namespace, key, *_) in operations:
        if namespace == _SYSTEM or policies.get(namespace.removesuffix(".balance")) == "assets":
            raise quipu.InvalidValue(
                f"this client cannot use namespace {namespace} in a transaction across shards; use `quipu tx apply`"
            )
        keys.add((namespace, key))
        if policies.get(namespace) == "owned":
            keys.add((f"{namespace}.owner", key))
    ordered = sorted(keys, key=lambda locked: (len(locked[0]), *locked))
    return [f"lock/{namespace}/{key[:2].hex()}/{verify.H('locked key', key).hex()}" for namespace, key in ordered]
