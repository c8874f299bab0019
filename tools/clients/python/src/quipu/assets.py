"""Assets: accounts and payments in a namespace with the policy `assets`.

    euro = Asset(client, "cash", "EUR")
    euro.transfer("12.50", payee="bob", id="invoice-17")
    euro.balance("bob")["available"]  # "12.50"

An account is `OWNER` or `OWNER/LABEL`, and an owner is `NAME`, `member:NAME` or `organisation:NAME`. Amounts are given
in whole units of the asset, as `str`, `Decimal` or `int`, and are returned as decimal strings.
"""

import os
from collections.abc import Generator, Iterator
from datetime import date, datetime
from itertools import takewhile
from typing import Any, Literal, NamedTuple, Unpack

import quipu
from quipu import verify
from quipu._amounts import Amount, format_amount, parse_amount
from quipu._asset_operations import AssetOperations, UnknownRecord, milliseconds
from quipu._asset_state import asset_path, pages
from quipu._grants import submit_grant
from quipu._instructions import (
    ASSETS_POLICY,
    SYSTEM_NAMESPACE,
    InstructionPut,
    ProvenPayments,
    asset_key,
    combine,
    decode_puts,
    instructions_in,
    is_payment,
    issuer_key,
    verify_payments,
)
from quipu._owners import Directory, account_text, checked_name, explicit_text, segment
from quipu._submit import Options, read_instruction, refuse_asyncio, submit
from quipu.responses import (
    AccountRecord,
    Allowance,
    Applied,
    AssetRecord,
    Hold,
    Instruction,
    Posting,
    StoredInstruction,
    TransactionEvent,
)

__all__ = [
    "Amount",
    "Asset",
    "AssetOperations",
    "ProvenBalance",
    "ProvenPayments",
    "UnknownRecord",
    "combine",
    "format_amount",
    "instructions_in",
    "list_assets",
    "parse_amount",
    "submit",
    "verify_payments",
]

_LAST_POSITION = 2**32 - 1
_TAKEOVER_ATTEMPTS = 5
_SMALLEST_MILLISECONDS = 10**12  # in 2001; a node could take a shorter number for seconds or for a date


class ProvenBalance(NamedTuple):
    """An account after the block at `height`. `available` and `held` are None if it was not open."""

    available: str | None
    held: str | None
    issuer: str  # at that height
    height: int
    time: int | None  # as in `quipu.ProvenValue`
    proofs: list[bytes]  # of the policy, the definition, the account and any later issuer, for `quipu proof verify`
    account: str  # the one that was proven: a member as `NAME`, and an organisation as `organisation:NAME`


def list_assets(client: quipu.Client, namespace: str, at: int | str | date | None = None) -> Iterator[AssetRecord]:
    """The assets of a namespace, now or after the block `at`."""
    return pages(client, f"/v1/assets/{segment(quipu.checked_namespace(namespace))}", "assets", at)


