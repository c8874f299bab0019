"""Kept-alive connections of both clients, and cancellation, against servers that report which connection was used."""

import asyncio
import contextlib
import gc
import http.server
import json
import os
import queue
import socket
import ssl
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import Any
from unittest import mock

import quipu
from quipu import aio
from test_environment import SIGNED

WAIT = 120


class Handler(http.server.BaseHTTPRequestHandler):
    """Answers with the number of the connection. The server's `script` has the faults of the next requests."""

    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def handle(self) -> None:
        self.number = str(next(self.server.numbers))
        with contextlib.suppress(OSError):
            if self.request.recv(1, socket.MSG_PEEK) == b"\x16":
                self.start_tls()
            super().handle()
        self.finish()
        self.request.close()
        self.server.closed.put(self.number)

    def start_tls(self) -> None:
        self.request = self.server.tls.wrap_socket(self.request, server_side=True)
        self.setup()

    def do_CONNECT(self) -> None:
        """Acts as a proxy, and then as the node behind it."""
        self.server.logins.append(self.headers["Proxy-Authorization"])
        self.wfile.write(b"HTTP/1.1 200 -\r\n\r\n")
        self.start_tls()
        self.close_connection = False

    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.logins.append(self.headers["Proxy-Authorization"])
        fault = self.server.script.pop(0) if self.server.script else None
        result = {"id": quipu.transaction_id(SIGNED), "status": "applied", "padding": "x" * 100_000}
        body = json.dumps(result | {"value": self.number, "key": self.path.split("/")[-1]}).encode()
        whole = b"HTTP/1.1 200 -\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body)
        chunk = b"HTTP/1.1 200 -\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n"
        answers = {
            "drop": b"",
            "silent": b"",
            "half": whole[:100],
            "refuse": b"HTTP/1.1 403 -\r\nContent-Length: 2\r\n\r\n{}",
            "unframed": b"HTTP/1.0 200 -\r\n\r\n" + body,
            "chunked": chunk % (len(body), body) + b"0\r\n\r\n",
            "event": chunk % (23, b"event: block\ndata: {}\n\n"),
        }
        self.wfile.write(answers.get(fault, whole))
        self.close_connection |= fault in ("drop", "close", "unframed")
        self.server.on_request()

    do_POST = do_GET


