"""The warnings that the `quipu` command gives about instructions.

The ledger applies a freeze, a revocation or a nomination whatever the record was. Without a review, a revocation that
leaves another allowance in force would look like any other success, and a freeze could silently weaken another.
A review never stops a transaction, and adds no condition to it. Another transaction can therefore change a record
after the review has read it, so the review asks the record's history afterwards what was really replaced.
"""

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import quipu
from quipu import verify
from quipu._asset_state import AssetReader, asset_path, pages
from quipu._instructions import InstructionPut, decode_puts, guarded_issuer
from quipu._owners import Directory, account_text, explicit_text, owner_text, segment
from quipu._undone import read_record, replaced_record
from quipu.responses import Applied, Operation

_MOST_LISTED = 3
_AFTER_TAKEOVER = (
    "programs of earlier releases still name the first issuer, and issue from it",
    "a program of release 0.5 or earlier pays again if it repeats a former issuer's issue or forced transfer",
)
_UNKNOWN_ISSUERS = (
    "the nodes lack the state from before a take-over of {}, so a payment that repeats one of an issuer between the "
    "first and the current one is not recognised; ask a node with the whole history"
)


class ReplacingFreeze(tuple[Any, ...]):
    """The put of a freeze that the caller means to replace a full freeze. It is signed like any other put."""

    __slots__ = ()


