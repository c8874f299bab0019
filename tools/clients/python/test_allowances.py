"""Allowances and the rest of level 6. The network is that of `test_rules`, with new rules in `cash` and `plots`."""

import asyncio
import unittest
from unittest import mock

import quipu
from quipu import _intents, aio, assets, policies
from quipu.shards import Shards
from test_rules import DIR, NODE, connect

GRANT = {"spender": "ben", "deadline": 2**52}
DRAW = {"payer": "client", "payee": "ben"}


def accounts(name):
    """Defines an asset, of which the member `client` has 100 and Ben nothing."""
    ann, ben = (assets.Asset(client, "cash", name) for client in [connect(), connect("ben.key")])
    build = ann.operations
    definition = build.define(decimals=2, issuer="client/mint")
    assets.submit(ann.client, definition, build.open(), build.issue(100, payee="client", id=name))
    ben.open()
    return ann, ben


def left(asset, *arguments, **options):
    return [(one["spender"], one["left"]) for one in asset.allowances(*arguments, **options)]


@unittest.skipUnless(NODE, "QUIPU_RULES_NODE names no network")
class Allowances(unittest.TestCase):
    def refused(self, detail, call, *arguments, **options):
        with self.assertRaises(quipu.Failed) as caught:
            call(*arguments, **options)
        self.assertEqual(caught.exception.detail, detail)

    def test_an_allowance_is_granted_drawn_and_revoked_once(self):
        ann, ben = accounts("py-debit")
        self.refused("no_allowance", ben.draw, 1, **DRAW, id="py-draw")
        self.refused("rule_failed", ann.allow, 101, **GRANT, id="py-grant")
        done = [ann.allow(30, **GRANT, id="py-grant"), ben.draw("12.50", **DRAW, id="py-draw")]
        self.assertTrue(ann.allow(30, **GRANT, id="py-grant")["repeated"])
        self.assertTrue(ben.draw("12.50", **DRAW, id="py-draw")["repeated"])
        self.refused("exceeds_allowance", ben.draw, "17.51", **DRAW, id="py-excess")
        ben.refund("py-draw", owner="ben", amount=2, id="py-back")
        self.assertEqual(ann.balance("client")["available"], "89.50")
        self.assertEqual((left(ann, "client"), left(ann, "client/mint")), ([("ben", "17.50")], []))
        self.assertEqual(next(ben.payments("ben", done[0]["height"]))[0]["spender"], "ben")
        done.append(ann.revoke("ben", id="py-end"))
        self.assertTrue(ann.revoke("ben", id="py-end")["repeated"])
        self.assertEqual((left(ann), left(ann, at=done[0]["height"])), ([], [("ben", "30.00")]))
        for result, kind in zip(done, ["allow", "transfer", "revoke"], strict=True):
            proven = assets.verify_payments(ann.client.receipt(result["id"]), DIR / "net/shard1/genesis.toml")
            self.assertEqual(proven.instructions, ann.client.transaction(result["id"])["instructions"])
            self.assertEqual((proven.instructions[0]["kind"], bool(proven.payments)), (kind, kind == "transfer"))

    def test_a_late_draw_stops_a_replacement_but_not_a_revocation(self):
        ann, ben = accounts("py-race")
        ann.allow(30, **GRANT, id="py-first")
        [seen], revocation = ann.allowances(), ann.operations.revoke("ben")
        lower = ann.operations.allow(10, **GRANT, id="py-lower")
        ben.draw(30, **DRAW, id="py-quick")
        self.assertRaisesRegex(quipu.Failed, "allowance has changed", assets.submit, ann.client, lower)
        self.refused(None, ann.allow, 10, **GRANT, id="py-lower", replaces=seen)
        ann.allow(10, **GRANT, id="py-lower", replaces=next(ann.allowances()))
        ann.allow(5, **GRANT, id="py-lowest")
        assets.submit(ann.client, revocation)
        ann.allow(5, **GRANT, id="py-again")
        ann.revoke("ben")
        self.assertEqual(left(ann), [])

        self.assertRaisesRegex(assets.UnknownRecord, "'bne' has no allowance", ann.revoke, "bne")
        self.assertRaisesRegex(quipu.InvalidValue, "no member 'bne'", ann.allow, 1, spender="bne", deadline=1, id="x")
        self.assertRaisesRegex(quipu.InvalidType, "replaces must", ann.allow, 1, **GRANT, id="x", replaces="5")
        for leg in lower, revocation, ben.operations.draw(1, **DRAW, id="x"):
            with self.assertRaisesRegex(quipu.InvalidValue, "cannot be part of an intent"):
                _intents.IntentRun({"00" * 32: leg}, lambda _: ann.client)

    def test_asyncio_draws_for_an_organisation(self):
        async def main(*blocking):
            ann, ben = (aio.Asset(aio.Client(NODE, key=one.client.key), "cash", one.name) for one in blocking)
            await ann.allow(3, spender="development", deadline=2**52, id="py-all")
            await ben.draw(1, **DRAW, spender="development", id="py-all")
            self.assertTrue((await ben.draw(1, **DRAW, id="py-all"))["repeated"])
            with self.assertRaisesRegex(quipu.Failed, "already used this id"):
                await ben.draw(2, **DRAW, id="py-all")
            self.assertEqual([one["left"] async for one in ann.allowances()], ["2.00"])
            await ann.revoke("development")
            self.assertEqual([one async for one in ann.allowances()], [])

        asyncio.run(main(*accounts("py-aio")))

    def test_claims_and_hand_overs_declare_the_reads_that_their_memo_causes(self):
        client = connect()
        client.submit(quipu.put(f"py-{name}", f'{{"to": "member:{name}"}}', "orders") for name in ["client", "ben"])
        plots = policies.OwnedKeys(client, "plots")
        with mock.patch.object(client, "_submit_once", wraps=client._submit_once) as attempts:
            plots.claim("py", memo="py-client")
        attempts.assert_called_once()
        with self.assertRaisesRegex(quipu.Failed, r"^Name the deed\. \(rule 'deed' of namespace plots;"):
            plots.hand_over("py", "ben", memo="py-client")
        declared = client.declare_reads(plots.operations.hand_over("py", "ben"), memo="py-ben")
        client.send(client.sign(declared, memo="py-ben"))
        self.assertEqual(plots.owner("py"), "ben")

    def test_a_discarded_key_counts_as_moved(self):
        firsts = [{"namespace": name, "key": "step/discard/default"} for name in ["quipu.system", "orders"]]
        changes = [{"operations": [first], "time": "1", "deleted": True} for first in firsts]
        with mock.patch.object(quipu.Client, "history", return_value=changes):
            self.assertEqual([change["moved"] for change in Shards(connect()).history("py")], [True, False])
