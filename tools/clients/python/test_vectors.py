"""`ledger/vectors.json`, which has an example of all that is hashed and signed. The verifier that this client stands on
is held against the rest of it by the tests of the ledger."""

import json
import unittest
from pathlib import Path
from unittest import mock

import quipu
import verify
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

VECTORS = json.loads((Path(__file__).resolve().parents[3] / "ledger/vectors.json").read_text())


class Vectors(unittest.TestCase):
    def test_transactions_are_signed_byte_for_byte_as_in_the_ledger(self):
        keys = [Ed25519PrivateKey.from_private_bytes(bytes([seed]) * 32) for seed in range(256)]
        keys = {quipu.public_key(key): key for key in keys}
        shown = [transaction for block in VECTORS["blocks"] for transaction in block["transactions"]]
        self.assertEqual(len(shown), 12)
        for transaction in shown:
            signed = bytes.fromhex(transaction["bytes"])
            body = verify.decode(verify.TransactionBody, signed[:-64])
            own = quipu.sign(
                body.network.hex(), keys[transaction["sender"]], body.operations,
                memo=body.memo, expires_at=body.expires_at, nonce=body.nonce,
            )
            self.assertEqual(own, signed)
            self.assertEqual(quipu.transaction_id(own), transaction["id"])

    def test_signatures_are_judged_by_zip_215(self):
        # The neutral point with y written as P + 1: others refuse it, by ZIP-215 it counts.
        neutral = bytes([0xEE, *[0xFF] * 30, 0x7F])
        self.assertTrue(verify.verify(neutral, bytes(32), neutral + bytes(32)))

    def test_a_client_checks_no_keys_of_the_members_in_its_genesis(self):
        genesis = Path(__file__).resolve().parents[3] / "node/tests/fixtures/witness/genesis.toml"
        with mock.patch("verify.is_sound_key", wraps=verify.is_sound_key) as check:
            quipu.Client("http://127.0.0.1:1", genesis=genesis)
            by_client = check.call_count
            check.reset_mock()
            members = verify.read_block(verify.read_genesis(genesis.read_bytes())[1]).membership.members
        self.assertTrue(members)
        self.assertEqual(check.call_count, by_client + len(members))


if __name__ == "__main__":
    unittest.main()
