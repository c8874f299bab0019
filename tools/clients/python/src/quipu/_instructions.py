"""Asset instructions as operations, their guards, and what a receipt proves about them. Nothing here needs a node.

An instruction has its amount in the smallest unit, and the same bytes could be put into an ordinary namespace. Two
`require` operations, the guards, therefore state the namespace's policy and the asset's definition. If the asset has
been taken over, a third guard states its current issuer.
"""

import os
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple, TypeAlias

import quipu
from quipu import verify
from quipu._amounts import format_amount
from quipu._owners import Account, Owner, account_text, owner_text
from quipu.responses import Instruction, Operation

Operations: TypeAlias = Operation | Iterable[Operation]

SYSTEM_NAMESPACE = "quipu.system"
ASSETS_POLICY: bytes = verify.encode(verify.Policy, "assets")


def asset_key(asset: str) -> bytes:
    """The key of an asset's definition in the companion namespace."""
    return bytes(verify.encode(verify.RecordKey, ("asset", asset)))


def issuer_key(asset: str) -> bytes:
    """The key of the current issuer. It is absent until the asset is taken over."""
    return bytes(verify.encode(verify.RecordKey, ("issuer", asset)))


def allowance_key(asset: str, account: Account, spender: Owner) -> bytes:
    return bytes(verify.encode(verify.RecordKey, ("allowance", (account, asset, spender))))


def guards(namespace: str, asset: str, definition: Any, later_issuer: Account | None) -> list[Operation]:
    value = verify.encode(verify.Definition, definition)
    required = quipu.require(asset_key(asset), {"value": value}, f"{namespace}.balance")
    issuer = [issuer_guard(namespace, asset, later_issuer)] if later_issuer else []
    return [_policy_guard(namespace), required, *issuer]


def issuer_guard(namespace: str, asset: str, issuer: Account) -> Operation:
    return quipu.require(issuer_key(asset), {"value": verify.encode(verify.Account, issuer)}, f"{namespace}.balance")


def _policy_guard(namespace: str) -> Operation:
    return quipu.require(f"policy/{namespace}", {"value": ASSETS_POLICY}, SYSTEM_NAMESPACE)


def combine(*parts: Operations) -> list[Operation]:
    """Joins operations, and lists of them, into one transaction. Each guard comes once, at the end, so that a refusal
    names the instruction that caused it. A take-over changes the issuer, so its asset gets no issuer guard."""
    operations: list[Operation] = quipu._flattened(parts)
    puts = decode_puts(operations)
    for takeover in (put for put in puts if put.kind == "takeover"):
        operations = [operation for operation in operations if not guarded_issuer([operation], takeover)]
    found = [
        guard
        for put in {(put.namespace, put.asset): put for put in puts}.values()
        if (definition := _guarded_definition(operations, put)) is not None
        for guard in guards(put.namespace, put.asset, definition, guarded_issuer(operations, put))
    ]
    found = list(dict.fromkeys(found))
    return [operation for operation in operations if operation not in found] + found


class InstructionPut(NamedTuple):
    """A put that decodes as an instruction. `content` has the fields of the action."""

    operation: int
    namespace: str
    id: Any
    asset: str
    kind: Any
    content: Any

    def payment(self) -> tuple[Account | None, Account | None, int | None]:
        """The payer, the payee and the amount, as far as the action has them."""
        if self.kind == "takeover":
            return self.content.to, self.content.from_, self.content.issued
        if self.kind == "allow":
            return None, None, self.content.grant and self.content.grant.limit
        fields = getattr(self.content, "payment", self.content)
        return getattr(fields, "payer", None), getattr(fields, "payee", None), getattr(fields, "amount", None)

    def subject(self) -> Any:
        """The one account of an action that moves no money."""
        if self.kind in ("open", "close", "nominate"):
            return self.content
        return self.content.issuer if self.kind == "define" else getattr(self.content, "account", None)

    def level(self) -> int:
        """The protocol level that the action needs. Only those of level 1 can be part of an intent."""
        return 1 if self.kind in verify.LEVEL_1_ACTIONS else 6 if self.kind in ("allow", "draw") else 4

    def replaces(self, operation: Operation) -> bool:
        """Whether `operation` is a condition on the allowance that this instruction writes."""
        if self.kind != "allow" or operation[0] != "require":
            return False
        key = allowance_key(self.asset, self.content.account, self.content.spender)
        return operation[1][:2] == (f"{self.namespace}.balance", key)


