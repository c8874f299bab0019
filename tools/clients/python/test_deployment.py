"""The client with wrong argument types, and with real nodes behind proxies that cut, delay or move responses.

`tools/tests/it/clients.rs` starts the networks. QUIPU_SHORT_DIR has one whose transactions live for at most 10 s.
"""

import array
import http.client
import http.server
import os
import re
import socket
import tempfile
import threading
import time
import tomllib
import unittest
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import quipu
from test_faults import NOT_KNOWN, node

DIR = Path(os.environ.get("QUIPU_DIR", "."))
NODE = os.environ.get("QUIPU_NODES", "").split(",")[0]
SHORT_DIR = os.environ.get("QUIPU_SHORT_DIR")

Handler = http.server.BaseHTTPRequestHandler
Reply = Callable[[Handler, int, bytes], None]


def whole(handler: Handler, status: int, body: bytes) -> None:
    handler.wfile.write(b"HTTP/1.1 %d -\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body))


def cut(framing: str, times: int) -> Reply:
    """Sends only half of the first `times` responses."""
    left = iter(range(times))

    def reply(handler: Handler, status: int, body: bytes) -> None:
        if next(left, None) is None:
            return whole(handler, status, body)
        head = {
            "length": b"Content-Length: %d\r\n\r\n" % len(body),
            "chunks": b"Transfer-Encoding: chunked\r\n\r\n%x\r\n" % len(body),
            "close": b"\r\n",
        }[framing]
        start = b"HTTP/1.1 %d -\r\nContent-Type: application/json\r\n" % status
        handler.wfile.write(start + head + body[: len(body) // 2])

    return reply


@contextmanager
def proxy(reply: Reply = whole, host: str = "127.0.0.1", rewrite: Callable[[str], str] = str) -> Iterator[str]:
    """Serves the first node under the sub-path /quipu/, and yields that URL."""

    class Forward(Handler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = {name: self.headers[name] for name in ("Accept", "Content-Type") if name in self.headers}
            path = self.path.removeprefix("/quipu") if self.path.startswith("/quipu/") else "/missing"
            upstream = http.client.HTTPConnection(NODE.removeprefix("http://"))
            upstream.request(self.command, rewrite(path), body or None, headers)
            response = upstream.getresponse()
            reply(self, response.status, response.read())
            upstream.close()

        do_POST = do_GET

    class Server(http.server.ThreadingHTTPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET

    with Server((host, 0), Forward) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"http://{f'[{host}]' if ':' in host else host}:{server.server_port}/quipu/"
        finally:
            server.shutdown()


class Arguments(unittest.TestCase):
    def test_keys_and_values_of_other_types_are_refused(self) -> None:
        client = quipu.Client("http://127.0.0.1:1", key=quipu.generate_key(), network="00" * 32)
        uses = [
            lambda wrong: quipu.put("k", wrong),
            lambda wrong: quipu.put(wrong, "v"),
            lambda wrong: quipu.put("k", "v", wrong),
            lambda wrong: quipu.require("k", {"value": wrong}),
            lambda wrong: client.sign(quipu.delete("k"), memo=wrong, lifetime=1),
            quipu.delete,
            client.get,
            client.scan,
            client.history,
            client.send,
        ]
        for wrong in [100, True, 1.5, None, [1, 2], {}]:
            for use in uses:
                self.assertRaisesRegex(TypeError, f"not {type(wrong).__name__}", use, wrong)
        self.assertEqual(quipu.put(bytearray(b"k"), memoryview(b"v")), quipu.put("k", "v"))
        self.assertEqual(quipu.put("k", array.array("B", b"v")), quipu.put("k", "v"))
        for wrong in ["missing", {"values": "v"}, {"version": 3}]:
            self.assertRaisesRegex(ValueError, "a condition must be", quipu.require, "k", wrong)

    def test_an_address_that_is_no_url_is_refused_at_once(self) -> None:
        for wrong in ["127.0.0.1:1", "localhost:1", "ftp://a", "http://", "http://::1:1", "http://a:b", "http://a/?b"]:
            self.assertRaisesRegex(ValueError, "is not the URL of a node", quipu.Client, wrong)

    def test_a_mounted_key_file_with_text_around_the_key_is_read(self) -> None:
        key = quipu.generate_key()
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory, "key")
            quipu.write_key(path, key)
            path.write_bytes(b"\xef\xbb\xbf" + path.read_bytes() + b"\nnote\n")
            path.chmod(0o660)
            self.assertEqual(quipu.public_key(quipu.read_key(path)), quipu.public_key(key))
            path.chmod(0o444)
            self.assertRaisesRegex(PermissionError, "mode 0444.*defaultMode", quipu.read_key, path)

    def test_a_failed_lookup_names_dns_and_the_host(self) -> None:
        failure = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        with mock.patch("socket.getaddrinfo", side_effect=failure), mock.patch("quipu.PATIENCE", 0):
            self.assertRaisesRegex(OSError, "DNS lookup of node.test", quipu.Client("http://node.test").network)

    def test_an_event_stream_that_ends_inside_a_character_just_ends(self) -> None:
        with tempfile.TemporaryFile() as stream:
            stream.write(b'id: 1\n\nid: 2\ndata: "\xc3')
            stream.seek(0)
            self.assertEqual(list(quipu.read_events(stream)), [{"id": "1"}])


@unittest.skipUnless(NODE, "QUIPU_NODES names no network")
class Proxied(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.key = quipu.read_key(DIR / "client.key")
        cls.direct = quipu.Client(NODE, key=cls.key)
        cls.done = cls.direct.submit(quipu.put("python proxied", "value"), wait="certified")

    def client(self, *urls: str, **options: float) -> quipu.Client:
        return quipu.Client(*urls, key=self.key, network=self.direct.network_id(), **options)

    def test_a_cut_off_response_is_requested_again(self) -> None:
        receipt = self.direct.receipt(self.done["id"])
        for framing in ["length", "chunks", "close"]:
            with self.subTest(framing), mock.patch("time.sleep"):
                with proxy(cut(framing, 1)) as url:
                    self.assertEqual(self.client(url).receipt(self.done["id"]), receipt)
                with proxy(cut(framing, 1)) as url:
                    self.assertIsNone(self.client(url).get("python never written"))
                with proxy(cut(framing, 1)) as url:
                    self.client(url).submit(quipu.put(f"python cut {framing}", "once"))
                self.assertEqual(len(list(self.direct.history(f"python cut {framing}"))), 1)

    def test_the_signed_bytes_survive_responses_that_are_always_cut_off(self) -> None:
        with proxy(cut("length", 99)) as url, mock.patch("quipu.PATIENCE", 0):
            with self.assertRaises(quipu.Unsettled) as unsettled:
                self.client(url).submit(quipu.put("python unsettled", "once"))
        self.direct.send(unsettled.exception.signed)
        self.assertEqual(len(list(self.direct.history("python unsettled"))), 1)

    def test_only_silence_times_out_and_every_node_is_tried(self) -> None:
        def slowly(handler: Handler, status: int, body: bytes) -> None:
            handler.wfile.write(b"HTTP/1.1 %d -\r\n\r\n" % status)
            for start in range(0, len(body), len(body) // 12):
                time.sleep(0.1)
                handler.wfile.write(body[start : start + len(body) // 12])

        with socket.create_server(("127.0.0.1", 0)) as silent, proxy(slowly) as url, mock.patch("quipu.PATIENCE", 0):
            client = self.client(f"http://127.0.0.1:{silent.getsockname()[1]}", url, timeout=1)
            self.assertEqual(client.get("python proxied", at=self.done["height"])["value"], "value")

    def test_ipv6_literals_and_later_addresses_of_a_name_are_used(self) -> None:
        try:
            socket.create_server(("::1", 0), family=socket.AF_INET6).close()
        except OSError:
            self.skipTest("no IPv6 loopback")
        with proxy(host="::1") as url:
            self.assertEqual(self.client(url).get("python proxied")["value"], "value")
            port, resolve = url.split("]:")[1].removesuffix("/quipu/"), socket.getaddrinfo
            addresses = resolve("127.0.0.1", 1, type=socket.SOCK_STREAM) + resolve("::1", port, type=socket.SOCK_STREAM)
            with mock.patch("socket.getaddrinfo", lambda *args: addresses if "node.test" in args else resolve(*args)):
                self.assertEqual(self.client("http://node.test/quipu").get("python proxied")["value"], "value")

    def test_pages_are_of_one_height_even_if_the_cursor_has_none(self) -> None:
        for name, rewrite in [("new", str), ("old", lambda path: re.sub(r"(after=\w+)-\d+", r"\1", path))]:
            keys = [f"python {name} {number:03}" for number in range(101)]
            self.direct.submit(*(quipu.put(key, "before") for key in keys))
            with self.subTest(name), proxy(rewrite=rewrite) as url:
                scan = self.client(url).scan(f"python {name} ")
                first = next(scan)
                self.direct.submit(quipu.put(keys[-1], "after"))
                self.assertEqual([entry["value"] for entry in [first, *scan]], ["before"] * 101)

    def test_a_watch_moves_on_from_a_pruned_node(self) -> None:
        with node(NOT_KNOWN) as pruned:
            _, event = next(quipu.Client(pruned, NODE).watch(since=self.done["height"], member="client"))
            self.assertEqual(event["height"], self.done["height"])
            with self.assertRaises(quipu.Refused) as refused:
                next(quipu.Client(pruned).watch(since=1))
            self.assertEqual(refused.exception.code, "not_known_here")

    def test_a_receipt_can_be_fresh(self) -> None:
        old, fresh = (self.direct.receipt(self.done["id"], max_age=age) for age in (3600, 0))
        self.assertNotEqual(old, fresh)
        quipu.verify_receipt(fresh, DIR / "genesis.toml")


@unittest.skipUnless(NODE, "QUIPU_NODES names no network")
class ChainAhead(unittest.TestCase):
    def test_writes_go_through_while_the_chain_is_a_day_ahead_of_the_clock(self):
        client = quipu.Client(NODE, key=quipu.read_key(DIR / "client.key"))
        client.submit(quipu.put("py/ahead", "1"))
        with mock.patch("time.time", return_value=time.time() - 86_400):
            self.assertEqual(client.submit(quipu.put("py/ahead", "2"))["status"], "applied")
        self.assertEqual([change["value"] for change in client.history("py/ahead")], ["1", "2"])


@unittest.skipUnless(SHORT_DIR, "QUIPU_SHORT_DIR names no network")
class ShortLifetime(unittest.TestCase):
    def test_the_default_lifetime_fits_the_network(self) -> None:
        url = "http://" + tomllib.loads(Path(SHORT_DIR, "acme/node.toml").read_text())["http"]["listen"]
        key, network = quipu.read_key(Path(SHORT_DIR, "clerk-acme.key")), quipu.Client(url).network_id()
        put = quipu.put("python", "short")
        for known in [None, network]:
            self.assertEqual(quipu.Client(url, key=key, network=known).submit(put)["status"], "applied")
            client = quipu.Client(url, key=key, network=known)
            self.assertEqual(client.send(client.sign(put))["status"], "applied")
        self.assertEqual(quipu.Client(url, key=key, genesis=SHORT_DIR).submit(put)["status"], "applied")
        with self.assertRaises(quipu.Refused) as refused:
            client.submit(put, lifetime=60)
        self.assertEqual(refused.exception.code, "expiry_too_far")
