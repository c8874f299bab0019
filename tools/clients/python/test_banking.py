"""Freezes, refunds, new issuers and statements. The live tests need the network of `test_policies`, and on it a
namespace `bank` with controls."""

import asyncio
import json
import unittest
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from unittest import mock

import quipu
import verify
from quipu import _intents, aio, assets
from test_aio import cancel_at
from test_policies import GENESIS, NODE, connect

FAR = 2**52


def bank(name, issuer="mint"):
    """Defines an asset, of which Alice has 100 and Bob nothing. All three are members of `development`."""
    mint, alice, bob = (assets.Asset(connect(member), "bank", name) for member in ["mint", "alice", "bob"])
    mint.define(decimals=2, issuer=issuer)
    alice.open()
    bob.open()
    mint.issue(100, payee="alice", id=name)
    return mint, alice, bob


class Encodings(unittest.TestCase):
    def test_the_words_for_instructions_are_those_of_the_vectors(self):
        files = [Path(__file__).resolve().parents[3] / f"ledger/vectors-level-{level}.json" for level in (4, 6)]
        for reading in (reading for file in files for reading in json.loads(file.read_text())["readings"]):
            operations = [verify.decode(verify.Operation, bytes.fromhex(data)) for data in reading["operations"]]
            self.assertEqual([found["text"] for found in assets.instructions_in(operations)], reading["words"])