def decode_puts(operations: Sequence[Operation]) -> list[InstructionPut]:
    puts = []
    for index, (kind, (namespace, key, *rest)) in enumerate(operations):
        if kind == "put" and (id := _decoded(verify.InstructionId, key)):
            if instruction := _decoded(verify.Instruction, rest[0]):
                action, content = instruction.action
                puts.append(InstructionPut(index, namespace, id, instruction.asset, kind_name(action), content))
    return puts


def kind_name(action: str) -> str:
    """The HTTP API's name for one of the verifier's actions."""
    return "takeover" if action == "take_over" else action


def _decoded(kind: Any, data: bytes) -> Any:
    try:
        return verify.decode(kind, data)
    except quipu.Wrong:
        return None


def _guarded_definition(operations: Sequence[Operation], put: InstructionPut) -> Any:
    """The asset's definition, if the transaction has both guards."""
    if _policy_guard(put.namespace) not in operations:
        return None
    return _required(operations, (f"{put.namespace}.balance", asset_key(put.asset)), verify.Definition)


def guarded_issuer(operations: Sequence[Operation], put: InstructionPut) -> Any:
    """The account of the first issuer guard for the asset of `put`, or None."""
    return _required(operations, (f"{put.namespace}.balance", issuer_key(put.asset)), verify.Account)


def _required(operations: Sequence[Operation], record: tuple[str, bytes], encoding: Any) -> Any:
    """The first value that is required of a namespace and key, and that decodes."""
    for kind, (namespace, key, *rest) in operations:
        if kind == "require" and (namespace, key) == record and rest[0][0] == "value":
            if value := _decoded(encoding, rest[0][1]):
                return value
    return None


def instructions_in(operations: Sequence[Operation]) -> list[Instruction]:
    """The puts that decode as instructions. This says what they ask for, not that they took effect.

    Without both guards, `amount`, `decimals` and `issuer` are None: the put may be ordinary data."""
    conditions = [operation for operation in operations if operation[0] == "require"]
    return [_describe(put, conditions) for put in decode_puts(operations)]


def is_payment(instruction: Instruction) -> bool:
    return instruction["kind"] in ("transfer", "post", "order", "refund", "takeover") and bool(instruction["units"])


def _describe(put: InstructionPut, conditions: list[Operation]) -> Instruction:
    payer, payee, units = put.payment()
    account, definition = put.subject(), _guarded_definition(conditions, put)
    issuer = put.content.from_ if put.kind == "takeover" else guarded_issuer(conditions, put)
    cap = put.content.cap if put.kind == "define" else None
    described: Instruction = {
        "operation": str(put.operation),
        "namespace": put.namespace,
        "owner": owner_text(put.id.owner),
        "id": put.id.id,
        "kind": "unfreeze" if put.kind == "freeze" and put.content.status is None else put.kind,
        "asset": put.asset,
        "account": None if account is None else account_text(account),
        "from": None if payer is None else account_text(payer),
        "to": None if payee is None else account_text(payee),
        "amount": format_amount(units, definition.decimals) if units and definition else None,
        "units": None if units is None else str(units),
        "deadline": str(put.content.deadline) if put.kind == "hold" else None,
        "hold": getattr(put.content, "hold", None),
        "decimals": str(definition.decimals) if definition else None,
        "issuer": account_text(issuer or definition.issuer) if definition else None,
        "cap": None if cap is None else format_amount(cap, put.content.decimals),
        "text": "",
    }
    if put.kind in ("freeze", "close"):
        described["status"] = "closed" if put.kind == "close" else put.content.status or "active"
    if put.kind == "refund":
        owner, described["original"] = put.content.original
        described["original_owner"] = owner_text(owner)
    if put.kind == "draw":
        described["kind"], described["spender"] = "transfer", described["owner"]
    if put.kind == "allow":
        described["spender"] = owner_text(put.content.spender)
        if put.content.grant:
            described["deadline"] = str(put.content.grant.deadline)
        else:
            described["kind"] = "revoke"
    described["text"] = _words(put, described)
    return described


