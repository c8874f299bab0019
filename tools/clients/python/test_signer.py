"""Signing callbacks, without a network. `test_shards.py` uses one against real nodes."""

import hashlib
import unittest
from collections.abc import Callable
from typing import Any
from unittest import mock

import quipu

KEY, NETWORK, PUT = quipu.generate_key(), "07" * 32, quipu.put("k", "v")
PUBLIC = quipu.public_bytes(KEY)


class Signers(unittest.TestCase):
    def client(self, sign: Callable[[bytes], Any]) -> quipu.Client:
        """A client that must make no request."""
        client = quipu.Client("http://node.invalid", key=quipu.Signer(PUBLIC, sign), network=NETWORK)
        client.open = mock.Mock(side_effect=AssertionError)
        self.addCleanup(client.open.assert_not_called)
        return client

    def test_a_signer_gives_the_same_bytes_as_its_key(self) -> None:
        options = {"expires_at": 1, "nonce": bytes(16)}
        for public in PUBLIC, PUBLIC.hex():
            signer = quipu.Signer(public, lambda message: bytearray(KEY.sign(message)))
            self.assertEqual(quipu.sign(NETWORK, signer, PUT, **options), quipu.sign(NETWORK, KEY, PUT, **options))

    def test_a_bad_signature_is_not_sent(self) -> None:
        for sign, text in [
            (quipu.generate_key().sign, "invalid signature"),
            (lambda message: KEY.sign(hashlib.sha512(message).digest()), "prehashing"),
            (lambda _: b"\xff" * 64, "invalid signature"),
            (lambda message: KEY.sign(message) + b"\n", "64 bytes"),
            (lambda message: KEY.sign(message).hex(), "64 bytes"),
            (lambda _: 64, "64 bytes"),
        ]:
            self.assertRaisesRegex(quipu.SigningFailed, text, self.client(sign).submit, PUT)

    def test_a_batch_gives_up_on_a_signer_that_is_down(self) -> None:
        sign = mock.Mock(side_effect=TimeoutError("no KMS"))
        outcomes = self.client(sign).submit_many([PUT] * 10, window=1)
        self.assertEqual([*map(type, outcomes)], [quipu.SigningFailed] * 8 + [quipu.NotSent] * 2)
        self.assertEqual((outcomes[0].__cause__, sign.call_count), (sign.side_effect, 8))

    def test_bad_arguments_are_refused(self) -> None:
        for public in "abc", bytes(12) + PUBLIC, bytes(32):
            self.assertRaisesRegex(quipu.InvalidValue, "public key", quipu.Signer, public, KEY.sign)
        self.assertRaises(quipu.InvalidType, quipu.Signer, PUBLIC, KEY)
        self.assertRaises(quipu.InvalidType, quipu.write_key, "unused", quipu.Signer(PUBLIC, KEY.sign))
        for options in {"memo": 7}, {"lifetime": "long"}:
            self.assertRaises(quipu.InvalidType, self.client(KEY.sign).submit_many, [PUT], **options)
