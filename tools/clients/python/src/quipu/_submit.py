"""Submits transactions with asset instructions so that repeating one has no further effect."""

import inspect
from typing import Any, Literal, TypedDict, Unpack

import quipu
from quipu._asset_state import AssetReader
from quipu._instructions import Operations, combine, decode_puts, guarded_issuer, issuer_guard
from quipu._owners import Owner, explicit_text, segment
from quipu._review import Review, is_of_former_issuer
from quipu._undone import find_undone
from quipu.responses import Applied, Operation, Result

# The id may have paid exactly this, in a transaction with other writes, so the advice is not simply to change it.
_ID_USED = "the owner has already used this id; look up its instruction, because a new id could pay twice"
_NEEDS_LEVEL = "this action needs protocol level {}; ask the administrators to run `quipu network upgrade`"
_ALLOWANCE_CHANGED = (
    "the allowance has changed since it was read; look at what is left before you replace it, "
    "or revoke it first, which no draw can prevent"
)
# How often one call renews an issuer guard. Each renewal follows a take-over.
_MOST_RENEWALS = 4


class Options(TypedDict, total=False):
    """The options of `Client.submit`. The outcome is always awaited."""

    memo: str | bytes
    lifetime: float | None
    wait: Literal["committed", "certified"]
    lock_timeout: float | None
    precheck: bool


def refuse_asyncio(client: object, counterpart: str) -> None:
    """Names the `counterpart` in `quipu.aio` if an asynchronous client was passed to blocking code."""
    if inspect.iscoroutinefunction(getattr(client, "network_id", None)):
        raise quipu.InvalidType(f"this needs a blocking client; with asyncio, use quipu.aio.{counterpart}")


def submit(client: quipu.Client, *parts: Operations, **options: Unpack[Options]) -> Applied:
    """Submits `combine(*parts)` as one atomic transaction. A refusal raises `quipu.Failed`, which has the `detail`.

    If one earlier transaction has applied the same instructions, and all other puts and deletes, the result is that
    transaction with `repeated` set. So after any error, and after a crash, it is safe to make the same call again.
    The call raises instead if a later transaction has undone its change to an allowance, a freeze or a nominee.

    What `quipu tx apply` would warn of is logged, and listed in the result's `warnings`."""
    refuse_asyncio(client, "Client.submit_instructions")
    if options.get("wait", "committed") not in ("committed", "certified"):
        raise quipu.InvalidValue('wait must be "committed" or "certified"; use Client.submit to not wait')
    operations = combine(*parts)
    review = Review(client, operations)
    return review.report(submit_unreviewed(client, operations, options))


def submit_unreviewed(client: quipu.Client, operations: list[Operation], options: Options) -> Applied:
    """`submit` without its warnings, for the result of `combine`."""
    try:
        result = _submit_with_current_issuers(client, operations, options)
    except quipu.PrecheckFailed:
        # The first call may have made a rule or a condition false for its repetition.
        earlier = _find_earlier(client, operations)
        if earlier and options.get("wait") == "certified":
            if client._verifies():
                earlier = _prove_earlier(client, earlier["id"], operations)
            elif earlier["id"] is not None:
                client.receipt(earlier["id"])  # waits for a certificate
        if earlier and (undone := find_undone(client, operations)):
            raise quipu.PrecheckFailed("id_used", undone) from None
        if earlier:
            return earlier
        raise
    except quipu.Failed as failed:
        if failed.detail == "malformed" and failed.operation:
            if (puts := decode_puts([failed.operation])) and puts[0].level() > 1:
                raise _explained(failed, _NEEDS_LEVEL.format(puts[0].level()), operations) from None
        if _repeats_former_issuer(client, operations, failed):
            failed.detail = failed.result["detail"] = "id_used"
        # Not only after `id_used`: a repeated transaction can fail earlier, at a condition that it has made false.
        may_repeat = failed.detail == "id_used" or failed.result["reason"] == "requirement_failed"
        if may_repeat and (earlier := _find_earlier(client, operations)):
            if options.get("wait") == "certified":
                if client._verifies():
                    earlier = _prove_earlier(client, earlier["id"], operations)
                elif not failed.result["certified"]:
                    client.receipt(failed.result["id"])  # waits for a certificate, which covers all earlier blocks too
            if earlier and (undone := find_undone(client, operations)):
                failed.result["detail"] = "id_used"
                raise _explained(failed, undone, operations) from None
            if earlier:
                return earlier
        elif failed.detail != "id_used":
            if failed.result["reason"] == "requirement_failed" and failed.operation and not failed.detail:
                if any(put.replaces(failed.operation) for put in decode_puts(operations)):
                    raise _explained(failed, _ALLOWANCE_CHANGED, operations) from None
            raise
        raise _explained(failed, _ID_USED, operations) from None
    return {"id": result["id"], "height": result["height"], "position": result["position"], "repeated": False}