def _words(put: InstructionPut, fields: Instruction) -> str:
    units = int(fields["units"] or 0)
    amount = format_amount(units, int(fields["decimals"])) if fields["decimals"] else f"{units} of the smallest unit of"
    names = put.asset, fields["account"], fields["from"], fields["to"], fields["hold"], fields["id"], fields["issuer"]
    asset, account, payer, payee, hold, own_id, issuer = (verify.name_text(name or "") for name in names)
    route = f"{asset} from {payer} to {payee}"
    match put.kind:
        case "define":
            cap = f" and a cap of {fields['cap']}" if fields["cap"] else ""
            action = f"definition of {asset} with {put.content.decimals} decimal places{cap}"
        case "open":
            action = f"opening of the account {account} in {asset}"
        case "transfer":
            action = f"{'issue' if payer == issuer else 'payment'} of {amount} {route}"
        case "hold":
            action = f"hold of {amount} {route}, not yet paid"
        case "post":
            action = f"payment of {amount} {route} out of the hold {hold}"
        case "freeze":
            changes = {"frozen": "freezing of", "debits_frozen": "freezing of debits from", "active": "unfreezing of"}
            action = f"{changes[fields['status']]} the account {account} in {asset}"
        case "order":
            action = f"payment of {amount} {route}, ordered by the issuer"
        case "close":
            action = f"closing of the account {account} in {asset}"
        case "refund":
            action = f"refund of {amount} {route} for the payment {verify.name_text(fields['original'])}"
        case "nominate" if put.content is None:
            action = f"withdrawal of the nomination of an issuer of {asset}"
        case "nominate":
            action = f"nomination of {account} as the issuer of {asset}"
        case "takeover":
            action = f"change of the issuer from {payee} to {payer}, with {amount} {asset} issued"
        case "allow":
            change = f"allowance of {amount}" if put.content.grant else "revocation of the allowance in"
            action = f"{change} {asset} for {verify.name_text(fields['spender'])} on the account {account}"
        case "draw":
            action = f"payment of {amount} {route}, drawn by {verify.name_text(fields['spender'])}"
        case _:
            action = f"release of the hold {hold} in {route}, without payment"
    unguarded = "; the transaction does not show that this namespace enforces assets"
    basis = f", issuer {issuer}" if issuer else unguarded
    return f"{action} (id {own_id}, namespace {put.namespace}{basis})"


class ProvenPayments(NamedTuple):
    """What a receipt proves about assets. `str()` says it in words, with one line for each instruction."""

    id: str
    height: int
    applied: bool
    payments: list[Instruction]  # the transfers, posts, orders, refunds and take-overs that are proven to have paid
    instructions: list[Instruction]  # all that the transaction asked for, proven or not

    def __str__(self) -> str:
        def verdict(instruction: Instruction) -> str:
            if not self.applied:
                return "refused, without effect"
            return "proven" if instruction["issuer"] else "not proven"

        lines = [f"{verdict(instruction)}: {instruction['text']}" for instruction in self.instructions]
        return "\n".join(lines) or "the transaction has no asset instruction"


def verify_payments(
    receipt: bytes, genesis: str | os.PathLike[str], trust: tuple[int | str, str] | None = None
) -> ProvenPayments:
    """Verifies a receipt like `quipu.verify_receipt`, and says what it proves to have been paid.

    Any writer can define an asset, so check the `namespace`, `asset` and `issuer` of a payment, besides `to`."""
    proven = quipu.verify_receipt(receipt, genesis, trust)
    applied = proven.outcome[0] == "applied"
    instructions = instructions_in(proven.transaction.body.operations)
    effective = [found for found in instructions if applied and found["issuer"]]
    payments = [found for found in effective if is_payment(found)]
    return ProvenPayments(proven.transaction.id.hex(), proven.place[0], applied, payments, instructions)
