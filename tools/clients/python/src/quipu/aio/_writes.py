"""Records what each call has signed and sent, so that the caller can learn the outcome after a cancellation.

The record is not part of the exception: `asyncio.timeout` and `TaskGroup` replace or drop a `CancelledError`.
"""

import copy
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial

import quipu
from quipu import verify
from quipu._intents import Aborted, InDoubt, IntentRun
from quipu.aio._bridge import T, run
from quipu.aio._transport import Runtime
from quipu.responses import Operation, Result


@dataclass(frozen=True, eq=False)
class Write:
    """A transaction or an intent that may have reached a node."""

    id: str
    operations: list[Operation] = field(repr=False)  # as signed: with declared reads, and with the buckets of keys
    signed: bytes | None = field(repr=False)  # for `Client.send`; None for an intent
    _resolve: Callable[[bool], Result | None] = field(repr=False)

    async def outcome(self, *, resend: bool = False) -> Result | None:
        """Waits for the result, whose `status` is "applied" or "failed". None means that the transaction has expired
        without reaching the chain. `resend` sends the same bytes again, instead of waiting for that.

        An intent is always carried to its end, which releases its locks. If the outcome stays unknown, this raises
        `quipu.Unsettled` or `InDoubt`, and can be called again. Call it only after the writing call has ended."""
        return await run(Recorder(()), partial(self._resolve, resend))


_lists: ContextVar[tuple[list[Write], ...]] = ContextVar("writes", default=())


@contextmanager
def track_writes() -> Iterator[list[Write]]:
    """Lists the writes of the calls in this block, and in the tasks that it creates.

    Each call, and each transaction of `submit_many`, has at most one entry. It has none if it has sent nothing, or has
    raised an error which says that it had no effect."""
    writes: list[Write] = []
    token = _lists.set((*_lists.get(), writes))
    try:
        yield writes
    finally:
        _lists.reset(token)


async def call(function: Callable[[], T]) -> T:
    """Runs one call of the blocking client, and records its write."""
    recorder = Recorder(_lists.get())
    try:
        return await run(recorder, function)
    except (quipu.Unsettled, InDoubt):
        raise
    except quipu.Error:
        recorder.replace(None)
        raise


class Recorder(Runtime):
    """Keeps only the last write of a call. The call has given up the earlier ones, so sending one of them again could
    apply the operations twice."""

    def __init__(self, lists: tuple[list[Write], ...]) -> None:
        self._lists, self._is_relaying = lists, False
        self._last: Write | None = None

    def replace(self, write: Write | None) -> None:
        for writes in self._lists:
            if self._last and self._last in writes:
                writes.remove(self._last)
            if write:
                writes.append(write)
        self._last = write

    def sending(self, client: quipu.Client, signed: bytes) -> None:
        if self._lists and not self._is_relaying:
            signed = bytes(signed)
            resolve = partial(_transaction_outcome, client, signed)
            self.replace(Write(quipu.transaction_id(signed), quipu._operations_of(signed), signed, resolve))

    @contextmanager
    def relaying(self, intent: IntentRun) -> Iterator[None]:
        self.replace(Write(intent.id, intent.operations(), None, lambda _: _intent_outcome(intent)))
        self._is_relaying = True
        try:
            yield
        finally:
            self._is_relaying = False


def _intent_outcome(intent: IntentRun) -> Result:
    try:
        return intent.resume(quipu.PATIENCE)
    except Aborted as aborted:
        return aborted.result


def _transaction_outcome(client: quipu.Client, signed: bytes, resend: bool) -> Result | None:
    client = copy.copy(client)
    client._is_impatient = False
    try:
        if resend:
            with suppress(quipu.Refused):  # which says nothing about the first attempt
                return client.send(signed)
        return _await_inclusion(client, signed)
    except quipu.Failed as failed:
        return failed.result
    except (quipu.Refused, quipu.Unreachable, quipu.BadResponse) as error:
        raise quipu._unsettled(signed, error) from error


def _await_inclusion(client: quipu.Client, signed: bytes) -> Result | None:
    """Polls until the chain has the transaction, or a block that is later than its expiry."""
    expires_at = verify.decode(verify.TransactionBody, signed[:-64]).expires_at
    remaining = expires_at / 1000 - max(time.time(), client.chain_time)
    backoff = quipu._Backoff(max(0, remaining) + quipu.PATIENCE)
    while True:
        # The time is read first, so the lookup covers every block in which the transaction was valid.
        has_expired = any(int(block["time"]) > expires_at for block in client.ask("/v1/blocks", limit=1)["blocks"])
        try:
            record = client.transaction(quipu.transaction_id(signed))
        except quipu.Refused as refused:
            # A node that has pruned blocks cannot say that the chain lacks it, but it may still arrive.
            if refused.code != "not_known_here" or has_expired:
                raise
            record = None
        if record:
            if client._verifies():
                record["certified"] = False  # no receipt has been verified
            return record
        if has_expired:
            return None
        if time.time() * 1000 > expires_at:
            client._reset_expiry_basis()  # makes an idle chain add a block
        if not backoff.wait():
            raise quipu._unsettled(signed, "the chain has no block after its expiry")
