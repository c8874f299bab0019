"""Assets and owned keys. The live tests need the network that the headers of the examples set up."""

import decimal
import json
import os
import random
import time
import unittest
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import count, islice
from pathlib import Path
from typing import Any
from unittest import mock

import quipu
import verify
from quipu import _owners, assets, policies

VECTORS = json.loads((Path(__file__).resolve().parents[3] / "ledger/vectors-level-1.json").read_text())
DIR = Path(os.environ.get("QUIPU_POLICIES_DIR", "."))
NODE = os.environ.get("QUIPU_POLICIES_NODE")
GENESIS = DIR / "net/genesis.toml"
NINES = "9" * 36


def vectors(kind: str) -> list[bytes]:
    return [bytes.fromhex(vector["bytes"]) for vector in VECTORS["encodings"] if vector["type"] == kind]


class Amounts(unittest.TestCase):
    def test_exact_amounts_are_read_in_any_decimal_context(self) -> None:
        with decimal.localcontext(prec=2):
            for amount in ["12.50", "012.5", "12.500000", "+1.25E+1", ".125e2", Decimal("12.500"), Decimal("1.25E+1")]:
                self.assertEqual(assets.parse_amount(amount, 2), 1250)
            for amount in [100, "100", Decimal("1E+2")]:
                self.assertEqual(assets.parse_amount(amount, 2), 10_000)
            for amount in [f"{NINES}.99", Decimal(f"{NINES}.99")]:
                self.assertEqual(assets.parse_amount(amount, 2), 10**38 - 1)
        self.assertEqual([assets.format_amount(-5, 2), assets.format_amount(120, 0)], ["-0.05", "120"])

    def test_everything_else_is_refused(self) -> None:
        for amount in [12.5, 12.0, True, None, b"12"]:
            self.assertRaises(quipu.InvalidType, assets.parse_amount, amount, 2)
        refused = {
            "ambiguous": ["1,000"],
            "only 2 decimal places": ["1.000", Decimal("0.001"), Decimal.from_float(0.1), Decimal("1E-999999999")],
            "greater than zero": ["0.00", 0, -1, Decimal("-1"), Decimal("0E+99")],
            "38 digits": [f"1{NINES}", "9" * 5000, 10**36, 10**5000, Decimal("1E+999999999")],
            "not an amount": ["", ".", "-1", "1e", "1e99999", " 1", "1\n", "1_000", "NaN", "١٢"],
            "finite": [Decimal("NaN"), Decimal("Infinity")],
        }
        for message, amounts in refused.items():
            for amount in amounts:
                self.assertRaisesRegex(quipu.InvalidValue, message, assets.parse_amount, amount, 2)

    def test_a_written_amount_reads_back(self) -> None:
        generator = random.Random(1)
        for _ in range(2000):
            units, decimals = generator.randrange(1, 10 ** generator.randint(1, 38)), generator.randint(0, 18)
            text = assets.format_amount(units, decimals)
            self.assertEqual({assets.parse_amount(form, decimals) for form in [text, Decimal(text)]}, {units})