def _submit_with_current_issuers(client: quipu.Client, operations: list[Operation], options: Options) -> Result:
    """Submits, and signs again if an issuer guard is outdated. That needs no proof of the failure, because the
    instructions keep their ids."""
    for _ in range(_MOST_RENEWALS):
        try:
            return client.submit(operations, **options)
        except quipu.Failed as failed:
            cause = [failed.operation] if failed.operation else []
            if not (puts := [put for put in decode_puts(operations) if guarded_issuer(cause, put)]):
                raise
            namespace, name, former = puts[0].namespace, puts[0].asset, guarded_issuer(cause, puts[0])
            asset = AssetReader(client, namespace, name).current()
            if asset is None or asset.later_issuer in (None, former):
                raise
            # With a new guard, an issue would spend the former issuer's own money.
            if any(put.kind in ("transfer", "draw") and put.content.payer == former for put in puts):
                raise _explained(failed, "the payer is no longer the asset's issuer", operations) from None
            operations = [issuer_guard(namespace, name, asset.issuer) if old in cause else old for old in operations]
    return client.submit(operations, **options)


def _repeats_former_issuer(client: quipu.Client, operations: list[Operation], failed: quipu.Failed) -> bool:
    """Whether the ledger has refused a payment of a former issuer that exists. It checks the signer before the id."""
    puts = decode_puts([failed.operation]) if failed.operation and failed.detail == "not_owner" else []
    return any(
        is_of_former_issuer(client, operations, put) and read_instruction(client, put.namespace, *put.id)
        for put in puts
    )


def _explained(failed: quipu.Failed, message: str, operations: list[Operation]) -> quipu.Failed:
    result = failed.result.copy()
    result["detail_message"] = message
    return quipu.Failed(result, operations)


def read_instruction(client: quipu.Client, namespace: str, owner: Owner, id: str) -> Any:
    """The stored instruction with this id, or None."""
    return client.find(f"/v1/instructions/{segment(namespace)}/{segment(explicit_text((owner, None)))}/{segment(id)}")


def _find_earlier(client: quipu.Client, operations: list[Operation]) -> Applied | None:
    """Finds the transaction that stored the instructions among `operations`, if it also made all their other writes."""
    first = None
    unmatched = {index: operation for index, operation in enumerate(operations) if operation[0] != "require"}
    for put in decode_puts(operations):
        try:
            stored = read_instruction(client, put.namespace, *put.id)
        except quipu.Refused as refused:
            if refused.code in ("wrong_policy", "no_route"):
                continue  # ordinary data
            raise
        first, (_, (_, _, value)) = first or stored, unmatched.pop(put.operation)
        if stored is None or stored["value"] != value.hex() or stored["version"] != first["version"]:
            return None
        # The transaction shows all other writes at once. Only without its block is each instruction read.
        if first["transaction"] is not None:
            break
    if first is None or unmatched and not _has_written(client, first["transaction"], list(unmatched.values())):
        return None
    height, position = first["version"]["height"], first["version"]["position"]
    return {"id": first["transaction"], "height": height, "position": position, "repeated": True}


def _prove_earlier(client: quipu.Client, id: str | None, operations: list[Operation]) -> Applied | None:
    """The transaction `id`, if its receipt proves that it has made all the writes among `operations`."""
    receipt = None if id is None else client._verified_receipt(id, quipu.PATIENCE)
    if receipt is None or receipt.outcome[0] != "applied":
        return None
    if not all(write in receipt.transaction.body.operations for write in operations if write[0] != "require"):
        return None
    return {"id": id, "height": str(receipt.place[0]), "position": str(receipt.place[1]), "repeated": True}


def _has_written(client: quipu.Client, id: str | None, writes: list[Operation]) -> bool:
    record = None if id is None else client.transaction(id)
    done = [
        quipu.put(write["key"], write["value"], write["namespace"])
        if write["kind"] == "put"
        else quipu.delete(write["key"], write["namespace"])
        for write in (record["operations"] if record else [])
        if write["kind"] != "require"
    ]
    return all(write in done for write in writes)
