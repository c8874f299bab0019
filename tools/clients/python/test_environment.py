"""The client among threads, worker processes and proxies, and with servers that are no nodes."""

import http.server
import itertools
import json
import os
import pickle
import threading
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest import mock

import quipu
from quipu.assets import UnknownRecord
from quipu.shards import Aborted, InDoubt
from test_faults import NETWORK, stranger

CONDITION = quipu.require("k", {"version": {"height": 1, "position": 0}})
SIGNED = quipu.sign(NETWORK, quipu.generate_key(), [CONDITION], expires_at=1)
HTML = {"Content-Type": "text/html"}


class Environment(unittest.TestCase):
    def setUp(self) -> None:
        """Only the client's pauses advance the clock, so its 30 seconds of retries take no time."""
        self.now = 0.0
        clock = self.enterContext(mock.patch("quipu.time"))
        clock.monotonic, clock.sleep = lambda: self.now, lambda seconds: setattr(self, "now", self.now + seconds)
        self.enterContext(mock.patch.dict(os.environ, clear=True, PATH=os.environ["PATH"], SSL_CERT_FILE=os.devnull))

    def serve(
        self, status: int, body: object, headers: dict[str, str] | None = None, before: Callable[[], object] = str
    ) -> str:
        """Starts a server with one answer, and returns its URL. With status 0, it sends only the bytes of `body`."""

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.rfile.read(int(self.headers.get("Content-Length", 0)))
                before()
                data = body if isinstance(body, bytes) else json.dumps(body).encode()
                if status:
                    self.send_response_only(status)
                    for name, value in {"Content-Length": str(len(data)), **(headers or {})}.items():
                        self.send_header(name, value)
                    self.end_headers()
                self.wfile.write(data)

            do_POST = do_CONNECT = do_GET

        server = self.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        self.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def fails(self, text: str, call: Callable[..., object], *arguments: object) -> quipu.Error:
        with self.assertRaisesRegex(quipu.Error, text) as caught:
            call(*arguments)
        self.assert_survives_pickling(caught.exception)
        return caught.exception

    def assert_survives_pickling(self, error: Exception) -> None:
        copy = pickle.loads(pickle.dumps(error))
        self.assertEqual((type(copy), str(copy), repr(vars(copy))), (type(error), str(error), repr(vars(error))))

    def test_threads_that_fail_together_all_reach_the_healthy_node(self) -> None:
        together = threading.Barrier(2, timeout=30)
        quipu.time.sleep = lambda _: together.wait()
        client = quipu.Client(self.serve(0, b"", before=together.wait), self.serve(200, {"value": "v"}))
        with mock.patch("quipu.PATIENCE", -1), ThreadPoolExecutor(2) as pool:
            self.assertEqual(list(pool.map(client.get, "ab")), [{"value": "v"}] * 2)

    def test_an_override_of_open_can_use_another_client(self) -> None:
        outer, inner = (quipu.Client(self.serve(200, {"value": name})) for name in ("outer", "inner"))
        with mock.patch.object(outer, "open", inner.open):
            self.assertEqual(outer.get("k"), {"value": "inner"})

    def test_a_malformed_answer_does_not_end_the_wait_for_a_busy_node(self) -> None:
        self.fails("malformed|503", quipu.Client(self.serve(200, {}), self.serve(503, {"code": "busy"})).get, "k")
        self.assertGreater(self.now, quipu.PATIENCE)

    def test_errors_survive_pickling(self) -> None:
        result = {"id": quipu.transaction_id(SIGNED), "status": "failed", "reason": "r", "failed_operation": "0"}
        self.fails("version 1.0", quipu.Client(self.serve(200, result)).send, SIGNED)
        self.fails("surrogate", quipu.put, "\ud800", "v")
        self.fails("not int", quipu.put, 1, "v")
        for error in InDoubt("i", "c"), Aborted("i", "locked", result), UnknownRecord("d", "m"), quipu.Wrong("w"):
            self.assert_survives_pickling(error)

    def test_a_refused_transaction_is_not_sent_again_just_before_the_deadline(self) -> None:
        sent = []
        for code in "busy", "disk_full":
            self.now = 0
            client = quipu.Client(self.serve(503, {"code": code}, before=lambda: sent.append(self.now)))
            self.assertIsInstance(self.fails("503", client.send, SIGNED), quipu.Busy)
            self.assertEqual(sent[-1], quipu.PATIENCE - 1)

    def test_a_proxy_is_named_without_its_password(self) -> None:
        node = self.serve(200, {"value": "v"})
        for scheme, status in itertools.product(["http", "https"], [0, 200, 407, 502]):
            proxy = self.serve(status, b"", HTML).removeprefix("http://")
            os.environ[f"{scheme}_proxy"] = f"http://user:hemp@{proxy}"
            client = quipu.Client(node.replace("http", scheme))
            with mock.patch("quipu.PATIENCE", -1):
                self.assertNotIn("hemp", str(self.fails(f"proxy {proxy} from {scheme}_proxy", client.send, SIGNED)))

    def test_a_certificate_is_named_even_if_another_node_fails_last(self) -> None:
        with stranger() as (untrusted, _), mock.patch("quipu.PATIENCE", -1):
            self.fails("ca=.*not HTTP", quipu.Client(untrusted, self.serve(0, b"SSH-2.0\r\n")).network)
            for ca in "absent.pem", __file__:
                self.assertRaisesRegex(OSError, os.path.basename(ca), quipu.Client, untrusted, ca=ca)

    def test_a_login_page_is_named(self) -> None:
        login = self.serve(200, b"<h1>Sign in", HTML)
        client = quipu.Client(self.serve(302, b"", {"Location": login}))
        self.fails(f"Sign in.*text/html.*redirected to '{login}", client.receipt, NETWORK)
        self.fails("event stream.*text/html", next, client.watch())

    def test_a_watch_logs_an_outage_once(self) -> None:
        quipu.time.sleep = mock.Mock(side_effect=[None, None, InterruptedError])
        with self.assertLogs("quipu") as logs, suppress(InterruptedError):
            next(quipu.Client(self.serve(502, b"")).watch())
        self.assertEqual(["Bad Gateway" in line for line in logs.output], [True])

    def test_any_malformed_field_is_named_and_the_next_node_is_asked(self) -> None:
        valid = {"height": "1", "next": None, "entries": [{"version": {"height": "1"}}]}
        page = {}
        broken, healthy = self.serve(200, page), self.serve(200, valid)
        client = quipu.Client(broken)
        self.fails("malformed: value", client.get, "k")
        self.assertIsInstance(self.fails("malformed: id", client.send, SIGNED), quipu.Unsettled)
        for field, junk in itertools.product(valid, [True, 1.5, {}, [None], [{"version": {"height": "x"}}]]):
            page.update(valid | {field: junk})
            self.assertIsInstance(self.fails(f"malformed: {field}", list, client.history("k")), quipu.BadResponse)
        self.assertEqual(list(quipu.Client(broken, healthy).history("k")), valid["entries"])
