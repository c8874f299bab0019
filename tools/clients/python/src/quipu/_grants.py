"""Replaces an allowance even while its spender draws.

A grant requires the allowance to be as it was read, or the spender could draw both the old and the new limit. So each
draw makes it fail. No draw can stop a revocation, so after such a failure the owner revokes, and then grants the new
limit less what has been drawn since the read.
"""

import logging
import secrets
from contextlib import suppress
from typing import Any

import quipu
from quipu import verify
from quipu._instructions import InstructionPut, combine, decode_puts
from quipu._submit import Options, submit, submit_unreviewed
from quipu.responses import Applied, Operation


def submit_grant(client: quipu.Client, operations: list[Operation], options: Options) -> Applied:
    """Submits the result of `AssetOperations.allow`. Returns the last transaction."""
    unchanged, grant, *guards = operations
    namespace, key, (_, record) = unchanged[1]
    try:
        return submit(client, operations, **options)
    except quipu.Failed as failed:
        if failed.operation != unchanged or failed.detail or record is None:
            raise
        seen = verify.decode(verify.Allowance, record)
        if not _is_drawn(client, namespace, key, seen):
            raise
    [put] = decode_puts([grant])
    # The grant goes along for two reasons. If the ledger refuses it, the old allowance stays. And it uses up the
    # caller's id, so a repetition of the call grants nothing.
    present = quipu.require(key, "present", namespace)
    revoked = submit_unreviewed(client, combine(present, grant, _with_limit(put, None), guards), options)
    try:
        last = _allowance_before(client, namespace, key, (int(revoked["height"]), int(revoked["position"])))
        if last is None:
            raise quipu.BadResponse("the allowance is revoked, but the node does not say what was left; grant it again")
        rest = put.content.grant.limit - max(0, seen.left - last.left)
        if rest <= 0:
            return revoked
        return submit(client, quipu.require(key, "absent", namespace), _with_limit(put, rest), guards, **options)
    except Exception:
        logging.getLogger("quipu").warning("the allowance has been revoked, and the new grant may not have followed")
        raise


def _is_drawn(client: quipu.Client, namespace: str, key: bytes, seen: Any) -> bool:
    """Whether draws explain how the allowance differs from `seen`."""
    # A node that refuses this read could not say what was left after the revocation either.
    with suppress(quipu.Refused):
        now = _allowance_before(client, namespace, key, None)
        return now is not None and now.deadline == seen.deadline and now.left < seen.left
    return False


def _allowance_before(client: quipu.Client, namespace: str, key: bytes, place: tuple[int, int] | None) -> Any:
    """The allowance just before the transaction at `place`, or now. A read at a height would miss the draws in the
    transaction's own block."""
    for change in client.history(key, namespace, reverse=True):
        if place is None or (int(change["version"]["height"]), int(change["version"]["position"])) < place:
            value = change["value"]
            return None if value is None else verify.decode(verify.Allowance, quipu.as_bytes(value))
    return None


def _with_limit(put: InstructionPut, limit: int | None) -> Operation:
    """The grant `put` with a new id and another limit. None makes it a revocation."""
    grant = None if limit is None else put.content.grant._replace(limit=limit)
    id = verify.encode(verify.InstructionId, (put.id.owner, f"allow-{secrets.token_hex(16)}"))
    action = "allow", put.content._replace(grant=grant)
    return quipu.put(id, verify.encode(verify.Instruction, (put.asset, action)), put.namespace)
