"""The asynchronous client of one ledger."""

import asyncio
import os
import ssl
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Literal, Self

import quipu
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from quipu import assets, policies
from quipu.aio._bridge import wait as await_result
from quipu.aio._wrapper import Wrapper, coroutine, iterator
from quipu.aio._writes import call
from quipu.responses import Data, Operation, Result


class Signer(quipu.Signer):
    """A `quipu.Signer` with an asynchronous callback, which is cancelled together with its call."""

    def __init__(self, public_key: Data, sign: Callable[[bytes], Awaitable[bytes | bytearray | memoryview]]) -> None:
        if not callable(sign):
            raise quipu.InvalidType(f"sign must be an async function, not {type(sign).__name__}")
        super().__init__(public_key, lambda message: await_result(sign(message)))


class _ThreadSigner(quipu.Signer):
    """Runs a blocking signer on a thread, through its `sign` method, which a subclass may override."""

    def __init__(self, signer: quipu.Signer) -> None:
        super().__init__(quipu.public_key(signer), signer.sign)
        self._signer = signer

    def sign(self, data: bytes) -> bytes:
        return await_result(asyncio.to_thread(self._signer.sign, data))


class Client(Wrapper[quipu.Client]):
    """`quipu.Client` for the tasks of one event loop. Calls beyond `concurrency` wait for their turn."""

    def __init__(
        self,
        *nodes: str | list[str] | tuple[str, ...],
        key: Ed25519PrivateKey | quipu.Signer | None = None,
        network: str | None = None,
        token: str | None = None,
        ca: str | os.PathLike[str] | None = None,
        timeout: float = 20,
        genesis: str | os.PathLike[str] | None = None,
        concurrency: int = 256,
        strict_namespaces: bool = False,
    ) -> None:
        if type(concurrency) is not int or concurrency < 1:
            raise quipu.InvalidValue(f"concurrency must be a whole number from 1, not {concurrency!r}")
        if isinstance(key, quipu.Signer) and not isinstance(key, Signer):
            key = _ThreadSigner(key)
        blocking = quipu.Client(
            *nodes,
            key=key,
            network=network,
            token=token,
            ca=ca,
            timeout=timeout,
            genesis=genesis,
            strict_namespaces=strict_namespaces,
        )
        super().__init__(blocking, asyncio.Semaphore(concurrency))

    @classmethod
    def from_folder(
        cls, folder: str | os.PathLike[str], *, key: Ed25519PrivateKey | quipu.Signer | None = None, **options: Any
    ) -> Self:
        """`quipu.Client.from_folder`. It is no coroutine: it blocks while it asks the local nodes for their status."""
        urls, defaults = quipu._read_folder(folder, key)
        client = cls(*urls, **defaults | options)
        with client._blocking as blocking:  # a task cannot reuse these connections
            blocking._find_running(folder)
        return client

    @property
    def headers(self) -> dict[str, str]:
        """The headers of every request. Change `Authorization` to renew a token."""
        return self._blocking.headers

    @property
    def tls(self) -> ssl.SSLContext:
        """The settings for new HTTPS connections, such as a client certificate."""
        return self._blocking.tls

    async def close(self) -> None:
        """Closes the idle connections. A later request opens a new one."""
        self._blocking.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    network = coroutine(quipu.Client.network)
    network_id = coroutine(quipu.Client.network_id)
    sign = coroutine(quipu.Client.sign)
    send = coroutine(quipu.Client.send)
    submit = coroutine(quipu.Client.submit)
    declare_reads = coroutine(quipu.Client.declare_reads)
    transaction = coroutine(quipu.Client.transaction)
    receipt = coroutine(quipu.Client.receipt)
    proof = coroutine(quipu.Client.proof)
    get = coroutine(quipu.Client.get)
    scan = iterator(quipu.Client.scan)
    history = iterator(quipu.Client.history)
    watch = iterator(quipu.Client.watch)
    submit_instructions = coroutine(assets.submit)
    list_assets = iterator(assets.list_assets)
    read_governance = coroutine(policies.read_governance)

    async def submit_many(
        self,
        transactions: Iterable[Operation | Iterable[Operation]],
        *,
        window: int = 32,
        memo: Data = b"",
        lifetime: float | None = None,
        wait: Literal["committed", "certified", "none"] = "committed",
        precheck: bool = False,
    ) -> list[Result | quipu.Error]:
        """`quipu.Client.submit_many`, with tasks instead of threads."""

        def submit(*operations: Operation, **options: Any) -> Result:
            return await_result(self.submit(*operations, **options))

        prepare = partial(self._blocking._pipeline, transactions, window, memo, lifetime, wait, precheck)
        pipeline = await self._call(prepare)
        async with asyncio.TaskGroup() as workers:
            for _ in pipeline.outcomes[:window]:
                workers.create_task(call(partial(pipeline.work, submit)))
        return list(pipeline.results())


def blocking_client(client: Client) -> quipu.Client:
    if not isinstance(client, Client):
        kind = type(client)
        raise quipu.InvalidType(f"client must be quipu.aio.Client(URL), not {kind.__module__}.{kind.__name__}")
    return client._blocking