class Review:
    """The review of one transaction. Create it before the transaction is sent, because it reads what that replaces."""

    def __init__(self, client: quipu.Client, operations: list[Operation]) -> None:
        self._client = client
        self._operations = operations
        self._directory = Directory(client, client._membership)
        # Without a guard, a put may be ordinary data.
        namespaces = {fields[0] for _, fields in operations}
        self._puts = [put for put in decode_puts(operations) if f"{put.namespace}.balance" in namespaces]
        self._warnings: set[str] = set()
        # The puts that replace a stored status or nominee, each with the record's key and its value before sending.
        self._replaced: list[tuple[InstructionPut, bytes, bytes | None]] = []
        planned: dict[tuple[str, bytes], InstructionPut] = {}
        for put in self._puts:
            if not (key := replaced_record(put)):
                continue
            earlier = planned.get((put.namespace, key))
            planned[put.namespace, key] = put
            if put.kind == "freeze" and earlier:
                self._check_status(put, earlier.content.status if earlier.kind == "freeze" else "closed")
            elif put.kind == "freeze" or put.kind == "nominate" and put.content is None and earlier is None:
                with self._checking(_replacement_subject(put)):
                    self._replaced.append((put, key, read_record(client, put, key)))

    def report(self, applied: Applied) -> Applied:
        """Reads what the transaction has left in force, logs all warnings, and adds them to its result."""
        if applied["repeated"]:
            self._warnings.clear()  # a repetition has replaced nothing
        else:
            for put, key, seen in self._replaced:
                self._check_replaced(put, key, seen, applied)
        for put in self._puts:
            if put.kind == "allow" and put.content.grant is None:
                self._check_other_allowances(put)
            elif put.kind == "close":
                self._check_holds(put)
            elif put.kind == "takeover":
                self._warnings.update(_AFTER_TAKEOVER)
            elif put.kind in ("transfer", "hold", "post", "draw", "order", "refund"):
                # The payment is made, and a proxy that hides the membership must not cause a warning for each one.
                with suppress(Exception):
                    self._check_payee(put)
            if put.kind in ("transfer", "order"):
                self._check_former_issuer(put, applied["repeated"])
        warnings = sorted(map(_escaped, self._warnings))
        for warning in warnings:
            logging.getLogger("quipu").warning("%s", warning)
        return {**applied, "warnings": warnings} if warnings else applied

    @contextmanager
    def _checking(self, subject: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:  # also from a malformed response, which must not hide an applied transaction
            self._warnings.add(f"cannot check {subject}: {error}")

    def _check_replaced(self, put: InstructionPut, key: bytes, seen: bytes | None, applied: Applied) -> None:
        with self._checking(_replacement_subject(put)):
            stored = self._record_before(put, key, seen, applied)
            if put.kind == "freeze":
                self._check_status(put, None if stored is None else verify.decode(verify.AccountStatus, stored))
            elif stored is None:
                self._warnings.add(f"{put.asset} had no nominee, so nothing was withdrawn")

    def _record_before(self, put: InstructionPut, key: bytes, seen: bytes | None, applied: Applied) -> bytes | None:
        """The record just before the transaction, or `seen` if its history cannot be read. A read at a height would
        miss a change in the transaction's own block."""
        path = f"/v1/history/{segment(f'{put.namespace}.balance')}/{segment(key)}"
        try:
            page = self._client.ask(path, reverse="true", after=f"{applied['height']}.{applied['position']}", limit=1)
        except quipu.Error as error:
            # A pruned version is older than the review, and a node before release 0.5 has no reverse history.
            if not isinstance(error, quipu.Refused) or isinstance(error, quipu.Busy):
                self._warnings.add(f"cannot check {_replacement_subject(put)}: {error}")
            return seen
        value = page["entries"][0]["value"] if page["entries"] else None
        return None if value is None else bytes(quipu.as_bytes(value))

    def _check_status(self, put: InstructionPut, old: str | None) -> None:
        account = account_text(put.content.account)
        new = put.content.status
        may_weaken = isinstance(self._operations[put.operation], ReplacingFreeze)
        if old == "frozen" and new == "debits_frozen" and not may_weaken:
            self._warnings.add(
                f"{account} was frozen in full, and this weaker freeze of only its debits lets it receive "
                f"{put.asset} again"
            )
        elif old == new and new is not None:
            self._warnings.add(f"{account} was already frozen; one unfreeze ends both freezes")
        elif old == new:
            self._warnings.add(f"the {put.asset} account of {account} was not frozen, so no freeze has ended")

    def _check_other_allowances(self, put: InstructionPut) -> None:
        """Warns of the allowance of a member's organisation, or of an organisation's members."""
        spender = put.content.spender
        with self._checking(f"whether {spender[1]} can draw on another allowance"):
            name = self._directory.shown(spender)
            path = f"{asset_path(put.namespace, put.asset)}/allowances"
            for other in pages(self._client, path, "allowances", None, account=explicit_text(put.content.account)):
                is_usable = other["left"].strip("0.") and int(other["deadline"]) > time.time() * 1000
                if not is_usable or not self._directory.are_related(spender, self._directory.owner(other["spender"])):
                    continue
                text = f"{other['left']} {put.asset} for {other['spender']}, until {_time_text(int(other['deadline']))}"
                if spender[0] == "member":
                    self._warnings.add(f"{name} can still draw through its organisation's allowance: {text}")
                else:
                    self._warnings.add(f"a member of {name} still has its own allowance: {text}")

    def _check_holds(self, put: InstructionPut) -> None:
        account = account_text(put.content)
        with self._checking(f"for holds that are payable to {account}"):
            # Only an empty account can be closed, so it is the payee of all its holds.
            path = f"{asset_path(put.namespace, put.asset)}/holds"
            try:
                holds = list(pages(self._client, path, "holds", None, account=explicit_text(put.content)))
            except quipu.Refused as refused:
                if refused.code == "forbidden":  # the caller has only its own part, so it cannot post a hold anyway
                    return
                raise
            if not holds:
                return
            listed = [f"{hold['id']} ({hold['amount']} {put.asset} from {hold['from']})" for hold in holds]
            if len(listed) > _MOST_LISTED:
                listed[_MOST_LISTED:] = [f"and {len(listed) - _MOST_LISTED} more"]
            self._warnings.add(
                f"holds that are payable to {account} can no longer be posted: {', '.join(listed)}; release them with "
                "`quipu asset void`, which their payers cannot do before the deadline"
            )

    def _check_payee(self, put: InstructionPut) -> None:
        """The ledger still credits an account whose owner has left."""
        _, payee, _ = put.payment()
        if payee is None or self._directory.includes(payee[0]):
            return
        owner, label = payee
        name = self._directory.shown(owner)
        account = name if label is None else f"{name}/{label}"
        cause = f"{name} has been {'revoked' if owner[0] == 'member' else 'removed'}"
        self._warnings.add(f"the owner of {account} is no longer in the network, so nobody can spend from it: {cause}")

    def _check_former_issuer(self, put: InstructionPut, is_repeated: bool) -> None:
        if not _is_by_later_issuer(self._operations, put):
            return
        with self._checking("whether a former issuer has made this payment"):
            if not is_repeated:
                _, knows_all = AssetReader(self._client, put.namespace, put.asset).later_owners()
                if not knows_all:
                    self._warnings.add(_UNKNOWN_ISSUERS.format(put.asset))
            elif is_of_former_issuer(self._client, self._operations, put):
                self._warnings.add(
                    f"the former issuer {owner_text(put.id.owner)} has made the payment {put.id.id}, so it is not made "
                    "again; a new id pays again"
                )


def _is_by_later_issuer(operations: list[Operation], put: InstructionPut) -> bool:
    """Whether `put` is an issue or a forced transfer in an asset that has been taken over."""
    issuer = guarded_issuer(operations, put)
    return issuer is not None and (put.kind == "order" or put.kind == "transfer" and put.content.payer == issuer)


def is_of_former_issuer(client: quipu.Client, operations: list[Operation], put: InstructionPut) -> bool:
    """Whether `put` is an issue or a forced transfer that the current issuer signs under the id of another owner."""
    if not _is_by_later_issuer(operations, put):
        return False
    signers = Directory(client, client._membership).signer()
    if put.id.owner in signers:
        return False
    asset = AssetReader(client, put.namespace, put.asset).current()
    return asset is not None and asset.issuer[0] in signers


def _replacement_subject(put: InstructionPut) -> str:
    """What the review of a freeze or of a withdrawn nomination checks."""
    if put.kind == "freeze":
        return f"whether {account_text(put.content.account)} was frozen"
    return f"whether {put.asset} had a nominee"


def _time_text(milliseconds: int) -> str:
    """RFC 3339, or the number if it is beyond the year 9999."""
    try:
        moment = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=milliseconds)
    except OverflowError:
        return str(milliseconds)
    return f"{moment:%Y-%m-%dT%H:%M:%S.%f}".rstrip("0").removesuffix(".") + "Z"


def _escaped(text: str) -> str:
    """Names are chosen by other members, and must not imitate further lines of a log."""
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)
