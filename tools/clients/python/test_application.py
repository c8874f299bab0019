"""What applications rely on: exceptions, lists of operations, state proofs, pipelining, provenance and ranges."""

import datetime
import json
import os
import pickle
import socket
import tarfile
import tempfile
import threading
import time
import unittest
import urllib.error
from pathlib import Path
from unittest import mock

import quipu
from test_deployment import cut, proxy
from test_faults import node

DIR = Path(os.environ.get("QUIPU_DIR", "."))
NODE = os.environ.get("QUIPU_NODES", "").split(",")[0]
FIXTURES = Path(__file__).resolve().parents[2] / "tests/compatibility/fixtures/cee339a"
NOBODY = "http://127.0.0.1:1"
NETWORK = "00" * 32
KEY = quipu.generate_key()
PUT = quipu.put("k", "v")


def offline(url: str = NOBODY, kind: type = quipu.Client, **options: float) -> quipu.Client:
    return kind(url, key=KEY, network=NETWORK, **options)


class Exceptions(unittest.TestCase):
    def test_every_exception_has_the_base_class(self) -> None:
        classes = [item for item in vars(quipu).values() if isinstance(item, type) and issubclass(item, Exception)]
        self.assertIn(quipu.Wrong, classes)
        self.assertEqual([item for item in classes if not issubclass(item, quipu.Error)], [])

    def test_a_transport_error_keeps_its_class_and_names_the_node(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent, mock.patch("quipu.PATIENCE", 0):
            stalled = f"http://127.0.0.1:{silent.getsockname()[1]}"
            for url, kind in [(NOBODY, urllib.error.URLError), (stalled, TimeoutError)]:
                with self.assertRaisesRegex(kind, f"no response from {url}: ") as caught:
                    offline(url, timeout=0.05).get("k")
                for error in [caught.exception, pickle.loads(pickle.dumps(caught.exception))]:
                    self.assertIsInstance(error, quipu.Unreachable)
                    self.assertIsInstance(error, kind)

    def test_a_wrong_argument_is_named(self) -> None:
        client, minute = offline(), datetime.timedelta(minutes=1)
        wrong_types = {
            "operation 0 must be the result of put.*not str": lambda: client.submit("k", "v"),
            "operation 1 must .* not dict": lambda: client.submit([PUT, {"op": "put"}]),
            "operation 0 must .* not NoneType": lambda: client.sign(None),
            "transaction 1: operation 0 .* not int": lambda: client.submit_many([PUT, 7]),
            "transactions must be an iterable": lambda: client.submit_many({"k": "v"}),
            "window must be int": lambda: client.submit_many([PUT], window="8"),
            "a memo must": lambda: client.submit_many([PUT], memo=1),
            "lifetime must be a number of seconds, not timedelta": lambda: client.submit(PUT, lifetime=minute),
            "wait must": lambda: client.submit(PUT, wait=True),
            "a signing key must be the result of read_key.*not str": lambda: quipu.Client(NOBODY, key="client.key"),
            "timeout must": lambda: quipu.Client(NOBODY, timeout="5"),
            "a token must": lambda: quipu.Client(NOBODY, token=b"secret"),
            "a network id must": lambda: quipu.sign(b"id", KEY, [PUT], expires_at=1),
            "a transaction id must .* not dict": lambda: client.receipt({"id": NETWORK}),
            "at must be a height": lambda: client.get("k", at={"height": "1"}),
            "since must be a height": lambda: next(client.watch(since=1.5)),
            "member must be str": lambda: next(client.watch(member=KEY)),
            "end must": lambda: client.scan(end=5),
            "reverse must": lambda: client.scan(reverse="false"),
            "a proof must be the bytes": lambda: quipu.verify_proof("a.proof", "genesis.toml", "k"),
            "the genesis must be the path": lambda: quipu.verify_receipt(b"", {}),
        }
        wrong_values = {
            "window must be between": lambda: client.submit_many([PUT], window=0),
            "a version's height must": lambda: quipu.require("k", {"version": {"height": -1, "position": 0}}),
            "64 hex digits": lambda: quipu.sign("abcd", KEY, [PUT], expires_at=1),
            "is not a genesis file": lambda: quipu.verify_proof(b"", __file__, "k"),
        }
        for kind, cases in [(TypeError, wrong_types), (ValueError, wrong_values)]:
            for message, use in cases.items():
                with self.subTest(message), mock.patch("quipu.PATIENCE", 0):
                    with self.assertRaisesRegex(kind, message) as caught:
                        use()
                    self.assertIsInstance(caught.exception, quipu.Error)

    def test_a_failure_from_an_older_node_names_no_operation(self) -> None:
        signed = offline().sign(PUT, lifetime=1)
        result = {"id": quipu.transaction_id(signed), "status": "failed", "reason": "not_permitted"}
        with node((200, result)) as url, self.assertRaisesRegex(quipu.Failed, "not_permitted$") as caught:
            offline(url).send(signed)
        self.assertEqual((caught.exception.failed_operation, caught.exception.operation), (None, None))


class Pipelining(unittest.TestCase):
    def test_the_window_is_filled_and_not_exceeded_and_results_keep_their_order(self) -> None:
        barrier, threads = threading.Barrier(4, timeout=30), set()

        class Stepped(quipu.Client):
            def submit(self, operation, **_):
                threads.add(threading.get_ident())
                barrier.wait()
                return 12 // int(operation[1][1])

        outcomes = offline(kind=Stepped).submit_many((quipu.put(str(n), "") for n in range(12)), window=4)
        self.assertIsInstance(outcomes[0].__cause__, ZeroDivisionError)
        self.assertEqual(outcomes[1:], [12 // n for n in range(1, 12)])
        self.assertEqual(len(threads), 4)

    def test_the_rest_is_not_sent_once_the_network_is_down(self) -> None:
        with mock.patch("quipu.PATIENCE", 0):
            outcomes = offline().submit_many([PUT] * 10, window=1)
        self.assertEqual([type(outcome).__name__ for outcome in outcomes], ["Unreachable"] * 8 + ["NotSent"] * 2)


class ReleasedProofs(unittest.TestCase):
    def test_proofs_of_both_chain_formats_verify_only_for_their_question_and_network(self) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        files = {}
        for version in "12":
            with tarfile.open(FIXTURES / f"format-{version}.tar.gz") as archive:
                files[version] = {item.name: archive.extractfile(item).read() for item in archive if item.isfile()}
            (folder / version).write_bytes(files[version]["genesis.toml"])
        for version, other in ["12", "21"]:
            genesis = folder / version
            recorded = [json.loads(line) for line in files[version]["expected/proofs.ndjson"].splitlines()]
            self.assertEqual(len(recorded), 4)
            with self.assertRaisesRegex(quipu.Wrong, "earlier state"):
                quipu.verify_proof(files[version]["earlier-value.proof"], genesis, "greeting", max_age=2**39)
            for record in recorded:
                proof, [expected] = files[version][record["arguments"][2]], record["output"]
                is_scan = "prefix" in expected["asked"]
                verify = quipu.verify_scan_proof if is_scan else quipu.verify_proof
                asked = expected["asked"]["prefix" if is_scan else "key"]
                proven = verify(proof, genesis, asked, at=expected["height"])
                [first, *_] = expected["entries"] or [{"value": None, "version": None}]
                shown = (expected["entries"], False) if is_scan else (first["value"], first["version"])
                self.assertEqual(proven[:2], shown)
                self.assertRaisesRegex(quipu.Wrong, "another key", verify, proof, genesis, asked + "x")
                self.assertRaisesRegex(quipu.Wrong, "another key", verify, proof, genesis, asked, "other")
                self.assertRaisesRegex(quipu.Wrong, "not at 1", verify, proof, genesis, asked, at=1)
                self.assertRaises(quipu.Wrong, verify, proof, genesis, asked, trust=(0, NETWORK))
                self.assertRaises(quipu.Wrong, verify, proof, folder / other, asked)
                for place in range(0, len(proof), len(proof) // 5):
                    changed = bytearray(proof)
                    changed[place] ^= 1 << place % 8
                    self.assertRaises(quipu.Wrong, verify, changed, genesis, asked, at=expected["height"])


@unittest.skipUnless(NODE, "QUIPU_NODES names no network")
class Live(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.client = quipu.Client(NODE, key=quipu.read_key(DIR / "client.key"))

    def test_history_says_who_and_when_and_a_failure_names_its_operation(self) -> None:
        result = self.client.submit(operation for operation in [quipu.put("py/who", "1"), quipu.delete("py/nobody")])
        [change], record = self.client.history("py/who"), self.client.transaction(bytes.fromhex(result["id"]))
        self.assertEqual((change["member"], change["sender"]), ("client", quipu.public_key(self.client.key)))
        self.assertEqual((change["time"], change["organisation"]), (record["time"], record["organisation"]))
        self.assertEqual([operation["kind"] for operation in change["operations"]], ["put", "delete"])
        absent = quipu.require("py/who", "absent")
        with self.assertRaisesRegex(quipu.Failed, r"operation 1 \(require 'py/who' in default: absent\)") as caught:
            self.client.submit([PUT], absent)
        self.assertEqual((caught.exception.failed_operation, caught.exception.operation), (1, absent))

    def test_failures_in_a_pipeline_lose_no_other_result(self) -> None:
        batch = [quipu.put(f"py/many/{number}", "") for number in range(40)]
        batch[3], batch[4], batch[5] = [quipu.require("py/nobody", "present")], quipu.put("k", "v", "none"), []
        outcomes = self.client.submit_many(batch, window=8)
        self.assertEqual([type(outcome) for outcome in outcomes[3:6]], [quipu.Failed, quipu.Refused, quipu.Wrong])
        written = {int(entry["key"][8:]): entry["version"] for entry in self.client.scan("py/many/")}
        results = {n: outcome for n, outcome in enumerate(outcomes) if not isinstance(outcome, quipu.Error)}
        self.assertEqual(len(results), 37)
        self.assertEqual(written, {n: {"height": r["height"], "position": r["position"]} for n, r in results.items()})

    def test_a_scan_has_an_end_and_a_direction_across_pages(self) -> None:
        keys = [b"py/range \xff%03d" % number for number in range(230)]
        self.client.submit([quipu.put(key, "") for key in keys])
        for options, expected in [
            ({"end": keys[220]}, keys[:220]),
            ({"reverse": True}, keys[::-1]),
            ({"end": keys[220], "reverse": True}, keys[219::-1]),
        ]:
            self.assertEqual([entry["key"] for entry in self.client.scan("py/range ", **options)], expected)

    def test_a_proof_shows_a_value_or_its_absence_and_can_be_required_to_be_recent(self) -> None:
        key, genesis = b"py/proof \xff", DIR / "genesis.toml"
        first = self.client.submit(quipu.put(key, b"\xfe"))
        self.client.submit(quipu.delete(key))
        earlier = self.client.proof(key, at=first["height"])
        self.assertEqual(quipu.verify_proof(earlier, genesis, key, at=first["height"]).value, b"\xfe")
        with proxy(cut("close", 1)) as url, mock.patch("time.sleep"):
            latest = quipu.Client(url).proof(key, max_age=0)
        self.assertIsNone(quipu.verify_proof(latest, genesis, key, max_age=600).value)
        with mock.patch("time.time", return_value=time.time() + 700):
            self.assertRaisesRegex(quipu.Wrong, "seconds old", quipu.verify_proof, latest, genesis, key, max_age=600)
