"""What applications rely on: exceptions, lists of operations, state proofs, pipelining, provenance and ranges."""

import contextlib
import datetime
import io
import json
import os
import pickle
import random
import socket
import tarfile
import tempfile
import threading
import time
import unittest
import urllib.error
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import quipu
from test_deployment import cut, proxy
from test_faults import node

DIR = Path(os.environ.get("QUIPU_DIR", "."))
NODE = os.environ.get("QUIPU_NODES", "").split(",")[0]
FIXTURES = Path(__file__).resolve().parents[2] / "tests/compatibility/fixtures/cee339a"
NO_SERVER = "http://127.0.0.1:1"
NETWORK = "00" * 32
KEY = quipu.generate_key()
PUT = quipu.put("k", "v")


def offline(url: str = NO_SERVER, kind: type = quipu.Client, **options: float) -> quipu.Client:
    return kind(url, key=KEY, network=NETWORK, **options)


class Exceptions(unittest.TestCase):
    def test_every_exception_has_the_base_class(self) -> None:
        classes = [item for item in vars(quipu).values() if isinstance(item, type) and issubclass(item, Exception)]
        self.assertIn(quipu.Wrong, classes)
        self.assertEqual([item for item in classes if not issubclass(item, quipu.Error)], [])

    def test_a_transport_error_keeps_its_class_and_names_the_node(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent, mock.patch("quipu.PATIENCE", 0):
            stalled = f"http://127.0.0.1:{silent.getsockname()[1]}"
            for url, kind in [(NO_SERVER, urllib.error.URLError), (stalled, TimeoutError)]:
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
            "a signing key must be the result of read_key.*not str": lambda: quipu.Client(NO_SERVER, key="client.key"),
            "timeout must": lambda: quipu.Client(NO_SERVER, timeout="5"),
            "a token must": lambda: quipu.Client(NO_SERVER, token=b"secret"),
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
            "at needs a time zone": lambda: client.get("k", at=datetime.datetime(2030, 1, 31)),
            "until needs a time zone": lambda: client.history("k", until=datetime.datetime(2030, 1, 31)),
            "give at as a height": lambda: quipu.verify_proof(b"", "genesis.toml", "k", at="2030-01-31"),
            "64 hex digits": lambda: quipu.sign("abcd", KEY, [PUT], expires_at=1),
            "is not a genesis file": lambda: quipu.verify_proof(b"", __file__, "k"),
        }
        for kind, cases in [(TypeError, wrong_types), (ValueError, wrong_values)]:
            for message, use in cases.items():
                with self.subTest(message), mock.patch("quipu.PATIENCE", 0):
                    with self.assertRaisesRegex(kind, message) as caught:
                        use()
                    self.assertIsInstance(caught.exception, quipu.Error)

    def test_a_lone_surrogate_is_named(self) -> None:
        client, bad = offline(), "a\ud800"
        for what, use in [
            ("a key", lambda: client.get(bad)),
            ("a value", lambda: quipu.put("k", bad)),
            ("a namespace", lambda: quipu.delete("k", bad)),
            ("a namespace", lambda: quipu.verify_proof(b"", "genesis.toml", "k", bad)),
            ("a memo", lambda: client.submit_many([PUT], memo=bad)),
            ("member", lambda: next(client.watch(member=bad))),
        ]:
            with self.subTest(what):
                with self.assertRaisesRegex(UnicodeEncodeError, f"{what} has an unpaired surrogate") as caught:
                    use()
                self.assertIsInstance(caught.exception, quipu.InvalidValue)

    def test_a_token_or_url_that_http_cannot_carry_is_refused(self) -> None:
        for token in ["secret\n", "secret\ud800"]:
            with self.subTest(token=token), self.assertRaisesRegex(quipu.InvalidValue, "^a token(?!.*secret)"):
                quipu.Client(NO_SERVER, token=token)
        for url in [f"{NO_SERVER}/\u00e9", "http://\ud800", "http://a..b"]:
            with self.subTest(url=url):
                self.assertRaisesRegex(quipu.InvalidValue, "not the URL of a node", quipu.Client, url)

    def test_a_malformed_event_is_a_bad_response(self) -> None:
        data = [b"{", b"\xff", b"7", b'{"key": {"hex": 1}}', b"[" * 100_000]
        for event in [b"data: {}", *(b"event: block\ndata: " + item for item in data)]:
            stream = io.BytesIO(b"event: block\ndata: {}\n\n" + event + b"\n\n")
            with self.subTest(event[:50]), mock.patch("quipu.Client.open", return_value=stream):
                events = offline().watch()
                self.assertEqual(next(events), ("block", {}))
                self.assertRaisesRegex(quipu.BadResponse, "an event is malformed", next, events)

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

    def test_a_generator_may_reuse_its_list(self) -> None:
        def transactions() -> Iterator[list[Any]]:
            operations: list[Any] = []
            for key in "abc":
                operations[:] = [quipu.delete(key)]
                yield operations

        with mock.patch("quipu.Client.submit", side_effect=lambda operation, **_: operation):
            self.assertEqual(offline().submit_many(transactions()), [quipu.delete(key) for key in "abc"])

    def test_the_rest_is_not_sent_once_the_network_is_down(self) -> None:
        with mock.patch("quipu.PATIENCE", 0):
            outcomes = offline().submit_many([PUT] * 10, window=1)
        self.assertEqual([type(outcome).__name__ for outcome in outcomes], ["Unreachable"] * 8 + ["NotSent"] * 2)