class Encodings(unittest.TestCase):
    def test_the_words_for_instructions_are_those_of_the_vectors(self):
        for reading in VECTORS["readings"]:
            operations = [verify.decode(verify.Operation, bytes.fromhex(data)) for data in reading["operations"]]
            self.assertEqual([found["text"] for found in assets.instructions_in(operations)], reading["words"])

    def test_instructions_are_built_as_in_the_vectors(self) -> None:
        key, [definition], [id] = quipu.generate_key(), vectors("Definition"), vectors("InstructionId")
        stored = {"definition": definition.hex(), "value": vectors("Instruction")[3].hex()}
        members = [{"name": "alice", "organisation": "bank", "key": quipu.public_key(key)}]
        client = mock.Mock(key=key, find=lambda _: stored)
        client.network.return_value = {"members": members, "organisations": [{"name": "bank"}]}
        euro, amount, payee = assets.Asset(client, "cash", "EUR").operations, Decimal("1250E-18"), "bank/customer-17"
        built = [
            euro.define(decimals=18, cap=assets.format_amount(10**38 - 1, 18)),
            euro.open(payee),
            euro.transfer(amount, payee=payee, id="invoice-17"),
            euro.hold(amount, payee=payee, id="order", deadline=datetime.fromtimestamp(0.3, UTC)),
            euro.post("order", payer="alice"),
            euro.void("order", payer="alice"),
        ]
        self.assertEqual([operations[0][1][2] for operations in built], vectors("Instruction"))
        guards = [
            quipu.require("policy/cash", {"value": vectors("Policy")[2]}, "quipu.system"),
            quipu.require(vectors("RecordKey")[0], {"value": definition}, "cash.balance"),
        ]
        self.assertEqual(built[2], [quipu.put(id, vectors("Instruction")[2], "cash"), *guards])

        note = quipu.put("note", "text")
        combined = assets.combine(built[0], note, assets.combine(*built[1:]))
        self.assertEqual(combined, [built[0][0], note, *(operations[0] for operations in built[1:]), *guards])
        route = "EUR from alice to organisation:bank/customer-17"
        self.assertEqual(
            [found["text"].partition(" (")[0] for found in assets.instructions_in(combined)],
            [
                f"definition of EUR with 18 decimal places and a cap of {'9' * 20}.{'9' * 18}",
                "opening of the account organisation:bank/customer-17 in EUR",
                f"issue of 0.000000000000001250 {route}",
                f"hold of 0.000000000000001250 {route}, not yet paid",
                f"payment of 0.000000000000001250 {route} out of the hold order",
                f"release of the hold order in {route}, without payment",
            ],
        )
        for guard in guards:
            self.assertIsNone(assets.instructions_in([built[2][0], guard])[0]["amount"])

    def test_damaged_bytes_are_no_instruction_or_another_one(self) -> None:
        generator, [id] = random.Random(1), vectors("InstructionId")
        for value in vectors("Instruction"):
            [original] = assets.instructions_in([quipu.put(id, value)])
            for _ in range(200):
                damaged = bytearray(value)
                damaged[generator.randrange(len(value))] ^= generator.randrange(1, 256)
                self.assertNotIn(original, assets.instructions_in([quipu.put(id, damaged)]))
            self.assertEqual(assets.instructions_in([quipu.put(id, value[:-1]), quipu.put(id, value + b"\0")]), [])

    def test_a_name_is_read_by_the_membership(self) -> None:
        members = [{"name": "bank", "organisation": "bank"}, {"name": "acme", "organisation": "bank"}]
        network = {"members": members, "organisations": [{"name": name} for name in ["acme", "bank", "dune"]]}
        directory = _owners.Directory(mock.Mock(network=lambda: network))
        self.assertEqual(directory.account("bank/a:b/c"), (("member", "bank"), "a:b/c"))
        self.assertEqual(directory.owner("dune"), ("organisation", "dune"))
        self.assertEqual(directory.owner("organisation:acme"), ("organisation", "acme"))
        self.assertEqual(directory.owner("revoked"), ("member", "revoked"))
        for text in ["acme", "role:x", "", "member:", "bank/", "é" * 33]:
            self.assertRaises(quipu.InvalidValue, directory.account, text)


def connect(member: str) -> quipu.Client:
    return quipu.Client(NODE, key=quipu.read_key(DIR / f"{member}.key"))


