"""Watches, unknown namespaces, folders, busy ledgers and the test ledger, with the programs in QUIPU_PROGRAMS."""

import asyncio
import faulthandler
import io
import os
import pickle
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing, contextmanager, suppress
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest import mock

import quipu
from quipu import put
from quipu.assets import Asset
from quipu.policies import OwnedKeys
from quipu.shards import Shards, verify_shard_proof
from quipu.testing import CommandFailed, Ledger
from test_gateway import Gateway, claim, refuse

PROGRAMS = os.environ.get("QUIPU_PROGRAMS")
full_tier = unittest.skipUnless(os.environ.get("QUIPU_TEST_DEPTH") == "full", "full tier")
RULE = """rule.bank = { check = "sender.organisation == 'bank'", message = "Only the bank." }
rule.reveal = { prefix = "bid/", check = "time >= new.closes", message = "Too early." }
rule.known = { prefix = "bid/", check = "raw('default', 'lot') != b'sold'", message = "Sold." }
rule.heavy = { prefix = "sum/", check = "new.all(a, new.all(b, new.all(c, true)))", message = "Unbalanced." }"""


def setUpModule() -> None:
    if not PROGRAMS:
        raise unittest.SkipTest("QUIPU_PROGRAMS is not set")
    faulthandler.dump_traceback_later(240, exit=True)  # a watch that misses an event waits for ever
    unittest.addModuleCleanup(faulthandler.cancel_dump_traceback_later)


def take(client: quipu.Client, count: int, **options: Any) -> list[Any]:
    with closing(client.watch(**options)) as events:
        return [next(events)[1] for _ in range(count)]


