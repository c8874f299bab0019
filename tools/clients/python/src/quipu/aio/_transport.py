"""Sockets and pauses that suspend the task. HTTP, proxies and redirects remain the work of urllib and `http.client`."""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import quipu
from quipu.aio._bridge import T, wait


class Runtime(quipu._Runtime):
    def sleep(self, seconds: float) -> None:
        wait(asyncio.sleep(seconds))

    def connect(self, connection: Any) -> None:
        # `http.client` opens its socket and starts TLS through these two attributes.
        connection._create_connection = _connect
        if context := getattr(connection, "_context", None):
            connection._context = SimpleNamespace(wrap_socket=partial(_Socket.start_tls, context=context))
        connection.connect()


def _connect(address: tuple[str, int], timeout: float, _source: object) -> "_Socket":
    """Tries each address of a host for `timeout` seconds."""
    loop = asyncio.get_running_loop()
    try:
        found = socket.getaddrinfo(*address, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        found = wait(loop.getaddrinfo(*address, type=socket.SOCK_STREAM))  # on a thread of the loop's executor
    failure = OSError(f"{address[0]} has no address")
    for family, _, _, _, target in found:
        try:
            return _Socket(family).open(target, timeout)
        except OSError as error:
            failure = error
    raise failure


class _Socket(socket.socket):
    """A non-blocking socket whose `sendall` and `recv_into`, which are all that `http.client` uses, seem to block."""

    _timeout: float | None = None
    _tls: ssl.SSLObject | None = None

    def open(self, address: Any, timeout: float) -> "_Socket":
        try:
            self.setblocking(False)
            self.settimeout(timeout)
            self._wait(asyncio.get_running_loop().sock_connect, address)
        except BaseException:
            self.close()
            raise
        return self

    def start_tls(self, context: ssl.SSLContext, server_hostname: str) -> "_Socket":
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_hostname)
        self._complete(self._tls.do_handshake)
        return self

    def settimeout(self, value: float | None, /) -> None:
        self._timeout = value

    def sendall(self, data: Any, flags: int = 0, /) -> None:
        if self._tls is None:
            return self._send(data)
        rest = memoryview(data)
        while rest:
            rest = rest[self._complete(partial(self._tls.write, rest)) :]

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        size = min(len(buffer), 2**16)
        try:
            data = self._receive(size) if self._tls is None else self._complete(partial(self._tls.read, size))
        except ssl.SSLEOFError:
            return 0  # as in `ssl.SSLSocket`; the caller detects a response that is cut off
        buffer[: len(data)] = data
        return len(data)

    def _complete(self, operation: Callable[[], T]) -> T:
        """Exchanges TLS records until `operation` succeeds."""
        while True:
            try:
                result = operation()
                break
            except ssl.SSLWantReadError:
                pass
            self._send(self._outgoing.read())
            if data := self._receive(2**16):
                self._incoming.write(data)
            else:
                self._incoming.write_eof()
        self._send(self._outgoing.read())
        return result

    def _send(self, data: bytes) -> None:
        if data:
            self._wait(asyncio.get_running_loop().sock_sendall, data)

    def _receive(self, size: int) -> bytes:
        wait(asyncio.sleep(0))  # `sock_recv` lets no other task run while data keeps arriving
        return self._wait(asyncio.get_running_loop().sock_recv, size)

    def _wait(self, operation: Callable[[socket.socket, Any], Awaitable[T]], argument: object) -> T:
        async def limited() -> T:
            try:
                async with asyncio.timeout(self._timeout):
                    return await operation(self, argument)
            except TimeoutError:
                raise TimeoutError("timed out") from None

        return wait(limited())