def released(version: str) -> dict[str, bytes]:
    """The files of the fixture that the release wrote in a chain format."""
    with tarfile.open(FIXTURES / f"format-{version}.tar.gz") as archive:
        return {item.name: archive.extractfile(item).read() for item in archive if item.isfile()}


def mutated(rng: random.Random, data: bytes, true_entries: list[Any]) -> bytes:
    """A proof with random bytes replaced, or a well-formed one with parts of other true proofs."""
    if rng.random() < 0.4:
        start = rng.randrange(len(data))
        return data[:start] + rng.randbytes(rng.randrange(4)) + data[start + rng.randrange(4) :]
    proof = quipu.verify.decode(quipu.verify.StateProof, data)
    for _ in range(rng.randint(1, 2)):
        index, other = rng.randrange(len(proof.shown)), rng.choice(true_entries)
        own = proof.shown[index]
        variants = [other, other._replace(value=None), own._replace(value=other.value), own._replace(held=other.held)]
        replacement = rng.sample([own, *variants], rng.randint(len(proof.shown) == 1, 2))
        proof.shown[index : index + 1] = replacement
    return quipu.verify.encode(quipu.verify.StateProof, proof)


class ReleasedProofs(unittest.TestCase):
    def test_a_mutated_proof_is_refused_or_still_true(self) -> None:
        files, genesis = released("2"), Path(self.enterContext(tempfile.TemporaryDirectory())) / "genesis.toml"
        genesis.write_bytes(files["genesis.toml"])
        records = [json.loads(line) for line in files["expected/proofs.ndjson"].splitlines()]
        proofs = [(files[record["arguments"][2]], record["output"][0]) for record in records]
        true_entries = [item for data, _ in proofs for item in quipu.verify.decode(quipu.verify.StateProof, data).shown]
        for seed in range(4000 if os.environ.get("QUIPU_TEST_DEPTH") == "full" else 200):
            data, expected = proofs[seed % len(proofs)]
            data = mutated(random.Random(seed), data, true_entries)
            asked, entries = expected["asked"], expected["entries"]
            with self.subTest(seed=seed), contextlib.suppress(quipu.Wrong):
                if "key" in asked:
                    proven = quipu.verify_proof(data, genesis, asked["key"], at=expected["height"])
                    [entry] = entries or [{"value": None, "version": None}]
                    self.assertEqual(proven[:2], (entry["value"], entry["version"]))
                else:
                    scan = quipu.verify_scan_proof(data, genesis, asked["prefix"], at=expected["height"])
                    self.assertEqual(scan[:2], (entries[: len(scan.entries)], len(scan.entries) < len(entries)))

    def test_proofs_of_both_chain_formats_verify_only_for_their_question_and_network(self) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        files = {version: released(version) for version in "12"}
        for version in "12":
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