class OneLedger(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        foreign = dict.fromkeys(["QUIPU_NETWORK", "QUIPU_KEY", "QUIPU_CONTACTS", "QUIPU_OUTPUT"], "missing")
        with mock.patch.dict(os.environ, foreign):
            ledger = Ledger(
                members={"ann": {"roles": ["clerk"], "organisation": "bank"}},
                namespaces={"loans": {"writers": ["role:clerk", "member:client"], "policy": "write-once"}, "empty": {}},
                rules={"loans": RULE},
                programs=PROGRAMS,
            )
        cls.ledger, cls.ann = cls.enterClassContext(ledger), ledger.client("ann")

    def test_the_ledger_has_the_members_policies_and_rules(self) -> None:
        self.ann.submit(put("1", "x", "loans"))
        self.assertRaisesRegex(quipu.Failed, "write-once", self.ann.submit, put("1", "y", "loans"))
        self.assertRaisesRegex(quipu.Failed, "Only the bank", self.ledger.client().submit, put("2", "x", "loans"))
        self.assertRaisesRegex(quipu.InvalidValue, "only client, ann", self.ledger.client, "bob")

    def behind(self, lies: dict[str, Any]) -> quipu.Client:
        self.gateway = Gateway(self, self.ledger.urls[0], lies)
        return quipu.Client(self.gateway.url, key=self.ann.key, genesis=self.ledger.folder)

    def test_a_proxy_that_merges_slashes_gives_no_other_keys_value(self) -> None:
        self.ann.submit(put("p//q", "double"), put("p/q", "single"))
        client, real, is_old = self.ledger.client(), quipu.Client.open, False

        def merge(client: quipu.Client, path: str, query: dict[str, Any], *request: Any) -> Any:
            if is_old and "exact_key" in query:
                raise quipu.Refused(400, {"detail": "this route has no parameter 'exact_key'"})
            return real(client, path.replace("%2F%2F", "%2F"), query, *request)

        with mock.patch.object(quipu.Client, "open", merge):
            is_old = True
            self.assertRaisesRegex(quipu.BadResponse, "a proxy", client.get, "p//q")
            self.assertRaisesRegex(quipu.BadResponse, "a proxy", list, client.history("p//q"))
            is_old = False
            self.assertEqual(client.get("p//q")["value"], "double")
            self.assertEqual([change["value"] for change in client.history("p//q")], ["double"])

    def sent(self) -> int:
        return sum(not body.startswith(b"{") for body in self.gateway.signed)

    def test_a_precheck_sends_nothing_that_would_fail(self) -> None:
        client, early = self.behind({}), put("bid/early", '{"closes": 9000000000000}', "loans")
        with mock.patch("time.time", return_value=1e10), self.assertRaises(quipu.PrecheckFailed) as caught:
            client.submit(early, precheck=True)
        error = pickle.loads(pickle.dumps(caught.exception))
        self.assertEqual((error.code, error.rule["name"]), ("rule_failed", "reveal"))
        self.assertRegex(str(error), "^Too early.*was not sent")
        self.assertIsInstance(client.submit_many([early], precheck=True)[0], quipu.PrecheckFailed)
        version = self.ann.submit(put("held", "1"))
        version = {field: version[field] for field in ("height", "position")}
        for false in "absent", {"value": "2"}, {"version": version | {"position": "9"}}:
            operations = quipu.require("held", false), put("held", "secret")
            self.assertRaisesRegex(quipu.PrecheckFailed, "condition is false", client.submit, operations, precheck=True)
        self.assertRaises(quipu.InvalidType, client.submit, early, precheck="yes")
        self.assertEqual(self.sent(), 0)
        true = [quipu.require("held", one) for one in ("present", {"value": "1"}, {"version": version})]
        client.submit(true, quipu.delete("held"), quipu.require("held", "absent"), precheck=True)

    def asset(self, name: str, client: quipu.Client) -> Asset:
        """An asset of Ann's mint, in a new namespace of the same name."""
        self.ledger.run("namespace", "add", name, "--policy=assets", "--controls", "--writers=everyone")
        asset = Asset(client, name, "EUR")
        asset.define(decimals=2, issuer="ann/mint")
        asset.open()
        return asset

    def test_a_precheck_sends_nothing_that_a_policy_may_refuse(self) -> None:
        asset, once = self.asset("cash", self.behind({})), put("once", "1", "loans")
        self.ledger.run("namespace", "add", "land", "--policy=owned", "--writers=everyone")
        asset.client.submit(once, precheck=True)
        sent, twice = self.sent(), put("twice", "1", "loans")
        for code, operations in [
            ("unforeseeable", asset.operations.transfer(1, payee="ann/mint", id="overdraft")),
            ("unforeseeable", put("plot", "1", "land")),
            ("policy_failed", once),
            ("policy_failed", [twice, twice]),
            ("policy_failed", quipu.delete("once", "loans")),
            ("condition_failed", [put("k", "1"), quipu.require("k", {"value": "2"})]),
            ("condition_failed", [put("k", "1"), quipu.require("plot", "present", "land.owner")]),
        ]:
            with self.assertRaises(quipu.PrecheckFailed) as caught:
                asset.client.submit(operations, memo="secret", precheck=True)
            self.assertEqual((caught.exception.code, self.sent()), (code, sent))

    def test_a_repetition_fails_if_it_has_been_undone(self) -> None:
        asset, grant = self.asset("bank", self.ann), {"spender": "client", "deadline": 2**52}
        rules = Path(self.ledger.folder, "bank.toml")
        rules.write_text('rule.grants = { on = ["allow"], check = "true", message = "Never." }')
        self.ledger.run("rules", "set", rules, "--namespace=bank")
        for name, do, undo in [
            ("allow", lambda **id: asset.allow(1, **grant, **id), lambda: asset.allow(2, **grant, id="more")),
            ("revoke", lambda **id: asset.revoke("client", **id), lambda: asset.allow(1, **grant, id="again")),
            ("freeze", lambda **id: asset.freeze("ann", **id), lambda: asset.unfreeze("ann")),
            ("unfreeze", lambda **id: asset.unfreeze("ann", **id), lambda: asset.freeze("ann")),
            ("nominate", lambda **id: asset.set_issuer("ann", **id), lambda: asset.set_issuer(None)),
        ]:
            self.assertEqual([do(id=name)["repeated"] for _ in range(2)], [False, True])
            undo()
            self.assertRaisesRegex(quipu.Failed, "since been undone", do, id=name)
            self.assertRaisesRegex(quipu.PrecheckFailed, "since been undone", do, id=name, precheck=True)

    def test_a_precheck_fails_closed(self) -> None:
        for lies in [
            {"/try": refuse(404, "no_route")},
            {"/try": refuse(400, "invalid_request")},
            {"/try": claim(verdict=None)},
            {"max_age=0": refuse(403, "forbidden")},  # the node's clock is not confirmed
        ]:
            bid = put("bid/closed", '{"closes": 0}', "loans")
            self.assertRaises(quipu.Error, self.behind(lies).submit, bid, memo="m", precheck=True)
            self.assertEqual((self.sent(), lies), (0, {}))

    def test_a_precheck_precedes_every_attempt(self) -> None:
        def then_write(status: int, value: str) -> Any:
            return lambda data: self.ann.submit(put("lot", value)) and (status, data)

        # The first write outdates a declared read, and the second makes a rule false.
        self.addCleanup(self.ann.submit, quipu.delete("lot"))
        operations = put("bid/raced", '{"closes": 0}', "loans"), quipu.require("race", "absent")
        client = self.behind({"/race": then_write(404, "open"), "POST /v1/transactions": then_write(200, "sold")})
        self.assertRaisesRegex(quipu.PrecheckFailed, "Sold.*failed attempt", client.submit, operations, precheck=True)
        self.assertEqual(self.sent(), 1)

    def test_an_exhausted_budget_is_not_reported_as_the_message(self) -> None:
        heavy = put("sum/1", str([1] * 40), "loans")
        older = self.behind({"/try": claim(rule={"namespace": "loans", "name": "heavy", "message": "Unbalanced."})})
        for client, precheck in (self.ann, False), (self.ann, True), (older, True):
            with self.assertRaisesRegex(quipu.Error, "budget of steps") as caught:
                client.submit(heavy, precheck=precheck)
            self.assertNotIn("Unbalanced", str(caught.exception))
            self.assertIn("budget", caught.exception.rule["error"])
        signed = self.ann.sign(heavy)
        self.assertRaisesRegex(quipu.Failed, "^Unbalanced", self.behind({"/try": refuse(503, "busy")}).send, signed)

    def test_no_argument_is_dropped(self) -> None:
        condition = quipu.require("k", "present")
        self.assertRaises(quipu.InvalidType, OwnedKeys(self.ann, "loans").put, "k", "v", condition)
        self.assertRaisesRegex(quipu.InvalidType, "pre_check", Shards(self.ann).put, "k", "v", pre_check=True)

    def test_a_watch_without_options_compares_its_last_block(self) -> None:
        class Restored(quipu.Client):
            """Its first stream ends after a keep-alive, and the chain has another block 1 from then on."""

            streams = 0

            def open(self, path: str, *request: Any) -> Any:
                self.streams += path == "/v1/events"
                if path == "/v1/events" and self.streams == 1:
                    return io.BytesIO(b"id: 1\n\n")
                return super().open(path, *request)

            def _read_at(self, *request: Any, **query: Any) -> Any:
                page = super()._read_at(*request, **query)
                return page if self.streams == 1 else {"blocks": [page["blocks"][0] | {"hash": "0" * 64}]}

        self.assertRaisesRegex(quipu.Refused, "another hash", take, Restored(*self.ledger.urls), 1)

    def test_a_watch_selects_applied_writes_of_a_prefix(self) -> None:
        start = self.ann.submit(quipu.require("é/1", "absent"), put("other", ""), put("é/1", "", "loans"))["height"]
        [failed] = self.ann.submit_many([[quipu.require("other", "absent"), put("é/1", "")]])
        done = self.ann.submit(quipu.delete("é/".encode() + b"\xff"))
        options = {"since": start, "namespace": "default", "prefix": "é/"}
        events = take(self.ann, 2, status="applied", **options)
        self.assertEqual([event["cursor"] for event in events], [done["height"] + ".0", done["height"]])
        self.assertEqual(take(self.ann, 1, status="failed", **options)[0]["id"], failed.result["id"])
        self.assertEqual(take(self.ann, 1, progress=True, **options)[0]["cursor"], start)
        self.assertEqual(take(self.ann, 1, since=start, prefix="é/")[0]["height"], start)
        [quiet] = take(self.ann, 1, since=1, namespace="empty", progress=True)
        self.assertGreaterEqual(int(quiet["cursor"]), int(done["height"]))

    def test_a_watch_resumes_inside_a_block(self) -> None:
        async def resume() -> None:
            async with self.ledger.aio_client("ann") as client:
                results = []
                while not (second := [result for result in results if result["position"] == "1"]):
                    results = await client.submit_many(put(f"many/{number}", "") for number in range(32))
                [first] = take(self.ann, 1, since=second[0]["height"])
                for after in first["cursor"], first["checkpoint"] + "\n":
                    async with aclosing(client.watch(1, prefix="many/", after=after)) as events:
                        self.assertEqual((await anext(events))[1]["id"], second[0]["id"])

        asyncio.run(resume())

    def test_a_foreign_cursor_is_refused(self) -> None:
        for after, cause in [("99999", "ends at"), ("1.0", "no such transaction"), ("1@" + "0" * 64, "another hash")]:
            self.assertRaisesRegex(quipu.Refused, cause, take, self.ann, 1, after=after)
        for after in "", "1.", "1@ab", 17.1:
            self.assertRaisesRegex(quipu.Error, "after must be", take, self.ann, 1, after=after)

    def test_a_watch_resumes_after_the_last_pruned_block(self) -> None:
        class Pruned(quipu.Client):
            def open(self, path: str, *request: Any) -> Any:
                if path == "/v1/blocks":
                    raise quipu.Refused(404, {"code": "not_known_here"})
                return super().open(path, *request)

        self.assertEqual(take(Pruned(*self.ledger.urls), 1, after="1")[0]["height"], "2")

    def test_an_unknown_namespace_does_not_look_empty(self) -> None:
        for read in [
            lambda client, name: client.get("k", name),
            lambda client, name: list(client.scan("", name)),
            lambda client, name: list(client.history("k", name)),
            lambda client, name: not take(client, 1, namespace=name, progress=True),
        ]:
            self.assertFalse(read(self.ann, "empty"))
            self.assertRaisesRegex(quipu.Refused, "no namespace 'emty'", read, self.ann, "emty")
            lenient = quipu.Client(*self.ledger.urls)
            with self.assertLogs("quipu") as logs:
                self.assertFalse(read(lenient, "emty") or read(lenient, "emty"))
            self.assertEqual(["no namespace 'emty'" in line for line in logs.output], [True])

    def test_urls_may_be_a_list(self) -> None:
        self.assertIsNone(quipu.Client(self.ledger.urls).get("missing"))
        self.assertRaisesRegex(quipu.InvalidValue, "needs the URL", quipu.Client, [])

    def test_a_binary_key_has_no_bucket(self) -> None:
        done = self.ann.submit(put(b"\0\1k", ""))
        self.assertEqual(take(self.ann, 1, since=1, prefix=b"\0\1")[0]["id"], done["id"])

    def test_a_folder_is_opened_without_a_proxy(self) -> None:
        with socket.socket() as proxy:
            proxy.bind(("127.0.0.1", 0))
            with mock.patch.dict(os.environ, http_proxy=f"http://127.0.0.1:{proxy.getsockname()[1]}", no_proxy=""):
                self.assertIsNone(quipu.Client.from_folder(self.ledger.folder).get("missing"))
        self.assertRaisesRegex(quipu.InvalidValue, "quipu network up", quipu.Client.from_folder, "missing")


@contextmanager
def steady(client: quipu.Client, operations: Callable[[int], Any]) -> Iterator[None]:
    """Sends a transaction every 20 ms, so that the leader never pauses to add an empty block."""
    stop = threading.Event()

    def write() -> None:
        number = 0
        while not stop.wait(0.02):
            number += 1
            with suppress(quipu.Failed):  # the response may have the outcome already
                client.submit(operations(number), wait="none")

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        writer.result()


def uncertified(detail: str = "that state is not certified yet") -> quipu.Busy:
    return quipu.Busy(409, {"code": "not_certified", "detail": detail})


def before_proofs(act: Callable[[Any], object]) -> Any:
    """Calls `act` with the `at` of each request for a proof. It may raise the node's refusal."""
    real = quipu.Client.open

    def open(client: quipu.Client, path: str, query: dict[str, Any], *request: Any) -> Any:
        if path.startswith("/v1/proof/"):
            act(query.get("at"))
        return real(client, path, query, *request)

    return mock.patch.object(quipu.Client, "open", open)


def refuse_latest(at: Any) -> None:
    """Responds as a busy node of release 0.5 does."""
    if at is None:
        raise uncertified()


class BusyLedger(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        rules = {
            "bids": 'rule.open = { check = "time < 4102444800000", message = "Closed." }',
            "cash": 'rule.grants = { on = ["allow"], check = "new.limit <= 50000", message = "Too generous." }',
        }
        namespaces = {"bids": {}, "cash": {"policy": "assets"}}
        ledger = Ledger(members=["bob"], namespaces=namespaces, rules=rules, programs=PROGRAMS)
        cls.ledger = cls.enterClassContext(ledger)
        cls.client, cls.genesis = cls.ledger.client(), cls.ledger.folder / "genesis.toml"
        cls.euro, cls.bob = (Asset(cls.ledger.client(name), "cash", "EUR") for name in ("client", "bob"))
        cls.euro.define(decimals=2)
        cls.bob.open()
        cls.enterClassContext(steady(cls.ledger.client(), lambda number: put(f"load/{number}", "x")))

    def test_a_proof_covers_the_last_write(self) -> None:
        self.client.submit(put("last", "written"))
        self.assertEqual(quipu.verify_proof(self.client.proof("last"), self.genesis, "last").value, "written")

    def test_a_listener_that_restarts_after_each_event_gets_each_once(self) -> None:
        orders = [self.client.submit(put(f"order/{number}", "new")) for number in range(5)]
        seen = []
        last = None
        while len(seen) < len(orders):
            with closing(self.client.watch(1, after=last, prefix="order/", status="applied")) as events:
                kind, event = next(events)
            last = event["checkpoint"]
            if kind == "transaction":
                seen.append(event["id"])
        self.assertEqual(seen, [order["id"] for order in orders])

    def test_a_proof_at_a_fixed_height_has_a_time(self) -> None:
        changes = [put("price", "2")]

        def overtake(at: Any) -> None:
            """Makes each requested height older than the newest certificate, and changes the key once."""
            refuse_latest(at)
            self.client.submit(changes.pop() if changes else put("other", ""), wait="certified")

        self.client.submit(put("price", "1"))
        with before_proofs(overtake):
            for key, value in ("price", "2"), ("absent", None):
                proof = self.client.proof(key, max_age=0)
                self.assertEqual(quipu.verify_proof(proof, self.genesis, key, max_age=240).value, value)

    def test_a_fixed_height_does_not_move_and_is_not_the_only_request(self) -> None:
        asked = []

        def never_certify_the_height(at: Any) -> None:
            asked.append(at)
            if len(asked) < 5:
                raise uncertified()

        with before_proofs(never_certify_the_height):
            self.client.proof("k")
        self.assertIsNotNone(asked[1])
        self.assertEqual(asked[:5], [None, asked[1], None, asked[1], None])

    def test_no_height_stands_in_for_a_fresh_block(self) -> None:
        stale = mock.Mock(side_effect=uncertified("the network has certified no block in the last 0 s"))
        with before_proofs(stale), mock.patch("quipu.PATIENCE", 0):
            self.assertRaises(quipu.Busy, self.client.proof, "k", max_age=0)
        stale.assert_called_once_with(None)

    def test_a_precheck_and_a_balance_get_their_proofs(self) -> None:
        height = self.euro.issue(3, payee="bob", id="proven")["height"]
        with before_proofs(refuse_latest):
            self.client.submit(put("bid", "12", "bids"), precheck=True)
            for demand in {"at": height}, {"max_age": 240}:
                proven = self.euro.proven_balance("bob", self.genesis, **demand)
                self.assertEqual(proven.available, self.euro.balance("bob", proven.height)["available"])
                self.assertGreaterEqual(proven.height, int(height))

    def allow(self, limit: int, id: str, *, draws: tuple[int, ...] = ()) -> Any:
        """Grants Bob `limit`. He gets one of his `draws` in before each of the owner's transactions."""
        amounts, send = list(draws), self.euro.client.send

        def overtaken(*arguments: Any) -> Any:
            if amounts:
                self.bob.draw(amounts.pop(0), payer="client", payee="bob", id=f"{id}-{len(amounts)}")
            return send(*arguments)

        with mock.patch.object(self.euro.client, "send", overtaken):
            return self.euro.allow(limit, spender="bob", deadline=2**52, id=id)

    def left(self) -> list[str]:
        return [allowance["left"] for allowance in self.euro.allowances()]

    def test_draws_during_a_grant_count_against_its_limit(self) -> None:
        self.allow(400, "first")
        self.assertRaisesRegex(quipu.Failed, "Too generous", self.allow, 501, "refused", draws=(1, 2))
        self.assertEqual(self.left(), ["397.00"])
        self.assertFalse(self.allow(50, "lower", draws=(10, 20))["repeated"])
        self.assertTrue(self.allow(50, "lower")["repeated"])
        self.assertEqual(self.left(), ["20.00"])
        self.allow(5, "lowest", draws=(2, 3))
        self.assertRaisesRegex(quipu.Failed, "now revoked", self.allow, 5, "lowest")
        self.assertEqual(self.left(), [])

    def test_an_allowance_is_lowered_while_the_spender_draws(self) -> None:
        self.allow(400, "usage")
        draw = self.bob.operations.draw
        with steady(self.bob.client, lambda number: draw("0.01", payer="client", payee="bob", id=f"usage-{number}")):
            for limit in range(59, 49, -1):
                self.allow(limit, f"limit-{limit}")
        self.assertTrue(0 < Decimal(*self.left()) <= 50)
        self.euro.revoke("bob")


class OwnLedgers(unittest.TestCase):
    def test_a_killed_test_leaves_nothing(self) -> None:
        start = f"it = quipu.testing.Ledger(programs={PROGRAMS!r})"
        script = f"import os, quipu.testing; {start}; print(it.folder, it.urls[0], flush=True); os.killpg(0, 9)"
        done = subprocess.run([sys.executable, "-Bc", script], capture_output=True, text=True, start_new_session=True)
        self.assertEqual(done.returncode, -signal.SIGKILL, done.stderr)
        folder, url = done.stdout.split()
        while Path(folder).parent.exists():
            time.sleep(0.02)
        self.assertRaises(ConnectionRefusedError, socket.create_connection, ("127.0.0.1", url.rpartition(":")[2]))

    def test_a_failed_set_up_says_why_and_leaves_nothing(self) -> None:
        with tempfile.TemporaryDirectory() as folder, mock.patch("tempfile.tempdir", folder):
            self.assertRaisesRegex(CommandFailed, "install Quipu", Ledger, programs=folder)
            self.assertRaisesRegex(quipu.InvalidType, "list of strings", Ledger, members="ann")
            self.assertRaisesRegex(quipu.InvalidType, "any of roles", Ledger, members={"ann": {"role": "clerk"}})
            self.assertRaisesRegex(quipu.InvalidValue, "always exists", Ledger, members={"client": {"roles": ["a"]}})
            self.assertRaisesRegex(CommandFailed, "no.toml", Ledger, rules={"default": "no.toml"}, programs=PROGRAMS)
            with mock.patch.dict(os.environ, QUIPU_NODE_BIN="missing"):
                self.assertRaisesRegex(CommandFailed, "QUIPU_NODE_BIN", Ledger, programs=PROGRAMS)
            self.assertEqual(os.listdir(folder), [])

    @full_tier
    def test_a_running_watch_notices_a_restored_chain(self) -> None:
        ledger = self.enterContext(Ledger(programs=PROGRAMS))
        client, copy = ledger.client(), ledger.folder.with_name("copy")
        ledger.run("network", "down")
        self.assertRaisesRegex(quipu.Unreachable, "quipu network up", ledger.client)
        shutil.copytree(ledger.folder, copy)
        ledger.run("network", "up", "--detach")
        lost = client.submit(put("k", "lost"))
        events = client.watch(lost["height"])
        self.assertEqual(next(events)[1]["id"], lost["id"])
        ledger.run("network", "down")
        shutil.rmtree(ledger.folder)
        copy.rename(ledger.folder)
        ledger.run("network", "up", "--detach")
        for _ in range(6):
            client.submit(put("k", "new"))
        self.assertRaisesRegex(quipu.Refused, "another hash", list, events)

    @full_tier
    def test_a_watch_resumes_on_another_node(self) -> None:
        ledger = self.enterContext(Ledger(members=["client"], nodes=3, programs=PROGRAMS))
        _, second = [ledger.client().submit(put("k", value)) for value in "12"]
        options = {"prefix": "k", "after": take(ledger.client(), 2, since=1, prefix="k")[1]["checkpoint"]}
        ledger.run("network", "stop", "node1")
        self.assertEqual(take(ledger.client(), 1, **options)[0]["id"], second["id"])

    @full_tier
    def test_a_prefix_matches_the_keys_of_a_shard(self) -> None:
        ledger = self.enterContext(Ledger(members=["ann"], shards=2, programs=PROGRAMS))
        Shards(ledger.client("ann")).apply(put(f"seat/{number}", "free") for number in range(40))
        for folder in ledger.folder, ledger.folder / "shard2":
            with self.assertLogs("quipu") as logs:
                [event] = take(quipu.Client.from_folder(folder), 1, since=1, namespace="default", prefix="seat/")
            self.assertIn("only one shard", logs.output[0])
            self.assertIn("free", [operation.get("value") for operation in event["operations"]])

    @full_tier
    def test_shards_keep_the_height_that_they_wait_for(self) -> None:
        ledger = self.enterContext(Ledger(shards=2, programs=PROGRAMS))
        shards, asked = Shards(ledger.client()), []
        seats = {shards.shard_of(f"seat/{seat}").network: f"seat/{seat}" for seat in range(20)}

        def certify_late(at: Any) -> None:
            """Refuses each height once, while both shards grow."""
            refuse_latest(at)
            if at not in asked:
                asked.append(at)
                for key in seats.values():
                    shards.put(f"{{{key}}}/note", "")
                raise uncertified()

        with before_proofs(certify_late):
            shards.apply(put(key, "sold") for key in seats.values())
            shard, proof = shards.proof("seat/0", max_age=0)
        genesis = ledger.folder / shard.name / "genesis.toml"
        self.assertIsNotNone(verify_shard_proof(proof, genesis, "seat/0").time)

    @full_tier
    def test_a_watch_works_through_a_gateway(self) -> None:
        ledger = self.enterContext(Ledger(namespaces=["shop"], shards=2, programs=PROGRAMS))
        Shards(ledger.client()).apply(put(f"seat/{number}", "free") for number in range(40))
        later = ledger.client().submit(put("seat/1", "", "shop"))
        home, tokens = ledger.folder / "gateway", {}
        for name in "default", "shop":
            grant = [f"--key={ledger.key_file('client')}", "--access=read", f"--namespace={name}", "--namespace=shop"]
            tokens[name] = ledger.run("gateway", "token", "add", name, "--dir", home, *grant).strip()
        command = [f"{PROGRAMS}/quipu", "gateway", "--network", ledger.folder, "--dir", home, "--listen=127.0.0.1:0"]
        gateway = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env={}))
        self.addCleanup(gateway.kill)
        url = gateway.stdout.readline().split()[-1]
        with self.subTest("sharded keys"):
            [event] = take(quipu.Client(url, token=tokens["default"]), 1, since=1, prefix="seat/")
            self.assertLess(int(event["height"]), int(later["height"]))
        limited = quipu.Client(url, token=tokens["shop"])
        self.assertRaisesRegex(quipu.Refused, "ends at", take, limited, 1, namespace="shop", after="99999")