class Blocking(unittest.TestCase):
    Client: Any = quipu.Client
    scheme = "http"

    @classmethod
    def setUpClass(cls) -> None:
        cls.pem = cls.enterClassContext(tempfile.NamedTemporaryFile())
        request = "req -x509 -newkey ed25519 -nodes -subj /CN=node -addext subjectAltName=IP:127.0.0.1 -keyout - -out -"
        subprocess.run(["openssl", *request.split()], check=True, stdout=cls.pem, stderr=subprocess.DEVNULL)

    def setUp(self) -> None:
        self.enterContext(mock.patch.dict(os.environ, clear=True, SSL_CERT_FILE=os.devnull))
        self.enterContext(mock.patch.multiple(quipu, PATIENCE=-1, CONNECT_TIMEOUT=WAIT, _LONGEST_IDLE=3600))
        gc.disable()  # sockets must close without it
        self.addCleanup(gc.enable)
        server = self.server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        server.numbers, server.closed, server.on_request = count(), queue.Queue(), str
        server.script, server.logins, server.tls = [], [], ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.tls.load_cert_chain(self.pem.name)
        threading.Thread(target=server.serve_forever, args=[0.001]).start()
        self.addCleanup(server.shutdown)
        self.url = f"{self.scheme}://127.0.0.1:{server.server_port}"
        self.client = self.connect(self.url)

    def connect(self, *urls: str, **options: Any) -> Any:
        return self.Client(*urls, **{"ca": self.pem.name, "timeout": WAIT} | options)

    def result(self, call: Any) -> Any:
        return asyncio.run(call) if asyncio.iscoroutine(call) else call

    def connection(self, *script: str) -> str:
        self.server.script += script
        return self.result(self.client.get("k"))["value"]

    def expect_closed(self, number: str) -> None:
        self.assertEqual(self.server.closed.get(timeout=WAIT), number)

    def test_a_connection_lasts_until_the_client_is_closed_or_dropped(self) -> None:
        self.assertEqual([self.connection(), self.connection("chunked"), self.connection()], ["0"] * 3)
        self.result(self.client.close())
        self.expect_closed("0")
        self.assertEqual(self.connection(), "1")
        del self.client
        self.expect_closed("1")

    def test_a_stale_connection_costs_no_attempt(self) -> None:
        self.expect_closed(self.connection("close"))
        with mock.patch.object(quipu, "_send_request", wraps=quipu._send_request) as send:
            self.assertEqual((self.result(self.client.send(SIGNED))["value"], send.call_count), ("1", 1))
        self.assertEqual([self.connection("drop"), self.connection("unframed")], ["2", "2"])
        with mock.patch.object(quipu, "_LONGEST_IDLE", -1):
            self.assertEqual([self.connection(), self.connection()], ["3", "4"])

    def test_a_transaction_on_a_connection_that_breaks_is_not_reported_as_refused(self) -> None:
        self.client = self.connect(self.url, self.url)
        self.connection("fine", "drop", "refuse")
        with self.assertRaises(quipu.Unsettled):
            self.result(self.client.send(SIGNED))
        self.assertEqual(self.connection(), "2")

    def test_a_timeout_closes_the_connection(self) -> None:
        for fault in "silent", "half":
            number = self.connection()
            with mock.patch.object(getattr(self.client, "_blocking", self.client), "timeout", 0.05):
                self.assertRaisesRegex(quipu.Unreachable, "timed out", self.connection, fault)
            self.expect_closed(number)

    def test_a_forked_child_has_its_own_connection(self) -> None:
        self.connection()
        if (child := os.fork()) == 0:
            number = 99
            try:
                number = int(self.connection())
                self.result(self.client.close())
            finally:
                os._exit(number)
        self.assertEqual((os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), self.connection()), (1, "0"))

    def test_a_proxy_keeps_its_connection_and_its_password(self) -> None:
        self.client = self.connect(f"{self.scheme}://127.0.0.1:{self.closed_port()}")
        os.environ[f"{self.scheme}_proxy"] = f"http://a:b@127.0.0.1:{self.server.server_port}"
        self.assertEqual([self.connection(), self.connection()], ["0", "0"])
        login = "Basic YTpi"
        self.assertEqual(self.server.logins, [login, None, None] if self.scheme == "https" else [login, login])
        os.environ["no_proxy"] = "127.0.0.1"
        self.assertRaises(quipu.Unreachable, self.connection)

    def closed_port(self) -> int:
        closed = self.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))
        return closed.getsockname()[1]

    def test_a_certificate_needs_its_issuer_and_its_name(self) -> None:
        for host, ca in ("127.0.0.1", None), ("localhost", self.pem.name):
            self.client = self.connect(f"https://{host}:{self.server.server_port}", ca=ca)
            self.assertRaisesRegex(quipu.Unreachable, "certificate verify failed.*ca=", self.connection)

    def read_concurrently(self, keys: list[str]) -> list[Any]:
        with ThreadPoolExecutor(4) as pool:
            return list(pool.map(self.client.get, keys))

    def test_concurrent_calls_get_their_own_answers(self) -> None:
        keys = [str(number) for number in range(40)]
        entries = self.read_concurrently(keys)
        self.assertEqual([entry["key"] for entry in entries], keys)
        self.assertLessEqual(len({entry["value"] for entry in entries}), 4)


class Asyncio(Blocking):
    Client = aio.Client

    def read_concurrently(self, keys: list[str]) -> list[Any]:
        async def read() -> list[Any]:
            return await asyncio.gather(*map(self.connect(self.url, concurrency=4).get, keys))

        return self.result(read())

    def test_cancellation_closes_the_connection(self) -> None:
        async def cancel(number: int, call: Any) -> None:
            loop = asyncio.get_running_loop()
            try:
                async with asyncio.timeout(None) as limit:
                    self.server.on_request = lambda: loop.call_soon_threadsafe(limit.reschedule, loop.time() + 0.02)
                    await call
            except TimeoutError:
                # The exception is still alive, with all that its traceback refers to.
                self.expect_closed(str(number))
            self.assertTrue(limit.expired())
            self.assertEqual(len(asyncio.all_tasks()), 1)

        async def watch() -> None:
            async for _ in self.client.watch():
                pass

        self.server.script += "silent", "half", "event"
        with aio.track_writes() as writes:
            for number, call in enumerate([self.client.send(SIGNED), self.client.get("k"), watch()]):
                self.result(cancel(number, call))
        self.assertEqual([write.signed for write in writes], [SIGNED])

    def test_closing_a_watch_closes_the_connection(self) -> None:
        async def watch() -> None:
            async with contextlib.aclosing(self.client.watch()) as events:
                self.assertEqual(await anext(events), ("block", {}))
            self.expect_closed("0")

        self.server.script.append("event")
        self.result(watch())


class BlockingWithTls(Blocking):
    scheme = "https"


class AsyncioWithTls(Asyncio):
    scheme = "https"
