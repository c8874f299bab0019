"""Checks of instructions while names and statuses change. QUIPU_PROGRAMS is the folder of `quipu` and `quipu-node`."""

import os
import unittest
from unittest import mock

import quipu
from quipu.assets import Asset, submit
from quipu.testing import Ledger

PROGRAMS = os.environ.get("QUIPU_PROGRAMS")


@unittest.skipUnless(PROGRAMS, "QUIPU_PROGRAMS names no folder")
class Checks(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        namespaces = {"cash": {"policy": "assets", "controls": True}}
        cls.ledger = cls.enterClassContext(Ledger(namespaces=namespaces, programs=PROGRAMS))

    def test_an_id_does_not_pay_again_after_the_name_of_its_payer_has_passed_on(self):
        def pay(asset, id, payer="development/till"):
            return asset.transfer(1, payer=payer, payee="client", id=id)

        def open_till(client):
            asset = Asset(client, "cash", "EUR")
            asset.open("development/till")
            mint = Asset(self.ledger.client(), "cash", "EUR")
            mint.issue(9, payee="development/till", id=quipu.public_key(client.key))
            return asset

        Asset(self.ledger.client(), "cash", "EUR").define(decimals=0)
        organisation = open_till(self.ledger.client())
        pay(organisation, "first")
        organisation.transfer(1, payer="development/till", payee="client", id="scoped", id_scope="account")

        key = quipu.generate_key()
        self.ledger.run("member", "add", "development", quipu.public_key(key), "--role", "writer")
        member = open_till(quipu.Client.from_folder(self.ledger.folder, key=key))
        refusal = "ambiguous: organisation:development has already used the id first; write member:development or"
        self.assertRaisesRegex(quipu.InvalidValue, refusal, pay, member, "first")
        with self.assertRaisesRegex(quipu.InvalidValue, refusal):
            member.hold(1, payer="development", payee="client", id="first", deadline=2**52)
        with self.assertRaisesRegex(quipu.InvalidValue, "has already used the id till:scoped"):
            pay(member, "scoped")
        with self.assertRaisesRegex(quipu.InvalidValue, refusal):
            member.hold(1, payer="development/till", payee="client", id="first", deadline=2**52, id_scope="account")
        self.assertTrue(pay(member, "first", "organisation:development/till")["repeated"])
        self.assertFalse(pay(member, "first", "member:development/till")["repeated"])
        self.assertTrue(pay(member, "first")["repeated"])
        pay(member, "second")
        for payer, reads in [(None, 0), ("member:development", 0), ("development", 1)]:
            with mock.patch.object(member.client, "find", wraps=member.client.find) as find:
                member.operations.transfer(1, payer=payer, payee="client", id="third")
            self.assertEqual(sum("/instructions/" in call.args[0] for call in find.call_args_list), reads)

        self.ledger.run("member", "revoke", "development")
        with self.assertRaisesRegex(quipu.InvalidValue, "member:development has already used the id second"):
            pay(Asset(self.ledger.client(), "cash", "EUR"), "second")

    def test_a_deadline_in_microseconds_or_nanoseconds_is_refused(self):
        asset = Asset(self.ledger.client(), "cash", "GBP")
        asset.define(decimals=0)
        for build, party in [(asset.operations.hold, "payee"), (asset.operations.allow, "spender")]:
            options = {party: "development", "id": "unit"}
            for deadline, unit in [(1_799_020_800 * 10**6, "microseconds"), (1_799_020_800 * 10**9, "nanoseconds")]:
                self.assertRaisesRegex(quipu.InvalidValue, f"looks like {unit}", build, 1, deadline=deadline, **options)
            for deadline in [1_799_020_800_000, 10**15, 10**18, 2**50, 2**53 - 1, 2**64 - 1]:
                build(1, deadline=deadline, **options)

    def test_a_transfer_right_after_a_take_over_does_not_repeat_an_issue(self):
        mint = Asset(self.ledger.client(), "cash", "JPY")
        mint.define(decimals=0)
        mint.open("client/till")
        issued = mint.issue(1, payee="client/till", id="deposit")
        key = quipu.generate_key()
        self.ledger.run("member", "add", "heir", quipu.public_key(key), "--role", "writer")
        heir = Asset(quipu.Client.from_folder(self.ledger.folder, key=key), "cash", "JPY")
        heir.open()
        mint.set_issuer("member:heir")
        with self.assertLogs("quipu"):
            Asset(heir.client, "cash", "JPY").accept_issuer()
            built = heir.operations.transfer(1, payee="client/till", id="deposit")
            self.assertEqual(submit(heir.client, built)["id"], issued["id"])
            self.assertEqual(heir.transfer(1, payee="client/till", id="deposit")["id"], issued["id"])

        # A node that joined from a snapshot refuses to read the past.
        self.assertNotIn("warnings", heir.issue(1, payee="client/till", id="checked"))
        get = heir.client.get

        def get_present(*arguments, at=None, **options):
            if at is not None:
                raise quipu.Refused(404, {"code": "not_known_here"})
            return get(*arguments, **options)

        with mock.patch.object(heir.client, "get", get_present), self.assertLogs("quipu"):
            self.assertIn("is not recognised", heir.issue(1, payee="client/till", id="unchecked")["warnings"][0])

    def test_warnings_are_about_the_record_that_an_instruction_has_really_replaced(self):
        mint, rival = (Asset(self.ledger.client(), "cash", "CHF") for _ in range(2))
        mint.define(decimals=0)
        mint.open("client/till")
        submit = mint.client.submit

        def overtaken(first, call, account="client/till", **options):
            """The warnings of `call`, if `first` is applied after its review."""

            def late(*arguments, **settings):
                first("client/till")
                return submit(*arguments, **settings)

            with mock.patch.object(mint.client, "submit", late), mock.patch("logging.Logger.warning"):
                return "\n".join(call(account, **options).get("warnings", []))

        self.assertIn("frozen in full", overtaken(rival.freeze, mint.freeze, debits_only=True))
        self.assertIn("was not frozen", overtaken(rival.unfreeze, mint.unfreeze))
        self.assertEqual(overtaken(rival.freeze, mint.unfreeze), "")
        self.assertIn("already frozen", overtaken(rival.freeze, mint.freeze))
        self.assertEqual(overtaken(rival.set_issuer, mint.set_issuer, None), "")

        # Without the history, the read before sending decides.
        ask = mint.client.ask

        def without_history(path, *arguments, **query):
            if path.startswith("/v1/history/"):
                raise quipu.Refused(403, {})
            return ask(path, *arguments, **query)

        with mock.patch.object(mint.client, "ask", without_history), self.assertLogs("quipu"):
            [warning] = mint.freeze("client/till")["warnings"]
        self.assertIn("already frozen", warning)