@unittest.skipUnless(NODE, "QUIPU_POLICIES_NODE names no network")
class Live(unittest.TestCase):
    def bank(self, name: str) -> tuple[assets.Asset, assets.Asset, assets.Asset]:
        """Defines an asset, of which Alice has 100 and Bob nothing."""
        mint, alice, bob = (assets.Asset(connect(member), "cash", name) for member in ["mint", "alice", "bob"])
        mint.define(decimals=2)
        alice.open()
        bob.open()
        mint.issue(100, payee="alice", id=name)
        return mint, alice, bob

    def refused(self, detail: str | None, call: Callable[..., Any], *arguments: Any, **options: Any) -> quipu.Failed:
        with self.assertRaises(quipu.Failed) as caught:
            call(*arguments, **options)
        self.assertEqual(caught.exception.detail, detail)
        return caught.exception

    def test_a_repeated_payment_pays_once_and_only_an_equal_one_succeeds(self) -> None:
        mint, alice, bob = self.bank("py-retry")
        self.assertTrue(alice.open()["repeated"])
        self.assertIn("quipu network upgrade", str(self.refused("malformed", bob.close)))
        # The program does not learn the outcome of its first attempt.
        alice.client.submit(alice.operations.transfer("10", payee="bob", id="py-1"), wait="none")
        first, again = (alice.transfer(10, payee="bob", id="py-1") for _ in range(2))
        self.assertEqual(again, first | {"repeated": True})
        self.assertEqual(bob.instruction("alice", "py-1")["transaction"], first["id"])
        error = self.refused("id_used", alice.transfer, 11, payee="bob", id="py-1")
        self.assertRegex(str(error), "payment of 11.00 py-retry from alice to bob .* could pay twice")
        self.refused("not_owner", bob.transfer, 10, payer="alice", payee="bob", id="py-1")
        error = self.refused("insufficient_funds", alice.transfer, 91, payee="bob", id="py-2")
        self.assertEqual(error.detail_message, "the payer's available balance is too low")

        # A repeated sale fails at its condition, before the ledger looks at the id.
        payment = alice.operations.transfer(5, payee="bob", id="py-2")
        sale = [quipu.require("py-delivery", "absent", "notary"), quipu.put("py-delivery", "x", "notary")], payment
        self.assertEqual([assets.submit(alice.client, *sale)["repeated"] for _ in range(2)], [False, True])
        self.refused("id_used", assets.submit, alice.client, payment, quipu.put("py-other", "x", "notary"))
        self.refused("id_used", assets.submit, alice.client, payment, alice.operations.transfer(1, payee="bob", id="p"))
        self.assertIsNone(alice.client.get("py-other", "notary"))

        self.assertEqual(bob.balance("bob", at=first["height"])["available"], "10.00")
        self.assertEqual(bob.definition()["issued"], "100.00")
        self.assertIn("py-retry", [asset["asset"] for asset in assets.list_assets(bob.client, "cash")])
        postings = [(line["counterparty"], line["amount"], line["balance"]) for line in bob.statement("alice")]
        expected = [("mint", "100.00", "100.00"), ("bob", "-10.00", "90.00"), ("bob", "-5.00", "85.00")]
        self.assertEqual(postings, expected)
        self.assertEqual([line["balance"] for line in bob.statement("alice", after=first["height"])], ["85.00"])

        # With the genesis, a node cannot pass off another transaction as the certified payment.
        wary = assets.Asset(quipu.Client(NODE, key=alice.client.key, genesis=GENESIS), "cash", "py-retry")
        self.assertEqual(wary.transfer(10, payee="bob", id="py-1", wait="certified"), again)
        with mock.patch("quipu._submit._find_earlier", return_value=again):
            self.refused("insufficient_funds", wary.transfer, 99, payee="bob", id="py-3", wait="certified")

        # The node answers before the repetition is certified.
        late = quipu.Failed(error.result | {"reason": "requirement_failed", "certified": False})
        with mock.patch.object(alice.client, "submit", side_effect=late):
            with mock.patch.object(alice.client, "receipt", wraps=alice.client.receipt) as receipt:
                self.assertTrue(alice.transfer(10, payee="bob", id="py-1", wait="certified")["repeated"])
        receipt.assert_called_once_with(error.result["id"])

    def test_holds_are_posted_or_voided_and_only_payments_are_followed(self) -> None:
        mint, alice, bob = self.bank("py-hold")
        deadline = datetime.now(UTC) + timedelta(hours=1)
        holds = [alice.operations.hold(20, payee="bob", id=id, deadline=deadline) for id in ["py-a", "py-b", "py-c"]]
        start = assets.submit(alice.client, *holds)["height"]
        with mock.patch.object(alice.client, "find", wraps=alice.client.find) as find:
            self.assertEqual((assets.submit(alice.client, *holds)["height"], find.call_count), (start, 2))
        self.assertEqual([hold["id"] for hold in bob.holds("bob")], ["py-a", "py-b", "py-c"])
        self.assertEqual(list(bob.holds("mint")), [])
        self.assertEqual([bob.post("py-a", payer="alice", amount=15)["repeated"] for _ in range(2)], [False, True])
        self.assertEqual([bob.void("py-b", payer="alice")["repeated"] for _ in range(2)], [False, True])
        self.assertRaisesRegex(assets.UnknownRecord, "has no hold 'py-d'", bob.post, "py-d", payer="alice")
        self.assertRaisesRegex(assets.UnknownRecord, "has no hold 'py-c'", bob.post, "py-c", payer="alice/savings")
        self.assertRaisesRegex(ValueError, "time zone", alice.hold, 1, payee="bob", id="x", deadline=datetime.now())
        bob.transfer(1, payee="alice", id="py-refund")
        bob.post("py-c", payer="alice")
        followed = [(payment["hold"], payment["amount"]) for payment, _ in islice(bob.payments("bob", start), 2)]
        self.assertEqual(followed, [("py-a", "15.00"), ("py-c", "20.00")])

        proven = bob.proven_balance("alice", GENESIS, at=start)
        self.assertEqual(proven[:4], ("40.00", "60.00", "mint", int(start)))
        proven = bob.proven_balance("mint", GENESIS, max_age=600)
        self.assertEqual((proven.available, proven.time > time.time() * 1000 - 600_000), ("-100.00", True))
        self.assertIsNone(bob.proven_balance("bob/closed", GENESIS).available)
        # A node that lies about the membership cannot pass another owner's proof for Alice's.
        lie = {"members": [], "organisations": [{"name": "alice"}]}
        with mock.patch.object(mint.client, "network", return_value=lie):
            proven = assets.Asset(mint.client, "cash", "py-hold").proven_balance("alice", GENESIS)
        self.assertEqual((proven.account, proven.available), ("organisation:alice", None))

    def test_the_payer_voids_an_expired_hold(self) -> None:
        mint, alice, bob = self.bank("py-expiry")
        for attempt in count():
            deadline = time.time() + 0.25 * 2**attempt
            try:
                alice.hold(30, payee="bob", id="py-brief", deadline=int(deadline * 1000))
                break
            except quipu.Failed as failed:
                self.assertEqual(failed.detail, "deadline_passed")
        time.sleep(max(0, deadline - time.time()))
        self.refused("deadline_passed", bob.post, "py-brief", payer="alice")
        self.assertEqual([alice.void("py-brief", payer="alice")["repeated"] for _ in range(2)], [False, True])
        self.assertEqual(alice.balance("alice")["available"], "100.00")

    def test_an_organisation_keeps_many_accounts_with_any_names_and_38_digits(self) -> None:
        alice, bob = (assets.Asset(connect(member), "cash", "py/€ ?") for member in ["alice", "bob"])
        self.assertRaisesRegex(assets.UnknownRecord, "no asset", alice.open)
        labels = [".", "..", "a/b#c", "x\nproven: \u202e", *map(str, range(110))]
        define = alice.operations.define(decimals=2, issuer="development")
        assets.submit(alice.client, define, *(alice.operations.open(f"development/{label}") for label in labels))
        self.assertEqual({account["label"] for account in bob.accounts("development")}, {None, *labels})
        paid = bob.issue(Decimal(f"{NINES}.99"), payee=f"development/{labels[3]}", id="..")
        self.assertEqual(bob.balance(f"development/{labels[3]}")["available"], f"{NINES}.99")
        self.assertTrue(alice.issue(f"{NINES}.99", payee=f"development/{labels[3]}", id="..")["repeated"])
        words = str(assets.verify_payments(bob.client.receipt(paid["id"]), GENESIS))
        self.assertIn(f'issue of {NINES}.99 "py/€ ?" from organisation:development to', words)
        self.assertIn('development/x\\u{a}proven: \\u{202e}" (id ..', words)

    def test_a_receipt_shows_a_payment_only_if_it_paid(self) -> None:
        mint, alice, bob = self.bank("py-receipt")

        def proven(id: str) -> assets.ProvenPayments:
            return assets.verify_payments(bob.client.receipt(id), GENESIS)

        paid = alice.transfer("12.5", payee="bob", id="py-paid")
        self.assertEqual(proven(paid["id"]).payments, bob.client.transaction(paid["id"])["instructions"])
        self.assertEqual(proven(paid["id"]).payments[0]["amount"], "12.50")
        theft = self.refused("not_owner", bob.transfer, 1, payer="alice", payee="bob", id="py-theft")
        hold = alice.hold(1, payee="bob", id="py-held", deadline=2**63)
        (_, (_, key, value)), *guards = alice.operations.transfer(1, payee="bob", id="py-fake")
        look_alike = assets.submit(alice.client, quipu.put(key, value, "notary"), guards)
        self.refused("already_written", assets.submit, alice.client, quipu.put(key, value, "notary"))
        for id, words in [
            (theft.result["id"], "^refused, without effect: payment of 1.00"),
            (hold["id"], "^proven: hold of 1.00 .* not yet paid"),
            (look_alike["id"], "^not proven: payment of 100 of the smallest unit"),
        ]:
            self.assertEqual(proven(id).payments, [])
            self.assertRegex(str(proven(id)), words)

    def test_a_record_from_before_the_policy_counts_for_nothing(self) -> None:
        euro = assets.Asset(connect("mint"), "old", "EUR")
        euro.define(decimals=2)
        key = verify.encode(verify.RecordKey, ("account", ((("member", "alice"), None), "EUR")))
        height = next(euro.client.history(key, "old.balance"))["version"]["height"]
        forged = next(euro.client.history("plot", "former.owner"))
        with self.assertRaisesRegex(quipu.Wrong, "before the namespace had"):
            euro.proven_balance("alice", GENESIS, at=height)
        former = policies.OwnedKeys(euro.client, "former")
        former.claim("plot")
        self.assertIsNone(former.owner("plot", at=forged["version"]["height"]))
        assets.Asset(connect("alice"), "old", "EUR").open()
        euro.issue(5, payee="alice", id="py-old")
        self.assertEqual([posting["balance"] for posting in euro.statement("alice")], ["5.00"])
        plain = assets.Asset(euro.client, "land", "EUR")
        self.assertRaisesRegex(quipu.Wrong, "does not have the policy", plain.proven_balance, "alice", GENESIS)
        with self.assertRaises(quipu.Refused) as caught:
            plain.define(decimals=2)
        self.assertEqual(caught.exception.code, "wrong_policy")

    def test_keys_are_claimed_and_handed_over(self) -> None:
        alice, bob = (policies.OwnedKeys(connect(member), "land") for member in ["alice", "bob"])
        governance = policies.read_governance(alice.client)
        self.assertEqual((governance.level, governance.policies["land"]), (1, "owned"))
        key = b"py/\xff"
        self.assertIsNone(alice.owner(key))
        self.refused("no_owner", alice.hand_over, key, "bob")
        late = bob.operations.put(key, "bob's")
        claimed = alice.claim(key, "development")
        self.assertIn("already has an owner", str(self.refused(None, bob.claim, key)))
        # Bob loses the race for the claim, but acts for the organisation that has won it.
        with mock.patch.object(bob.operations, "put", return_value=late):
            bob.put(key, "bob's")
        self.refused("unknown_owner", bob.hand_over, key, "nobody")
        bob.hand_over(key, "alice")
        self.refused("not_owner", bob.put, key, "again")
        self.assertEqual([bob.owner(key), bob.owner(key, claimed["height"])], ["alice", "development"])
        self.assertEqual(alice.client.get(key, "land")["value"], "bob's")
        self.assertRaises(quipu.Refused, policies.OwnedKeys(alice.client, "notary").operations.claim, key)