class Asset:
    """One asset, which need not be defined yet.

    A method that writes submits one instruction through `submit`, so it is safe to repeat with the same arguments. An
    account that is left out is the signing member's. `operations` builds the same instructions without sending them."""

    def __init__(self, client: quipu.Client, namespace: str, name: str) -> None:
        refuse_asyncio(client, "Asset")
        self.client = client
        self.namespace, self.name = quipu.checked_namespace(namespace), checked_name(name, "an asset's name")
        self._directory = Directory(client)
        self._path = asset_path(namespace, name)
        self.operations = AssetOperations(client, self._directory, namespace, name)

    def define(
        self,
        *,
        decimals: int,
        issuer: str | None = None,
        cap: Amount | None = None,
        id: str | None = None,
        **options: Unpack[Options],
    ) -> Applied:
        """Creates the asset and the issuer's account. `cap` is the most that can be issued."""
        return submit(self.client, self.operations.define(decimals=decimals, issuer=issuer, cap=cap, id=id), **options)

    def open(self, account: str | None = None, *, id: str | None = None, **options: Unpack[Options]) -> Applied:
        """Opens an account. Only its owner can."""
        return submit(self.client, self.operations.open(account, id=id), **options)

    def issue(self, amount: Amount, *, payee: str, id: str, **options: Unpack[Options]) -> Applied:
        """Pays from the current issuer's account, which may be negative."""
        return submit(self.client, self.operations.issue(amount, payee=payee, id=id), **options)

    def transfer(
        self,
        amount: Amount,
        *,
        payee: str,
        id: str,
        payer: str | None = None,
        id_scope: Literal["owner", "account"] = "owner",
        **options: Unpack[Options],
    ) -> Applied:
        """Pays at once. The payer's owner can use `id`, such as an invoice's number, once in the namespace. With
        `id_scope="account"`, each of its accounts can, and the ledger stores `LABEL:ID`."""
        operations = self.operations.transfer(amount, payee=payee, id=id, payer=payer, id_scope=id_scope)
        return submit(self.client, operations, **options)

    def allow(
        self,
        limit: Amount,
        *,
        spender: str,
        deadline: datetime | int,
        id: str,
        account: str | None = None,
        replaces: Allowance | None = None,
        **options: Unpack[Options],
    ) -> Applied:
        """Lets `spender` draw up to `limit` from an account until `deadline`. Only the account's owner can.

        It replaces the spender's allowance. What the spender draws during the call counts against `limit`; the call
        then revokes the allowance and grants the rest. If the new limit depends on an item of `allowances`, pass that
        as `replaces`, and any change since then raises `quipu.Failed` instead."""
        operations = self.operations.allow(
            limit, spender=spender, deadline=deadline, id=id, account=account, replaces=replaces
        )
        if replaces is None:
            return submit_grant(self.client, operations, options)
        return submit(self.client, operations, **options)

    def revoke(
        self, spender: str, *, account: str | None = None, id: str | None = None, **options: Unpack[Options]
    ) -> Applied:
        """Ends an allowance. Raises `UnknownRecord` if there is none, unless `id` shows that this is a repetition."""
        return submit(self.client, self.operations.revoke(spender, account=account, id=id), **options)

    def draw(
        self, amount: Amount, *, payer: str, payee: str, id: str, spender: str | None = None, **options: Unpack[Options]
    ) -> Applied:
        """Pays out of an allowance on the account `payer`. `id` belongs to `spender`. That is by default the signing
        member, or its organisation if only that has an allowance."""
        operations = self.operations.draw(amount, payer=payer, payee=payee, id=id, spender=spender)
        return submit(self.client, operations, **options)

    def hold(
        self,
        amount: Amount,
        *,
        payee: str,
        id: str,
        deadline: datetime | int,
        payer: str | None = None,
        id_scope: Literal["owner", "account"] = "owner",
        **options: Unpack[Options],
    ) -> Applied:
        """Reserves an amount until `deadline`, a datetime or milliseconds since 1970. `id` names the hold. A retry must
        have the same deadline. `id_scope` is as in `transfer`."""
        operations = self.operations.hold(amount, payee=payee, id=id, deadline=deadline, payer=payer, id_scope=id_scope)
        return submit(self.client, operations, **options)

    def post(
        self, hold: str, *, payer: str, amount: Amount | None = None, id: str | None = None, **options: Unpack[Options]
    ) -> Applied:
        """Pays out a hold, or `amount` of it, and releases the rest. Only the payee's owner can."""
        return submit(self.client, self.operations.post(hold, payer=payer, amount=amount, id=id), **options)

    def void(self, hold: str, *, payer: str, id: str | None = None, **options: Unpack[Options]) -> Applied:
        """Releases a hold. Before its deadline, only the payee's owner can, or the issuer if the payer is frozen."""
        return submit(self.client, self.operations.void(hold, payer=payer, id=id), **options)

    def refund(
        self, payment: str, *, owner: str, id: str, amount: Amount | None = None, **options: Unpack[Options]
    ) -> Applied:
        """Pays back `amount` of a transfer or a post, or all that has not been refunded. Only its payee's owner can.

        `payment` and `owner` are its id and the owner of that id, as in a statement: the payer's for a transfer, the
        spender for a draw, and the payee's for a post. `id` is that of the refund."""
        return submit(self.client, self.operations.refund(payment, owner=owner, id=id, amount=amount), **options)

    def close(self, account: str | None = None, *, id: str | None = None, **options: Unpack[Options]) -> Applied:
        """Closes an empty account permanently. Only its owner can."""
        return submit(self.client, self.operations.close(account, id=id), **options)

    def freeze(
        self,
        account: str,
        *,
        debits_only: bool = False,
        replace: bool = False,
        id: str | None = None,
        **options: Unpack[Options],
    ) -> Applied:
        """Stops payments from an account, and also those to it unless `debits_only` is set. Only the issuer can, and
        only in a namespace with controls. If `debits_only` replaces a full freeze, it warns unless `replace` is set."""
        operations = self.operations.freeze(account, debits_only=debits_only, replace=replace, id=id)
        return submit(self.client, operations, **options)

    def unfreeze(self, account: str, *, id: str | None = None, **options: Unpack[Options]) -> Applied:
        """Makes a frozen account active again."""
        return submit(self.client, self.operations.unfreeze(account, id=id), **options)

    def force_transfer(self, amount: Amount, *, payer: str, payee: str, id: str, **options: Unpack[Options]) -> Applied:
        """Pays from a frozen account. Only the issuer can, and `id` is among its ids. `memo` must state the reason."""
        if not quipu.as_bytes(options.get("memo") or "", "a memo").decode(errors="replace").strip():
            raise quipu.InvalidValue("a forced transfer needs a reason; pass it as memo")
        return submit(self.client, self.operations.force_transfer(amount, payer=payer, payee=payee, id=id), **options)

    def set_issuer(self, account: str | None, *, id: str | None = None, **options: Unpack[Options]) -> Applied:
        """Nominates the next issuer, or withdraws the nomination if `account` is None. Only the issuer can."""
        return submit(self.client, self.operations.set_issuer(account, id=id), **options)

    def accept_issuer(
        self, account: str | None = None, *, id: str | None = None, **options: Unpack[Options]
    ) -> Applied:
        """Makes the nominated account the issuer, and debits it by the amount issued. Only its owner can."""
        for _ in range(_TAKEOVER_ATTEMPTS - 1):
            try:
                return submit(self.client, self.operations.accept_issuer(account, id=id), **options)
            except quipu.Failed as failed:
                # Any payment from or to the issuer outdates the amount that was read.
                if failed.detail != "issuer_mismatch":
                    raise
        return submit(self.client, self.operations.accept_issuer(account, id=id), **options)

    def definition(self, at: int | str | date | None = None) -> AssetRecord | None:
        """The current issuer, the decimal places, the cap and the amount issued. None if the asset is not defined."""
        record: AssetRecord | None = self.client.find(self._path, at=quipu._checked_at(at))
        return record

    def balance(self, account: str, at: int | str | date | None = None) -> AccountRecord | None:
        """An account's balance and status, now or after the block `at`. None if it was never opened."""
        path = self._account_path(account)
        record: AccountRecord | None = self.client.find(path, at=quipu._checked_at(at))
        return record

    def statement(
        self,
        account: str,
        at: int | str | date | None = None,
        *,
        after: int | str | None = None,
        since: int | str | date | None = None,
        until: int | str | date | None = None,
        reverse: bool = False,
    ) -> Iterator[Posting]:
        """An account's postings up to one height, oldest first unless `reverse` is set. Raises `quipu.Refused` if it
        was never opened.

        `after` selects the blocks after that height. `since` (inclusive) and `until` (exclusive) are times as in
        `Client.history`."""
        start = None if quipu._checked_height(after, "after") is None else f"{after}.{_LAST_POSITION}"
        period = _period(since=since, until=until)
        path = f"{self._account_path(account)}/statement"
        if not quipu._checked_flag(reverse, "reverse"):
            return pages(self.client, path, "postings", at, after=start, **period)
        if after is not None and not str(after).isdecimal():
            raise quipu.InvalidValue("after must be a height, such as 7")
        # In reverse, the node's `after` would select the older blocks.
        postings = pages(self.client, path, "postings", at, reverse="true", **period)
        return takewhile(lambda posting: int(posting["version"]["height"]) > int(after or 0), postings)

    def statement_balances(
        self,
        account: str,
        at: int | str | date | None = None,
        *,
        since: int | str | date | None = None,
        until: int | str | date | None = None,
    ) -> tuple[str | None, str | None]:
        """The opening and the closing balance of a statement. Each is None if the node cannot tell."""
        path, period = f"{self._account_path(account)}/statement", _period(since=since, until=until)
        page = self.client.ask(path, at=quipu._checked_at(at), reverse="true", limit=1, **period)
        return page.get("opening_balance"), page.get("closing_balance")

    def accounts(self, owner: str | None = None, at: int | str | date | None = None) -> Iterator[AccountRecord]:
        """All accounts, or those of one owner, at one height."""
        named = None if owner is None else explicit_text((self._directory.owner(owner), None))
        return pages(self.client, f"{self._path}/accounts", "accounts", at, owner=named)

    def holds(self, account: str | None = None, at: int | str | date | None = None) -> Iterator[Hold]:
        """All open holds, or those from or to one account."""
        named = None if account is None else explicit_text(self._directory.account(account))
        return pages(self.client, f"{self._path}/holds", "holds", at, account=named)

    def allowances(self, account: str | None = None, at: int | str | date | None = None) -> Iterator[Allowance]:
        """All allowances, or those on one account, including those that have expired or are used up."""
        named = None if account is None else explicit_text(self._directory.account(account))
        return pages(self.client, f"{self._path}/allowances", "allowances", at, account=named)

    def instruction(self, owner: str, id: str) -> StoredInstruction | None:
        """The instruction for which an owner has used `id`, in any asset of the namespace. None if the id is unused."""
        parsed, id = self._directory.owner(owner), checked_name(id, "an id")
        stored: StoredInstruction | None = read_instruction(self.client, self.namespace, parsed, id)
        return stored

    def payments(
        self, payee: str | None = None, since: int | str | None = None, *, after: str | None = None
    ) -> Generator[tuple[Instruction, TransactionEvent]]:
        """Follows the applied payments of any kind, all or those to one account, each with its transaction. Like
        `Client.watch`, it starts at the block `since`, or at the next block after the first item is requested.
        `after` resumes after a transaction, and so after all of its payments."""
        account = None if payee is None else self._directory.account(payee)
        named = None if account is None else explicit_text(account)
        for event in self.client.watch(since, self.namespace, asset=self.name, account=named, after=after):
            if event[0] != "transaction" or event[1]["status"] != "applied":
                continue
            for found, put in _with_puts(event[1], self.namespace):
                # The text of an account depends on the membership at its block, so the bytes are compared.
                if found["asset"] == self.name and is_payment(found) and account in (None, put.payment()[1]):
                    yield found, event[1]

    def proven_balance(
        self,
        account: str,
        genesis: str | os.PathLike[str],
        *,
        at: int | str | date | None = None,
        max_age: float | None = None,
        trust: tuple[int | str, str] | None = None,
    ) -> ProvenBalance:
        """Fetches and verifies proofs of a balance, of the asset's definition and issuer, and of the namespace's
        policy. Raises `quipu.Wrong` if they do not prove it. The options are those of `quipu.verify_proof`.

        The node says whether a bare name is a member or an organisation. Give the prefix, or check `account`. If `at`
        is a time, the node also says which height that was: only the balance at `height` is proven."""
        proofs: list[bytes] = []

        def prove(namespace: str, key: bytes, at: Any = None, max_age: float | None = None) -> quipu.ProvenValue:
            # Half of the age is left for the delay and for the skew of clocks.
            proofs.append(self.client.proof(key, namespace, at, None if max_age is None else max_age / 2))
            height = None if quipu._is_time(at) else at
            return quipu.verify_proof(proofs[-1], genesis, key, namespace, at=height, max_age=max_age, trust=trust)

        parsed = self._directory.account(account)
        key = verify.encode(verify.RecordKey, ("account", (parsed, self.name)))
        policy = prove(SYSTEM_NAMESPACE, f"policy/{self.namespace}".encode())
        asset = prove(f"{self.namespace}.balance", asset_key(self.name))
        balance = prove(f"{self.namespace}.balance", key, at, quipu._checked_seconds(max_age, "max_age"))
        if policy.version is None or quipu.as_bytes(policy.value or b"") != ASSETS_POLICY:
            raise quipu.Wrong(f"the namespace {self.namespace} does not have the policy assets")
        if asset.value is None:
            raise quipu.Wrong(f"the asset {self.name!r} is not defined")
        # The definition has only the first issuer.
        later = prove(f"{self.namespace}.balance", issuer_key(self.name), balance.height)
        # Before the policy, the companion was an ordinary namespace, whose writers could put anything.
        since = int(policy.version["height"])
        if any(found.version and int(found.version["height"]) <= since for found in (asset, balance, later)):
            raise quipu.Wrong("it shows a record that was written before the namespace had its policy")
        issuer, decimals, _ = verify.decode(verify.Definition, quipu.as_bytes(asset.value))
        if later.value is None:
            proofs.pop()
        else:
            issuer = verify.decode(verify.Account, quipu.as_bytes(later.value))
        available = held = None
        if balance.value is not None:
            record = verify.decode(verify.Balance, quipu.as_bytes(balance.value))
            available, held = format_amount(record.available, decimals), format_amount(record.held, decimals)
        height, time = balance.height, balance.time
        return ProvenBalance(available, held, account_text(issuer), height, time, proofs, account_text(parsed))

    def _account_path(self, account: str) -> str:
        return f"{self._path}/accounts/{segment(explicit_text(self._directory.account(account)))}"


def _with_puts(transaction: TransactionEvent, namespace: str) -> Iterator[tuple[Instruction, InstructionPut]]:
    """The instructions in a namespace, each with its put. They are matched by id and order, because a gateway of
    release 0.5 removes the operations in other namespaces, and does not correct an instruction's `operation`."""
    records = (record for record in transaction["operations"] if record["namespace"] == namespace)
    puts = decode_puts([quipu.put(record["key"], record["value"]) for record in records if record["kind"] == "put"])
    for found in transaction.get("instructions", []):
        if found["namespace"] == namespace and (put := next((put for put in puts if put.id.id == found["id"]), None)):
            puts.remove(put)
            yield found, put


def _period(**times: int | str | date | None) -> dict[str, Any]:
    def bound(time: int | str | date, name: str) -> int | str:
        if not isinstance(time, datetime | int):
            return quipu._checked_bound(time, name)
        # Older nodes take milliseconds, but no text. No block is as old as the short numbers, so 0 selects the same.
        number = milliseconds(time, name)
        return 0 if isinstance(time, datetime) and number < _SMALLEST_MILLISECONDS else number

    return {name: bound(time, name) for name, time in times.items() if time is not None}
