"""Sharded namespaces. The Rust test that runs this starts two shards, and adds and removes one when asked."""

import asyncio
import contextlib
import json
import os
import subprocess
import threading
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path
from typing import Any
from unittest import mock

import quipu
from quipu import _intents, _ring, aio, policies, shards
from quipu.shards import Aborted, InDoubt, NoRoute, Ring, Shards, bucket_of, stored_key
from test_aio import cancel_at
from test_gateway import LOCKED, Gateway, claim, refuse

DIR = Path(os.environ.get("QUIPU_SHARDS_DIR", "."))
NODE = os.environ.get("QUIPU_SHARDS_NODE", "")


def client(genesis: Path | None = DIR / "net/shard1", **options: Any) -> quipu.Client:
    return quipu.Client(NODE, key=quipu.read_key(DIR / "net/client.key"), genesis=genesis, **options)


def during(change: str, work: Callable[[int], object]) -> None:
    """Asks for a change of the shards, and repeats `work` until it is complete."""
    (DIR / f"{change}.python").touch()
    deadline = time.monotonic() + 300
    for number in count():
        is_done = (DIR / f"{change}.python.done").exists()
        work(number)
        if is_done:
            return
        assert time.monotonic() < deadline, f"{change} did not end"
        time.sleep(0.05)


def spread(router: Shards, prefix: str) -> list[str]:
    """A key for each shard of the ring."""
    ring = router.ring()
    owners = ring.owners()
    return [
        next(key for number in count() if owners[bucket_of(key := f"{prefix}{number}")] == network)
        for network in ring.ledgers
    ]


def values(router: Shards, keys: list[str]) -> list[Any]:
    return [(router.get(key) or {"value": None})["value"] for key in keys]


def prepare(router: Shards, keys: list[str], value: str) -> _intents.IntentRun:
    run = _intents.IntentRun(router._split([quipu.put(key, value) for key in keys]), router._routes.client)
    run.prepare()
    return run


def cli(*arguments: Any) -> int:
    return subprocess.run(["quipu", "--network", DIR / "net", *arguments], capture_output=True).returncode


def genesis_of(shard: Any) -> Path:
    return DIR / "net" / shard.name / "genesis.toml"


