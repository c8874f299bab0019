"""A client that has the genesis, behind a gateway that lies about the answers of a real node."""

import http.client
import http.server
import json
import os
import socket
import threading
import time
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

import quipu
from quipu import _owners, assets, policies, verify

DIR = Path(os.environ.get("QUIPU_DIR", "."))
NODE = os.environ.get("QUIPU_NODES", "").split(",")[0]
LOCKED = {"status": "failed", "reason": "requirement_failed", "detail": "locked", "certified": True}
TIME_PROOF = b"quipu membership proof, format 1".hex()


class Gateway:
    """Forwards all requests to `node`. `lies` maps a part of a request line to a function that changes the first
    response to it, from the node's body to a status and a body. A redirect leads to a closed port."""

    def __init__(self, test: unittest.TestCase, node: str, lies: dict[str, Any]) -> None:
        self.lies, self.requests, self.signed = lies, [], []
        gateway, closed = self, test.enterContext(socket.socket())
        closed.bind(("127.0.0.1", 0))

        class Forward(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
                gateway.requests.append(self.command)
                gateway.signed += [body] if body else []
                headers = {name: self.headers[name] for name in ("Accept", "Content-Type") if name in self.headers}
                upstream = http.client.HTTPConnection(node.removeprefix("http://"))
                upstream.request(self.command, self.path, body or None, headers)
                response = upstream.getresponse()
                status, data = response.status, response.read()
                upstream.close()
                if part := next((part for part in lies if part in self.requestline), None):
                    status, data = lies.pop(part)(data)
                self.wfile.write(b"HTTP/1.1 %d -\r\n" % status)
                self.wfile.write(b"Location: http://127.0.0.1:%d\r\n\r\n%s" % (closed.getsockname()[1], data))

            do_POST = do_GET

        server = test.enterContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Forward))
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        test.addCleanup(server.shutdown)
        self.url = f"http://127.0.0.1:{server.server_port}"


def claim(**fields: Any) -> Any:
    return lambda data: (200, json.dumps(json.loads(data) | fields).encode())


def refuse(status: int, code: str) -> Any:
    return lambda _: (status, json.dumps({"code": code}).encode())


def connect(*urls: str) -> quipu.Client:
    return quipu.Client(*urls, key=quipu.read_key(DIR / "client.key"), genesis=DIR)


class Releases(unittest.TestCase):
    """Responses that differ between releases. These tests need no node."""

    def setUp(self) -> None:
        self.client = quipu.Client("http://127.0.0.1:1")

    def test_payments_are_found_although_a_gateway_has_removed_operations(self) -> None:
        def transfer(payer: str, payee: str) -> Any:
            accounts = [(("member", name), None) for name in (payer, payee)]
            key = verify.encode(verify.InstructionId, (("member", payer), "invoice"))
            return quipu.put(key, verify.encode(verify.Instruction, ("EUR", ("transfer", (*accounts, 1)))), "cash")

        shown = [transfer("ann", "eve"), transfer("cat", "bob")]
        records = [{"kind": "put", "namespace": "cash", "key": key, "value": value} for _, (_, key, value) in shown]
        for hidden in ([], [quipu.put("key", "value", "hidden")]):
            event = {"status": "applied", "operations": records, "instructions": assets.instructions_in(hidden + shown)}
            with mock.patch.object(self.client, "watch", return_value=[("transaction", event)]):
                payments = assets.Asset(self.client, "cash", "EUR").payments("member:bob")
                self.assertEqual([(found["from"], found["to"]) for found, _ in payments], [("cat", "bob")])

    def test_an_exhausted_budget_is_recognised_by_its_code_or_else_by_its_text(self) -> None:
        for error in [{"error": "reworded", "error_code": "budget_exhausted"}, {"error": quipu._EXHAUSTED}]:
            rule = {"namespace": "default", "name": "limit", "message": "Too much."}
            with mock.patch.object(self.client, "open"), mock.patch("quipu.read_answer") as answer:
                answer.return_value = {"rule": rule | error}
                rule = self.client._with_error(rule, "00", [])
            failed = quipu.Failed({"id": "00", "reason": "requirement_failed", "rule": rule})
            self.assertRegex(str(failed), f"^{error['error']}")

    def test_an_unknown_parameter_is_recognised_by_its_field_or_else_by_its_text(self) -> None:
        for problem in [{"unknown_parameter": "exact_key"}, {"detail": "this route has no parameter 'exact_key'"}]:
            refusals = [quipu.Refused(400, problem), quipu.Refused(404, {"code": "not_found"})]
            with mock.patch.object(self.client, "open", side_effect=refusals):
                self.assertIsNone(self.client.get("a//b"))

    def test_a_key_with_a_zero_byte_is_sent_in_the_query(self) -> None:
        with mock.patch.object(self.client, "open", side_effect=quipu.Refused(404, {"code": "not_found"})) as opened:
            self.client.get(b"a\0b")
        path, query, *_ = opened.call_args.args
        self.assertEqual((path, query.get("exact_key")), ("/v1/state/default/-", b"a\0b"))


