"""Nodes that answer badly: each answer is a status with a problem's code, or None where the connection is cut."""

import http.server
import json
import os
import socket
import ssl
import subprocess
import tempfile
import threading
import unittest
from contextlib import contextmanager

import quipu

NETWORK = "00" * 32


@contextmanager
def node(*answers, network=None, is_older=False):
    """Gives these answers, the last one for ever. With `network`, it says that it belongs to that: in a header, or only
    in its status if it `is_older`."""
    left = list(answers)

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            answer = left.pop(0) if len(left) > 1 else left[0]
            if is_older and self.path == "/v1/status":
                answer = 200, {"network": network}
            if answer is not None:
                status, body = answer
                self.send_response(status)
                if is_older:
                    self.send_header("Cross-Origin-Resource-Policy", "same-origin")
                elif network:
                    self.send_header("Quipu-Network", network)
                self.end_headers()
                self.wfile.write(json.dumps(body).encode())

        do_POST = do_GET

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextmanager
def stranger():
    """Shows a certificate that nobody trusts; its URL, and who has connected."""
    callers = []
    with tempfile.TemporaryDirectory() as directory, socket.create_server(("127.0.0.1", 0)) as server:
        pem = os.path.join(directory, "pem")
        made = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -keyout - -out -"
        with open(pem, "wb") as file:
            subprocess.run(["openssl", *made.split()], check=True, stdout=file, stderr=subprocess.DEVNULL)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pem)

        def serve():
            while True:
                try:
                    caller, address = server.accept()
                except OSError:
                    return  # the server is closed
                callers.append(address)
                try:
                    context.wrap_socket(caller, server_side=True)
                except OSError:
                    caller.close()  # it does not trust the certificate

        threading.Thread(target=serve, daemon=True).start()
        yield f"https://127.0.0.1:{server.getsockname()[1]}", callers
        server.shutdown(socket.SHUT_RDWR)


NOT_FOUND, NOT_KNOWN = (404, {"code": "not_found"}), (404, {"code": "not_known_here"})
BUSY, FORBIDDEN = (503, {"code": "busy"}), (403, {"code": "not_permitted"})


class Faults(unittest.TestCase):
    def test_what_one_node_does_not_have_another_is_asked_for(self):
        with node(NOT_KNOWN) as short, node((200, {"value": "old"})) as long, node(NOT_FOUND) as sure:
            self.assertEqual(quipu.Client(short, long).get("key", at=1), {"value": "old"})
            self.assertIsNone(quipu.Client(short, sure).get("key", at=1))
            with self.assertRaises(quipu.Refused) as refused:
                quipu.Client(short, short).get("key", at=1)
            self.assertEqual(refused.exception.code, "not_known_here")

    def test_a_node_of_another_network_is_not_believed(self):
        theirs, ours = (200, {"value": "theirs"}), (200, {"value": "ours"})
        for answer, is_older in (theirs, False), (NOT_FOUND, False), (theirs, True), (NOT_FOUND, True):
            with (
                node(answer, network="11" * 32, is_older=is_older) as other,
                node(ours, network=NETWORK, is_older=is_older) as own,
            ):
                self.assertEqual(quipu.Client(other, own, network=NETWORK).get("key"), {"value": "ours"})
                with self.assertRaisesRegex(Exception, "belongs to another network"):
                    quipu.Client(other, network=NETWORK, timeout=0.2).get("key")

    def test_a_node_whose_certificate_nobody_trusts_is_asked_once(self):
        with stranger() as (url, callers):
            with self.assertRaises(OSError) as refused:
                quipu.Client(url, key=quipu.generate_key(), network=NETWORK).submit(quipu.put("key", "value"))
            self.assertIsInstance(refused.exception.reason, ssl.SSLCertVerificationError)
            self.assertEqual(len(callers), 1)
            with self.assertRaises(OSError):
                next(quipu.Client(url).watch())
            self.assertEqual(len(callers), 2)

    def test_a_node_that_is_trusted_is_waited_for_beside_one_that_is_not(self):
        with stranger() as (untrusted, _), node(BUSY, BUSY, (200, {"value": "there"})) as busy:
            self.assertEqual(quipu.Client(untrusted, busy).get("key"), {"value": "there"})

    def test_what_may_have_arrived_is_never_said_to_be_refused(self):
        signed = quipu.sign(NETWORK, quipu.generate_key(), [quipu.put("key", "value")], expires_at=1)
        with node(None, BUSY, FORBIDDEN) as url, self.assertRaises(quipu.Unsettled) as unsettled:
            quipu.Client(url).send(signed)
        self.assertEqual(unsettled.exception.signed, signed)
        pending = 202, {"id": quipu.transaction_id(signed), "status": "pending"}
        with node(pending, FORBIDDEN) as url, self.assertRaises(quipu.Unsettled):
            quipu.Client(url).send(signed)
        with node(BUSY, FORBIDDEN) as url, self.assertRaises(quipu.Refused):
            quipu.Client(url).send(signed)


if __name__ == "__main__":
    unittest.main()