@unittest.skipUnless(NODE, "QUIPU_SHARDS_NODE names no network")
class Sharded(unittest.TestCase):
    """The tests run in the order of their names, and the last one changes the shards."""

    def test_buckets_and_rings_agree_with_the_ledger(self) -> None:
        vectors = json.loads((DIR / "vectors.json").read_text())
        for key, stored in vectors["keys"]:
            self.assertEqual(stored_key(bytes.fromhex(key)).hex(), stored)
        for ring in vectors["rings"]:
            for planned, expected in zip(Ring(1, tuple(ring["ledgers"])).owners(), ring["owners"], strict=True):
                self.assertEqual(planned, expected)
            buckets = {bucket for bucket, owner in enumerate(ring["owners"]) if owner == ring["ledgers"][0]}
            self.assertEqual(_ring.decode_buckets(ring["first"]), buckets)
            self.assertEqual(_ring.encode_buckets(buckets), ring["first"])

    def test_a_signer_signs_batches_and_intents(self) -> None:
        key, messages, failing = quipu.read_key(DIR / "net/client.key"), [], set()

        def sign(message: bytes) -> bytes:
            messages.append(message.hex())
            if len(messages) in failing:
                raise ConnectionError("throttled")
            return key.sign(message)

        remote = quipu.Client(NODE, key=quipu.Signer(quipu.public_key(key), sign), genesis=DIR / "net/shard1")
        router = Shards(remote)
        keys = spread(router, "py/signer/")
        # Call 1 is for the first intent, 2 for the second, 3 locks one shard, and 4 is to lock the other.
        failing.update([1, 4])
        self.assertRaises(quipu.SigningFailed, router.apply, [quipu.put(name, "lost") for name in keys])
        self.assertEqual(values(router, keys), [None, None])
        self.assertIsNotNone(router.apply([quipu.put(name, "kept") for name in keys]).intent)
        self.assertEqual(values(router, keys), ["kept", "kept"])

        before = len(messages)
        outcomes = remote.submit_many([quipu.require(name, "absent", "land") for name in keys])
        self.assertCountEqual(messages[before:], [outcome["id"] for outcome in outcomes])

    def test_bad_input_is_refused(self) -> None:
        router = Shards(client())
        self.assertRaisesRegex(quipu.InvalidValue, "1 to 1022 bytes", router.get, "k" * 1023)
        self.assertRaisesRegex(quipu.InvalidValue, "131072", router.put, "py/large", bytes(131_073))
        self.assertRaisesRegex(quipu.InvalidValue, "wait must", router.put, "py/k", "v", wait="none")
        many = [quipu.put(f"py/many/{number}", "") for number in range(129)]
        self.assertRaisesRegex(quipu.InvalidValue, "128 operations.*{tag}", router.apply, many)
        self.assertRaisesRegex(NoRoute, "not sharded", Shards(client(), "land").get, "k")

    def test_keys_are_written_read_and_scanned_in_order(self) -> None:
        router = Shards(client())
        keys = sorted([f"py/scan/{number:02}".encode() for number in range(12)] + [b"py/scan/\xff", b"py/scan/{t}a"])
        written = router.apply([quipu.put(key, key) for key in keys], quipu.put("py/scan0", "outside"))
        self.assertEqual(router.get(b"py/scan/\xff")["value"], b"py/scan/\xff")

        def scan(prefix: str, **options: Any) -> list[bytes]:
            return [quipu.as_bytes(entry["key"]) for entry in router.scan(prefix, **options)]

        with mock.patch.object(shards, "_PAGE_SIZE", 2):
            self.assertEqual(scan("py/scan/"), keys)
            self.assertEqual(scan("py/scan/", reverse=True, end=keys[9]), keys[:9][::-1])
        self.assertEqual(scan("py/scan/{t}"), [b"py/scan/{t}a"])
        deleted = router.delete(keys[0])
        self.assertEqual((router.get(keys[0]), deleted.shard), (None, router.shard_of(keys[0])))
        self.assertEqual([change["value"] for change in router.history(keys[0])], [keys[0].decode(), None])
        for shard, result, _ in [written, deleted]:
            proven = quipu.verify_receipt(shard.client.receipt(result["id"]), DIR / f"net/{shard.name}/genesis.toml")
            self.assertEqual(proven.outcome[0], "applied")

    def test_intents_are_atomic_under_contention(self) -> None:
        router = Shards(client())
        keys = spread(router, "py/pair/")
        self.assertIsNotNone(router.apply([quipu.put(key, "0") for key in keys], wait="certified").intent)
        for stale in keys:
            with self.assertRaises(Aborted) as raised:
                router.apply(quipu.require(stale, "absent"), [quipu.put(key, "lost") for key in keys])
            self.assertEqual(raised.exception.detail, "condition_failed")
        with self.assertRaisesRegex(quipu.Failed, f"require '{keys[0]}' in default"):
            router.apply(quipu.require(keys[0], "absent"))

        def increment(number: int) -> None:
            own = Shards(client() if number else client(genesis=None))
            while True:
                value = own.get(keys[0])["value"]
                try:
                    puts = [quipu.put(key, str(int(value) + 1)) for key in keys]
                    own.apply([quipu.require(key, {"value": value}) for key in keys], puts)
                    return
                except quipu.Failed as failed:
                    self.assertEqual(failed.detail, "condition_failed")

        with ThreadPoolExecutor(3) as pool:
            list(pool.map(increment, range(3)))
        self.assertEqual(values(router, keys), ["3", "3"])
        # Another namespace is on the first ledger, and its policy adds a lock.
        land = policies.OwnedKeys(client(), "land")
        land.claim("py")
        router.apply(quipu.put("py", "meadow", "land"), [quipu.delete(key) for key in keys])
        self.assertEqual(client().get("py", "land")["value"], "meadow")

    def test_intent_that_cannot_end_is_in_doubt_and_can_be_continued(self) -> None:
        router = Shards(client())
        keys = spread(router, "py/doubt/")
        run = prepare(router, keys, "late")
        with mock.patch.object(quipu.Client, "proof", side_effect=quipu.Busy(503, {})):
            self.assertRaisesRegex(InDoubt, f"{run.id}.*quipu relay", run.run, 0)
        self.assertEqual(values(router, keys), [None, None])
        # The intent is ended by someone else, so the steps of this run fail.
        other = _intents.IntentRun.__new__(_intents.IntentRun)
        vars(other).update(vars(run), _statuses=dict(run._statuses), _heights=dict(run._heights))
        decision = other.run(30)
        self.assertEqual(run.run(30)["id"], decision["id"])
        self.assertEqual(values(router, keys), ["late", "late"])

    def test_locked_writes_are_signed_again(self) -> None:
        router = Shards(client())
        keys = spread(router, "py/lock/")
        run, plain = prepare(router, keys, "intent"), router.shard_of(keys[0]).client
        put = quipu.put(stored_key(keys[0]), "plain")
        self.assertRaisesRegex(quipu.Failed, "lock", plain.submit, put, lock_timeout=0.02)
        self.assertRaisesRegex(quipu.Failed, "lock", router.put, keys[1], "routed", lock_timeout=0.02)
        waiting, wait = threading.Barrier(3), quipu._Backoff.wait
        waited = set()

        def meet(backoff: quipu._Backoff) -> bool:
            if threading.current_thread() is not threading.main_thread() and backoff.deadline > time.monotonic():
                if threading.get_ident() not in waited:
                    waited.add(threading.get_ident())
                    waiting.wait(60)
            return wait(backoff)

        with mock.patch.object(quipu._Backoff, "wait", meet), ThreadPoolExecutor(2) as pool:
            writes = [pool.submit(plain.submit, put), pool.submit(Shards(client()).put, keys[1], "routed")]
            waiting.wait(60)
            run.run(30)
            for write in writes:
                write.result()
        self.assertEqual(values(router, keys), ["plain", "routed"])

    def test_lying_gateway_of_another_shard_gets_one_signature(self) -> None:
        honest = Shards(client())
        key = next(key for key in spread(honest, "py/lie/") if honest.shard_of(key).name == "shard2")
        gateway = Gateway(self, honest.shard_of(key).client.nodes[0], {})
        router = Shards(client(), urls={"shard2": gateway.url})
        cases = [
            ({"POST": claim(**LOCKED | {"detail": "wrong_shard"})}, None),
            ({"POST": refuse(503, "busy")}, None),
            ({"POST": refuse(409, "wrong_shard")}, quipu.Unsettled),
            ({"POST": refuse(302, "moved")}, quipu.Refused),
            ({"POST": claim(**LOCKED, instructions=1)}, quipu.Unsettled),
            ({"POST": claim(**LOCKED), "/receipt": lambda _: (200, b"")}, quipu.Failed),
        ]
        for number, (lies, error) in enumerate(cases):
            gateway.lies.update(lies)
            gateway.signed.clear()
            with self.subTest(number):
                with self.assertRaises(error) if error else contextlib.nullcontext():
                    router.put(key, "once")
                self.assertEqual(len(set(gateway.signed)), 1)

    def test_ledger_that_is_not_a_shard_yet_gets_no_write(self) -> None:
        honest = Shards(client())
        key = next(key for key in spread(honest, "py/early/") if honest.shard_of(key).name == "shard2")
        # One answer is for the survey, and one for the check before the write.
        lies = dict.fromkeys(["/shards", "/shards/"], refuse(404, "not_sharded"))
        gateway = Gateway(self, honest.shard_of(key).client.nodes[0], lies)
        router = Shards(client(), urls={"shard2": gateway.url}, timeout=0)
        self.assertRaisesRegex(NoRoute, "not ready", router.put, key, "early")
        self.assertIsNone(honest.get(key))

    def test_new_instance_can_be_shared_by_threads(self) -> None:
        router, keys = Shards(client()), [f"py/threads/{number}" for number in range(8)]
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(router.put, keys, keys))
        self.assertEqual(values(router, keys), keys)

    def test_plain_client_does_not_scan_one_shard_in_silence(self) -> None:
        with self.assertLogs("quipu") as logs:
            list(client().scan())
        self.assertIn("only one shard", logs.output[0])

    def test_lie_about_a_decision_is_not_believed(self) -> None:
        router, run = Shards(client()), _intents.IntentRun.run
        keys = spread(router, "py/decision/")
        puts = [quipu.put(key, "once") for key in keys]

        def report_abort(intent: _intents.IntentRun, timeout: float) -> None:
            result, intent._decision = run(intent, timeout), "abort"
            raise Aborted(intent.id, "locked", result)

        with mock.patch.object(_intents.IntentRun, "run", report_abort):
            self.assertRaisesRegex(InDoubt, "is to commit", router.apply, puts, lock_timeout=2)
        self.assertEqual(len(router.history(keys[0])), 1)
        with mock.patch.object(quipu.verify, "check_state_proof", side_effect=quipu.Wrong("forged")):
            self.assertRaisesRegex(InDoubt, "no node has proven", router.apply, puts, wait="certified")

    def test_other_shards_get_no_token_and_must_be_the_right_ledger(self) -> None:
        router = Shards(client(token="secret"))
        found = [router.shard(network) for network in router.ring().ledgers]
        self.assertEqual({shard.name: bool(shard.client.headers) for shard in found}, {"shard1": True, "shard2": False})
        other = next(shard for shard in found if shard.name == "shard2")
        own = Shards(client(), connect=lambda link: quipu.Client(*link.urls, token=link.name))
        self.assertEqual(own.shard(other.network).client.headers, {"Authorization": "Bearer shard2"})
        misled = Shards(client(), urls={"shard2": NODE})
        self.assertRaisesRegex(NoRoute, "is a node of network", list, misled.scan())

    def test_proofs_are_judged_as_by_the_cli(self) -> None:
        router, file = Shards(client()), DIR / "python.proof"
        key, far = spread(router, "py/proof/")
        old, new = (router.put(key, value).result["height"] for value in ("old", "new"))
        (shard, good), other = router.proof(key, max_age=30), router.shard_of(far)
        genesis, verify = genesis_of(shard), shards.verify_shard_proof
        self.assertEqual(verify(good, genesis, key, max_age=3600).value, "new")
        earlier = router.proof(key, at=old).data
        self.assertEqual(verify(earlier, genesis, key, at=old).value, "old")
        self.assertIsNone(verify(router.proof(far).data, genesis_of(other), far).value)
        self.assertRaisesRegex(NoRoute, "did not serve", router.proof, key, at=1)
        self.assertRaisesRegex(quipu.Wrong, "earlier state", verify, earlier, genesis, key, max_age=3600)
        self.assertRaisesRegex(quipu.Wrong, "another key", verify, good, genesis, far)
        self.assertRaisesRegex(quipu.Wrong, "another key", verify, good, genesis, key, "land")
        self.assertRaisesRegex(quipu.Wrong, "not a shard proof", verify, shard.client.proof(key), genesis, key)
        self.assertRaisesRegex(quipu.Wrong, "verify_shard_proof", quipu.verify_proof, good, genesis, key)

        def join(stored: bytes, record: str = "shard/default", at: str = new) -> bytes:
            return b"\x83" + shard.client.proof(record, "quipu.system", at) + shard.client.proof(stored, at=new)

        def judge(data: bytes) -> int:
            file.write_bytes(data)
            return cli("proof", "verify", file, "--genesis", genesis)

        self.assertEqual([judge(good), judge(earlier), judge(join(stored_key(key)))], [0, 0, 0])
        bad = [
            (join(stored_key(far)), far),  # absent, but only from this shard
            (join(stored_key(key)[:2] + far.encode()), far),
            (join(stored_key(key), at=old), key),
            (join(stored_key(key), "ring/default"), key),
            (router.proof(far).data, far),
            (good[:-1], key),
            (good + b"\0", key),
        ]
        for index in [1, *range(0, len(good), len(good) // 8)]:
            bad.append((good[:index] + bytes([good[index] ^ 1]) + good[index + 1 :], key))
        for number, (data, asked) in enumerate(bad):
            with self.subTest(number):
                self.assertEqual(judge(data), 3)
                self.assertRaises(quipu.Wrong, verify, data, genesis, asked)

        self.assertEqual(cli("get", key, "--proof", "--out", file), 0)
        self.assertEqual(verify(file.read_bytes(), genesis, key).value, "new")
        genesis = genesis_of(router.apply(quipu.put("py{proof}" + name, name) for name in "abc").shard)
        self.assertEqual(cli("scan", "py{proof}", "--after=py{proof}a", "--limit=1", "--proof", "--out", file), 0)
        scan = shards.verify_shard_scan_proof(file.read_bytes(), genesis, "py{proof}", after="py{proof}a")
        self.assertEqual(([entry["key"] for entry in scan.entries], scan.more), (["py{proof}b"], True))
        self.assertRaises(quipu.Wrong, shards.verify_shard_scan_proof, file.read_bytes(), genesis, "py{proof}")

    def test_asyncio_ends_an_intent_that_was_cancelled_at_any_step(self) -> None:
        keys = sorted(spread(Shards(client()), "py/aio/"))

        async def main() -> None:
            router = aio.Shards(aio.Client(NODE, key=client().key, genesis=DIR / "net/shard1"))
            shard, result, _ = await router.put(keys[0], "first")
            self.assertEqual((await shard.client.transaction(result["id"]))["status"], "applied")
            proof = await router.proof(keys[0])
            self.assertEqual(shards.verify_shard_proof(proof.data, genesis_of(proof.shard), keys[0]).value, "first")
            for step, is_sent in [(1, False), (1, True), (2, True), (3, True), (4, False), (5, True)]:
                value = f"{step} {is_sent}"
                [write] = await cancel_at(router.apply(quipu.put(key, value) for key in keys), step, is_sent)
                self.assertEqual((await write.outcome())["status"], "applied")
                self.assertEqual([entry["value"] async for entry in router.scan("py/aio/")], [value] * 2)
            [write] = await cancel_at(router.apply(quipu.require(key, "absent") for key in keys))
            for _ in range(2):
                self.assertEqual((await write.outcome())["detail"], "condition_failed")
            for key in keys:
                await router.delete(key, lock_timeout=0)
            self.assertEqual(len(await router.history(keys[1])), 7)

        asyncio.run(main())

    def test_shards_change_under_a_running_client(self) -> None:
        router, idle = Shards(client()), [Shards(client(genesis=None)) for _ in range(4)]
        first = router.ring()
        expected = {f"py/move/{number:03}": "old" for number in range(60)}
        for old in [router, *idle]:
            old.shard_of("py")
        router.apply(quipu.put(key, value) for key, value in expected.items())
        keys, pair = list(expected), spread(router, "py/both/")

        def check(reader: Shards) -> None:
            self.assertEqual([(entry["key"], entry["value"]) for entry in reader.scan("py/move/")], [*expected.items()])

        def work(number: int) -> None:
            key = keys[number % len(keys)]
            router.put(key, expected[key] + ".")
            expected[key] += "."
            self.assertEqual(router.get(key)["value"], expected[key])
            router.apply(quipu.put(key, str(number)) for key in pair)
            self.assertEqual(values(router, pair), [str(number)] * 2)
            check(router)

        tagged = [f"py/{{{number}}}/" for number in range(40)]
        router.apply(quipu.put(prefix + name, "old") for prefix in tagged for name in "ab")
        written = max(int(router.history(key)[-1]["time"] or 0) for key in [prefix + "a" for prefix in tagged])
        then = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=written)
        during("add", work)
        owners = router.ring().owners()
        moved = next(key for key in keys if owners[bucket_of(key)] not in first.ledgers)
        self.assertEqual(idle[0].put(moved, expected[moved]).shard.name, "shard3")
        proven = shards.verify_shard_proof(idle[3].proof(moved).data, DIR / "net/shard3/genesis.toml", moved)
        self.assertEqual(proven.value, expected[moved])
        moves = [change["deleted"] for change in idle[0].history(moved) if change["moved"]]
        self.assertEqual(moves, [True, False])

        # The past of a moved key is on its former shard.
        prefix = next(prefix for prefix in tagged if owners[bucket_of(prefix)] not in first.ledgers)
        router.put(prefix + "a", "new")
        self.assertEqual(router.get(prefix + "a", at=then)["value"], "old")
        self.assertEqual(router.get(prefix + "a", at="9999-01-01")["value"], "new")
        listed = [(entry["key"], entry["value"]) for entry in router.scan(prefix, at=then, end=prefix + "b")]
        self.assertEqual(listed, [(prefix + "a", "old")])
        shard, proof = router.proof(prefix + "a", at=then)
        self.assertEqual(shards.verify_shard_proof(proof, genesis_of(shard), prefix + "a").value, "old")
        self.assertRaisesRegex(NoRoute, "no shard served", router.get, moved, at="2000-01-01")
        self.assertRaisesRegex(quipu.InvalidValue, "quipu scan --at", router.scan, "py/", at=then)

        during("remove", work)
        during("stop", lambda _: None)
        check(idle[1])
        self.assertEqual(values(idle[2], keys), list(expected.values()))
        self.assertRaises(quipu.Unreachable, Shards(client(), timeout=0).history, moved)
        self.assertEqual(router.history(moved, former=False)[-1]["value"], expected[moved])

        # Each link must be advanced before it accepts a proof.
        during("members", lambda _: None)
        member = ["member", "add", "python", quipu.public_key(quipu.generate_key())]
        for name in ["shard1", "shard3"]:
            subprocess.run(["quipu", "--network", DIR / "net" / name, *member], check=True, capture_output=True)
        pair = spread(router, "py/both/")
        router.apply(quipu.put(key, "advanced") for key in pair)
        self.assertEqual(values(router, pair), ["advanced"] * 2)