@unittest.skipUnless(NODE, "QUIPU_POLICIES_NODE names no network")
class Live(unittest.TestCase):
    def refused(self, detail, call, *arguments, **options):
        with self.assertRaises(quipu.Failed) as caught:
            call(*arguments, **options)
        self.assertEqual(caught.exception.detail, detail)

    def once(self, call, *arguments, **options):
        """Makes a call twice, and expects that only the first has an effect."""
        first = call(*arguments, **options)
        self.assertEqual((first["repeated"], call(*arguments, **options)), (False, first | {"repeated": True}))
        return first

    def test_asyncio_repeats_a_cancelled_payment(self):
        async def main():
            client = aio.Client(NODE, key=connect("alice").key, genesis=GENESIS)
            euro = aio.Asset(client, "bank", "py-aio")
            [write] = await cancel_at(euro.transfer(10, payee="bob", id="py-aio-1"))
            again = await euro.transfer(10, payee="bob", id="py-aio-1")
            self.assertEqual((again["repeated"], again["id"]), (True, write.id))
            await client.submit_instructions(await euro.operations.transfer(1, payee="bob", id="py-aio-2"))
            self.assertEqual((await euro.proven_balance("bob", GENESIS)).available, "11.00")
            self.assertEqual((await anext(euro.statement("bob", reverse=True)))["id"], "py-aio-2")
            self.assertEqual((await anext(euro.payments("bob", again["height"])))[1]["id"], write.id)
            land = aio.OwnedKeys(client, "land")
            await land.put("py-aio", "meadow")
            self.assertEqual(await land.owner("py-aio"), "alice")

        bank("py-aio")
        asyncio.run(main())

    def test_asyncio_reviews_each_instruction_after_the_earlier_ones(self):
        async def main():
            client = aio.Client(NODE, key=connect("mint").key, genesis=GENESIS)
            build = aio.Asset(client, "bank", "py-review").operations
            parts = [
                await build.freeze("alice"),
                await build.freeze("alice", debits_only=True),
                await build.freeze("bob"),
                await build.freeze("bob", debits_only=True, replace=True),
                await build.unfreeze("bob"),
                await build.set_issuer("bob"),
                await build.set_issuer(None),
            ]
            with self.assertLogs("quipu") as logs:
                [warning] = (await client.submit_instructions(*parts))["warnings"]
            self.assertRegex(warning, "^alice .* frozen in full")
            self.assertEqual([record.getMessage() for record in logs.records], [warning])
            self.assertNotIn("warnings", await client.submit_instructions(*parts))

        bank("py-review")
        asyncio.run(main())

    def test_a_failed_review_does_not_stop_the_instruction(self):
        mint, _, bob = bank("py-blind")
        with mock.patch.object(mint.client, "get", side_effect=quipu.Refused(403, {})), self.assertLogs("quipu"):
            self.assertRegex(mint.freeze("alice")["warnings"][0], "^cannot check whether alice was frozen")
        self.assertEqual(bob.balance("alice")["status"], "frozen")

    def paid(self, *results):
        """The payments that receipts prove. Each receipt must read as the node reads its transaction."""
        client, payments = connect("bob"), []
        for result in results:
            proven = assets.verify_payments(client.receipt(result["id"]), GENESIS)
            # Only the node has the membership, which lets it leave out a prefix.
            readings = proven.instructions, client.transaction(result["id"])["instructions"]
            self.assertEqual(*(json.loads(json.dumps(reading).replace("organisation:", "")) for reading in readings))
            payments += [(payment["kind"], payment["amount"], payment["issuer"]) for payment in proven.payments]
        return payments

    def test_the_issuer_freezes_an_account_voids_its_hold_and_forces_a_transfer(self):
        mint, alice, bob = bank("py-court", "development")
        order = {"payer": "alice", "payee": "bob", "id": "py-order"}
        alice.hold(100, payee="bob", id="py-shield", deadline=FAR)
        self.refused("not_owner", mint.void, "py-shield", payer="alice")
        self.assertRaisesRegex(quipu.InvalidValue, "needs a reason", mint.force_transfer, 100, **order)
        self.assertRaisesRegex(quipu.InvalidValue, "needs a reason", mint.force_transfer, 100, **order, memo=" \t")
        self.assertRaisesRegex(quipu.InvalidType, "debits_only", mint.freeze, "alice", debits_only="no")
        done = [mint.freeze("alice", debits_only=True)]
        done += [mint.freeze("alice"), mint.unfreeze("alice"), mint.freeze("alice")]
        self.assertTrue(bob.definition()["controls"])
        mint.void("py-shield", payer="alice")
        done.append(self.once(mint.force_transfer, 100, **order, memo="case 7"))
        mint.unfreeze("alice")
        self.assertTrue(mint.void("py-shield", payer="alice")["repeated"])
        done.append(self.once(alice.close))
        self.assertEqual(self.paid(*done), [("order", "100.00", "organisation:development")])

        legs = {"00" * 32: mint.operations.freeze("bob"), "11" * 32: [quipu.put("a", "b")]}
        with self.assertRaisesRegex(quipu.InvalidValue, "freeze .* cannot be part of an intent"):
            _intents.IntentRun(legs, lambda _: mint.client)

    def test_a_payment_is_refunded_in_parts_and_each_part_once(self):
        _, alice, bob = bank("py-shop")
        start = alice.transfer(10, payee="bob", id="py-sale", memo="order 17")["height"]
        part = self.once(bob.refund, "py-sale", owner="alice", amount="2.50", id="py-part", memo=b"\xff")
        self.refused("id_used", bob.refund, "py-sale", owner="alice", id="py-part")
        rest = self.once(bob.refund, "py-sale", owner="alice", id="py-rest")
        self.refused("exceeds_payment", bob.refund, "py-sale", owner="alice", id="py-more")
        self.assertEqual(self.paid(part, rest), [("refund", "2.50", "mint"), ("refund", "7.50", "mint")])
        self.assertEqual([found["id"] for found, _ in islice(bob.payments("alice", start), 2)], ["py-part", "py-rest"])
        references = [(line["memo"], line["original"]) for line in bob.statement("bob")]
        self.assertEqual(references, [("order 17", None), (b"\xff", "py-sale"), (None, "py-sale")])

        alice.hold(5, payee="bob", id="py-hold", deadline=FAR)
        bob.post("py-hold", payer="alice", amount=4, id="py-post")
        with self.assertRaisesRegex(assets.UnknownRecord, "no transfer or post 'py-hold'"):
            bob.refund("py-hold", owner="alice", id="py-back")
        bob.refund("py-post", owner="bob", id="py-back")
        self.assertEqual(bob.instruction("bob", "py-post")["refunded"], "4.00")

    def test_a_take_over_is_retried_and_no_repetition_pays_again_after_it(self):
        mint, alice, bob = bank("py-heir")
        bob.open("development")
        mint.freeze("alice")
        order = {"payer": "alice", "payee": "bob", "id": "py-fine", "memo": "case 8"}
        before = mint.force_transfer(10, **order)["height"]
        done = [mint.set_issuer("development"), mint.set_issuer(None), mint.set_issuer("development")]
        self.assertEqual(bob.definition()["nominee"], "development")
        mint.hold(1, payee="bob", id="py-open", deadline=FAR)
        self.refused("issuer_mismatch", bob.accept_issuer, "development")
        build = bob.operations.accept_issuer

        def outdated(*arguments, **options):
            operations = build(*arguments, **options)
            bob.post("py-open", payer="mint")
            return operations

        with mock.patch.object(bob.operations, "accept_issuer", outdated):
            done.append(self.once(bob.accept_issuer, "development", id="py-accept"))
        self.assertTrue(mint.issue(100, payee="alice", id="py-heir")["repeated"])
        self.assertTrue(mint.force_transfer(10, **order)["repeated"])
        done.append(alice.issue(1, payee="bob", id="py-new"))
        heir = "organisation:development"
        self.assertEqual(self.paid(*done), [("takeover", "101.00", "mint"), ("transfer", "1.00", heir)])
        proven = [bob.proven_balance("bob", GENESIS, at=at) for at in (before, None)]
        self.assertEqual([(found.issuer, len(found.proofs)) for found in proven], [("mint", 3), (heir, 4)])

    def test_a_cached_asset_survives_take_overs(self):
        mint, alice, bob = bank("py-cache")
        mint.set_issuer("bob")
        bob.accept_issuer()
        with mock.patch("quipu._asset_state._MAX_AGE", -1):
            done = [alice.transfer(1, payee="bob", id="py-1")]
        payment = alice.operations.transfer(2, payee="bob", id="py-2")
        issue = bob.operations.issue(1, payee="alice", id="py-3")
        bob.set_issuer("mint")
        takeover = mint.operations.accept_issuer()
        self.assertEqual(assets.combine(payment, takeover), [payment[0], *takeover])
        assets.submit(mint.client, takeover)
        done.append(self.once(assets.submit, alice.client, payment))
        self.assertRaisesRegex(quipu.Failed, "no longer the asset's issuer", assets.submit, bob.client, issue)
        done.append(bob.transfer(1, payee="alice", id="py-4"))
        self.assertEqual([issuer for *_, issuer in self.paid(*done)], ["bob", "mint", "mint"])

        bob.open("bob/mint")
        mint.set_issuer("bob/mint")
        bob.accept_issuer("bob/mint")
        self.refused("id_used", bob.issue, 1, payee="alice", id="py-4")

    def test_statements_and_histories_are_filtered_and_reversed_across_pages(self):
        _, alice, bob = bank("py-pages")
        for number in range(1, 6):
            alice.transfer(number, payee="bob", id=f"py-page-{number}")
        ask, lines = bob.client.ask, list(bob.statement("bob"))
        bob.client.ask = lambda path, **query: ask(path, **query, limit=None if path == "/v1/network" else 2)
        self.assertEqual(list(bob.statement("bob", reverse=True)), lines[::-1])
        self.assertEqual(list(bob.statement("bob", reverse=True, after=lines[1]["version"]["height"])), lines[:1:-1])
        since, until = int(lines[1]["time"]), int(lines[4]["time"])
        period = {"since": datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=since), "until": until}
        within = [line for line in lines if since <= int(line["time"]) < until]
        self.assertEqual(list(bob.statement("bob", **period)), within)
        self.assertEqual(list(bob.statement("bob", **period, reverse=True)), within[::-1])
        totals = ["0.00"] + [line["balance"] for line in lines]
        balances = tuple(totals[sum(int(line["time"]) < time for line in lines)] for time in (since, until))
        self.assertEqual(alice.statement_balances("bob", **period), balances)
        for name, value in [("since", 1.5), ("until", datetime.now()), ("reverse", "no"), ("after", "x")]:
            self.assertRaisesRegex(quipu.Error, f"^{name} ", bob.statement, "bob", **{"reverse": True, name: value})
        record = bytes.fromhex(alice.balance("bob")["record_key"]), "bank.balance"
        self.assertEqual(list(bob.client.history(*record, reverse=True)), list(bob.client.history(*record))[::-1])
