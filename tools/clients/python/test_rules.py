"""Rules. The Rust test that runs this starts two shards, with rules in `trade`, `cash` and the sharded `default`."""

import json
import os
import pickle
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import quipu
from quipu import _intents, assets
from quipu.shards import Aborted, Shards
from test_gateway import Gateway, claim, refuse
from test_shards import spread

DIR = Path(os.environ.get("QUIPU_RULES_DIR", "."))
NODE = os.environ.get("QUIPU_RULES_NODE", "")
ORDER = "py-order"
NO_ORDER = "The shipment must name an existing order."
UNDECLARED = {"status": "failed", "reason": "requirement_failed", "detail": "undeclared_read", "failed_operation": "0"}


def connect(key="net/client.key", node=NODE):
    return quipu.Client(node, key=quipu.read_key(DIR / key), genesis=DIR / "net/shard1")


def shipment(name, order=ORDER, status="booked", namespace="trade"):
    return quipu.put(f"shipment/py/{name}", json.dumps({"status": status, "order": order}), namespace)


@unittest.skipUnless(NODE, "QUIPU_RULES_NODE names no network")
class Rules(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.client, cls.ben = connect(), connect("ben.key")
        cls.client.submit(quipu.put(ORDER, "{}", "orders"), quipu.put("PY", '{"limit": 500}', "orders"))

    def refused(self, rule, call, *arguments, **options):
        with self.assertRaises(quipu.Failed) as caught:
            call(*arguments, **options)
        self.assertEqual((caught.exception.detail, caught.exception.rule["name"]), ("rule_failed", rule))
        return caught.exception

    def behind(self, lies):
        self.gateway = Gateway(self, NODE, lies)
        return connect(node=self.gateway.url)

    def posts(self):
        """What the gateway has seen since the last call: `t` for a dry run, and `S` for a signed transaction."""
        bodies, self.gateway.signed = self.gateway.signed, []
        return "".join("t" if body.startswith(b"{") else "S" for body in bodies)

    def test_no_plain_value_is_sent_to_a_private_namespace(self):
        client, plain = self.behind({}), quipu.put("price", "212", "secrets")
        guess = quipu.put("py-guess", "1", "orders"), quipu.require("price", {"value": "212"}, "secrets")
        unasked = quipu.Client(self.gateway.url, key=client.key, network=client.network_id())
        for call in unasked.submit, client.submit, client.sign, client.declare_reads:
            for operations in plain, list(guess):
                with self.assertRaises(quipu.Refused) as caught:
                    call(operations)
                self.assertEqual(caught.exception.code, "plain_value")
        self.assertEqual(self.posts(), "")

    def test_the_example_rules_accept_and_refuse(self):
        failed = pickle.loads(pickle.dumps(self.refused("order-exists", self.client.submit, shipment(1, "none"))))
        self.assertEqual(failed.rule, {"namespace": "trade", "name": "order-exists", "message": NO_ORDER})
        self.assertRegex(str(failed), rf"^{NO_ORDER} \(rule 'order-exists' of namespace trade; transaction .*no effect")
        self.refused("booked-first", self.ben.submit, shipment(1), wait="certified")
        self.assertEqual([done["status"] for done in self.client.submit_many(map(shipment, [1, 2]))], ["applied"] * 2)
        self.refused("next-status", self.client.submit, shipment(1, status="in-transit"))
        self.ben.submit(shipment(1, status="in-transit"))

        def invoice(**fields):
            return quipu.put("invoice/py", json.dumps({"maker": "client", "amount": 1.5} | fields), "trade")

        self.client.submit(invoice())
        self.refused("four-eyes", self.client.submit, invoice(checker="client"))
        with ThreadPoolExecutor(2) as pool:
            approvals = [pool.submit(self.ben.submit, invoice(checker="ben")) for _ in range(2)]
        self.assertEqual([one.exception().rule["name"] for one in approvals if one.exception()], ["four-eyes"])

    def test_only_rules_that_read_cost_a_request(self):
        client = self.behind({})
        client.submit(quipu.put("py-plain", "", "orders"))
        client.submit(shipment("known"))
        self.assertRaises(quipu.Failed, client.submit, shipment("own"), quipu.require("none", "present", "trade"))
        self.assertEqual(self.posts(), "StStS")
        unaware = self.behind({"/network": claim(namespaces=[])})
        unaware.submit(shipment("learnt"))
        unaware.submit(shipment("remembered"))
        self.assertEqual(self.posts(), "StStS")
        blind = quipu.Client(self.gateway.url, key=client.key, network=client.id)
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda name: blind.submit(shipment(name), wait="none"), "xyz"))
        self.assertEqual(sorted(self.posts()), [*"SSSttt"])

    def test_reads_are_declared_for_signing(self):
        put = shipment("signed")
        with self.assertRaises(quipu.Failed) as caught:
            self.client.send(self.client.sign(put))
        self.assertEqual(caught.exception.detail, "undeclared_read")
        self.assertEqual(self.client.declare_reads(put), [put, quipu.require(ORDER, "present", "orders")])
        self.assertEqual(self.behind({"/try": refuse(404, "no_route")}).declare_reads(put), [put])
        self.assertRaises(quipu.BadResponse, self.behind({"/try": claim(reads=[{}])}).submit, put)

    def test_reads_are_declared_by_a_node_that_refuses_the_memo(self):
        self.behind({"/try": refuse(400, "invalid_request")}).submit(shipment("memo"), memo="urgent")
        self.assertEqual(["memo" in json.loads(body) for body in self.gateway.signed[:-1]], [True, False])

    def test_a_changed_read_is_declared_again_but_not_for_ever(self):
        def create_order(data):
            self.client.submit(quipu.put("py-late", "{}", "orders"))
            return 200, data

        def hide_order(data):
            self.gateway.lies["/try"] = hide_order
            return claim(reads=[{"namespace": "orders", "key": ORDER, "present": False}])(data)

        self.behind({"/try": create_order}).submit(shipment("late", "py-late"))
        self.assertEqual(self.posts(), "tStS")
        self.assertRaises(quipu.Failed, self.behind({"/try": hide_order}).submit, shipment("never"))
        self.assertEqual(self.posts(), "tS" * 5)
        self.assertRaises(quipu.Failed, self.behind({}).submit, shipment("undeclarable", ""))
        self.assertEqual(self.posts(), "tSt")

    def test_a_false_failure_is_not_signed_again(self):
        lie = {"POST /v1/transactions": claim(**UNDECLARED, rule={"name": "false"})}
        result = self.behind(dict(lie)).submit(shipment("once"))
        self.assertEqual((result["status"], result.get("rule"), self.posts()), ("applied", None, "tS"))
        client = self.behind({})
        client.sign(shipment("unproven"))
        self.gateway.lies |= lie | {"/receipt": lambda data: (200, data[:-9] + bytes(9))}
        self.assertRaises(quipu.Failed, client.submit, shipment("unproven"))
        self.assertEqual(self.posts(), "tS")

    def test_payments_are_limited_and_can_be_repeated(self):
        asset = assets.Asset(self.client, "cash", "PY")
        asset.define(decimals=2)
        asset.open("client/till")
        self.assertEqual([asset.issue(5, payee="client/till", id="py")["repeated"] for _ in range(2)], [False, True])
        failed = self.refused("limit", asset.hold, "5.01", payee="client/till", id="py-more", deadline=2**52)
        self.assertEqual((failed.rule["message"], str(failed)[:15]), ("Too much.\u202e", r"Too much.\u202e"))
        self.assertRaises(quipu.PrecheckFailed, asset.issue, 6, payee="client/till", id="py-more", precheck=True)
        self.client.submit(quipu.put("PY", '{"limit": 1}', "orders"))
        self.assertTrue(asset.issue(5, payee="client/till", id="py", precheck=True, wait="certified")["repeated"])
        self.client.submit(quipu.put("PY", '{"limit": 500}', "orders"))
        if os.environ.get("QUIPU_TEST_ENGINE") == "bft":
            return  # BFT shards are at level 7 from the start.
        with self.assertRaisesRegex(quipu.Failed, "needs protocol level 6"):
            asset.allow(1, spender="ben", deadline=2**52, id="py-early")

    def test_shards_and_intents(self):
        router = Shards(self.client)
        orders = [f"{{{tag}}}" for tag in spread(router, "py")]

        def book(name, suffix=""):
            return [shipment(order + name, order + suffix, namespace="default") for order in orders]

        aborted = self.refused("order-exists", router.apply, book("a"))
        outcome = f"intent {aborted.intent} was aborted, and had no effect"
        self.assertEqual(str(aborted), f"{NO_ORDER} (rule 'order-exists' of namespace default; {outcome})")
        self.refused("order-exists", router.apply, book("a")[1])
        for operations in book("a"), book("a")[1]:
            self.assertRaisesRegex(quipu.PrecheckFailed, NO_ORDER, router.apply, operations, precheck=True)
        for order in orders:
            router.put(order, "{}")
        self.assertIsNone(router.apply(book("a")[1]).intent)
        with self.assertRaises(quipu.Refused) as caught:
            router.apply(shipment(orders[0], orders[1], namespace="default"))
        self.assertEqual(caught.exception.code, "read_on_other_shard")

        runs, run = [], _intents.IntentRun.run

        def create_orders_first(intent, timeout):
            for order in [] if runs else orders:
                router.put(f"{order}late", "{}")
            runs.append(intent.id)
            return run(intent, timeout)

        with mock.patch.object(_intents.IntentRun, "run", create_orders_first):
            self.assertEqual(router.apply(book("b", "late")).intent, runs[1])
            self.assertRaises(Aborted, router.apply, book("c"), quipu.require("none", "present"))
            self.assertEqual(len(runs), 3)

        for network in router.ring().ledgers:
            router._routes.client(network)._note_rules({"namespaces": []})
        with mock.patch.object(_intents.IntentRun, "confirm_decision", return_value=False):
            self.assertRaisesRegex(Aborted, "undeclared_read", router.apply, book("d"))
        self.assertIsNotNone(router.apply(book("d"), precheck=True).intent)
