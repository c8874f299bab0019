"""Detects a repeated instruction whose effect a later one has undone, such as a revocation before a new grant."""

import quipu
from quipu import verify
from quipu._instructions import InstructionPut, allowance_key, decode_puts, issuer_key
from quipu.responses import Operation


def find_undone(client: quipu.Client, operations: list[Operation]) -> str | None:
    """For a transaction that was applied earlier: says which of its allowances, freezes or nominations is undone."""
    namespaces = {fields[0] for _, fields in operations}
    last_puts = {}
    for put in decode_puts(operations):
        # Without a guard, the put may be ordinary data.
        if (key := replaced_record(put)) and f"{put.namespace}.balance" in namespaces:
            last_puts[put.namespace, key] = put
    for (_, key), put in last_puts.items():
        if change := _change_since(put, read_record(client, put, key)):
            # A nomination that its nominee has accepted has had its effect.
            is_nomination = put.kind == "nominate" and put.content
            if is_nomination and read_record(client, put, issuer_key(put.asset)) == _nominee(put):
                continue
            advice = "to make it again, give it a new id"
            return f"{put.id.id} was made earlier, but has since been undone: {change}; {advice}"
    return None


def read_record(client: quipu.Client, put: InstructionPut, key: bytes) -> bytes | None:
    """Reads a key of the namespace that has the balances for `put`."""
    entry = client.get(key, f"{put.namespace}.balance")
    return None if entry is None else bytes(quipu.as_bytes(entry["value"]))


def _nominee(put: InstructionPut) -> bytes | None:
    return None if put.content is None else bytes(verify.encode(verify.Account, put.content))


def replaced_record(put: InstructionPut) -> bytes | None:
    """The key of the record that an instruction sets or removes, whatever its value was."""
    if put.kind in ("nominate", "takeover"):
        return bytes(verify.encode(verify.RecordKey, ("nominee", put.asset)))
    if put.kind == "allow":
        return allowance_key(put.asset, put.content.account, put.content.spender)
    if put.kind in ("freeze", "close"):
        return bytes(verify.encode(verify.RecordKey, ("status", (put.subject(), put.asset))))
    return None


def _change_since(put: InstructionPut, stored: bytes | None) -> str | None:
    if put.kind == "freeze":
        status = None if stored is None else verify.decode(verify.AccountStatus, stored)
        return None if status == put.content.status else f"the status is now {status or 'active'}"
    if put.kind == "nominate":
        return None if stored == _nominee(put) else "the nominee has changed"
    if put.kind != "allow":
        return None
    grant = put.content.grant
    if stored is None:
        return "the allowance is now revoked" if grant else None
    # Draws lower the amount, so only a higher amount or another deadline shows a later grant.
    left, deadline = verify.decode(verify.Allowance, stored)
    return None if grant and deadline == grant.deadline and left <= grant.limit else "a later allowance is in force"