@unittest.skipUnless(NODE, "QUIPU_NODES names no network")
class Lies(unittest.TestCase):
    def setUp(self) -> None:
        self.put, self.direct = quipu.put(self.id(), "once"), connect(NODE)

    def behind(self, lies: dict[str, Any], *others: str) -> quipu.Client:
        """A client whose gateway starts to lie after the lookups that precede a first write."""
        self.gateway = Gateway(self, NODE, {})
        client = connect(self.gateway.url, *others)
        client.sign(self.put)
        self.gateway.lies.update(lies)
        return client

    def test_a_rejected_expiry_is_not_signed_again_and_a_false_time_is_not_followed(self) -> None:
        def postdate(data: bytes) -> tuple[int, bytes]:
            header = verify.Attested.read(verify.Source(data[1:])).footing.header
            later = verify.read_header(header).header._replace(time=2**41)
            return 200, data.replace(header, verify.encode(verify.Header, later))

        for code in ["expired", "expiry_too_far"]:
            lies = {"/blocks?": claim(blocks=[{"time": 2**41}]), "/network": claim(max_lifetime_ms=100_000)}
            client = self.behind({"POST": refuse(422, code), TIME_PROOF: postdate, **lies})
            self.assertRaises(quipu.Refused, client.submit, self.put)
            self.assertEqual(len(self.gateway.signed), 1)
            with self.assertLogs("quipu"):
                body = verify.decode(verify.TransactionBody, client.sign(self.put)[:-64])
            self.assertLessEqual(body.expires_at / 1000, time.time() + 50)

    def test_the_receipt_overrules_a_false_outcome(self) -> None:
        result = self.behind({"POST": claim(**LOCKED, height="0")}).submit(self.put)
        [change] = self.direct.history(self.id())
        self.assertEqual((result["height"], result.get("detail")), (change["version"]["height"], None))
        client = self.behind({"POST": claim(status="applied", reason=None, failed_operation=None)})
        with self.assertRaisesRegex(quipu.Failed, "requirement_failed at operation 0"):
            client.submit(quipu.require(self.id(), "absent"), wait="certified")

    def test_nothing_is_certified_or_signed_again_without_a_valid_receipt(self) -> None:
        with self.assertRaises(quipu.Failed) as failed:
            self.direct.submit(quipu.require("never written", "present"))
        other = self.direct.receipt(failed.exception.result["id"])
        for lie in [lambda _: (200, other), lambda data: (200, data[:-9] + bytes(9))]:
            self.assertRaises(quipu.Unsettled, self.behind({"/receipt": lie}).submit, self.put, wait="certified")
            self.assertRaises(quipu.Failed, self.behind({"POST": claim(**LOCKED), "/receipt": lie}).submit, self.put)
            self.assertEqual(len(self.gateway.signed), 1)
        self.assertTrue(self.behind({"/receipt": lie}, NODE).submit(self.put, wait="certified")["certified"])
        self.assertFalse(self.behind({"POST": claim(certified=True)}).submit(self.put)["certified"])

    def test_a_false_race_for_a_claim_is_not_signed_again(self) -> None:
        keys = policies.OwnedKeys(self.behind({"POST": claim(status="failed", failed_operation="0")}), "default")
        with mock.patch.object(keys.operations, "put", return_value=[quipu.require(self.id(), "absent"), self.put]):
            self.assertEqual((keys.put(self.id(), "once")["status"], len(self.gateway.signed)), ("applied", 1))

    def test_the_failure_of_a_second_copy_proves_nothing(self) -> None:
        check = verify.check_receipt
        as_copy = {"outcome": verify.failed("duplicate")}
        with mock.patch.object(verify, "check_receipt", lambda *given: check(*given)._replace(**as_copy)):
            self.assertRaises(quipu.Failed, self.behind({"POST": claim(**LOCKED)}).submit, self.put)

    def test_each_write_is_one_request_also_while_the_chain_is_ahead(self) -> None:
        self.direct.submit(self.put, wait="certified")
        for behind in [0, 86_400]:
            with mock.patch("time.time", return_value=time.time() - behind):
                client = self.behind({})
                self.gateway.requests.clear()
                client.submit(self.put)
                client.submit_many([self.put] * 2)
            self.assertEqual(self.gateway.requests, ["POST"] * 3)

    def test_a_write_reads_the_members_only_from_a_node_that_cannot_leave_them_out(self) -> None:
        for options in [{}, {"network": self.direct.id}, {"genesis": DIR}]:
            for is_older in [False, True]:
                lies = {"/network ": claim()} | ({"members=false": refuse(400, "invalid_request")} if is_older else {})
                client = quipu.Client(Gateway(self, NODE, lies).url, key=self.direct.key, **options)
                self.assertEqual(client.submit(self.put)["status"], "applied")
                self.assertEqual([*lies], [] if is_older else ["/network "])

    def test_members_are_downloaded_again_only_if_the_copy_is_wrong(self) -> None:
        lies = {"/network ": claim(members=[])}
        directory = _owners.Directory(quipu.Client(Gateway(self, NODE, lies).url, key=self.direct.key))
        self.assertEqual(directory.signer()[0], ("member", "client"))
        lies["/network "] = claim(members=[])
        self.assertEqual(directory.listed_owner("client"), ("member", "client"))
        self.assertIn("/network ", lies)

    def test_a_client_without_a_genesis_warns_once(self) -> None:
        quipu._warn_of_trust.cache_clear()
        client = quipu.Client(Gateway(self, NODE, {"POST": claim(**LOCKED)}).url, key=self.direct.key)
        with self.assertLogs("quipu") as logs:
            client.submit(self.put, wait="certified")
        self.assertEqual((len(logs.output), len([*self.direct.history(self.id())])), (1, 2))

    def test_a_wrong_genesis_is_refused(self) -> None:
        for wrong in [{"genesis": 3}, {"genesis": __file__}, {"genesis": DIR, "network": "00" * 32}]:
            self.assertRaisesRegex(quipu.Error, "genesis", quipu.Client, NODE, **wrong)
