"""A network that runs: QUIPU_NODES has the URLs of its nodes, the last of which wants QUIPU_TOKEN, and QUIPU_DIR the
folder of `quipu network up`. `tools/tests/clients.rs` starts one."""

import os
import unittest
from datetime import UTC, date, datetime, timedelta, timezone
from pathlib import Path

import quipu

DIR = Path(os.environ.get("QUIPU_DIR", "."))
*NODES, GUARDED = os.environ.get("QUIPU_NODES", "none").split(",")
NOBODY = "http://127.0.0.1:1"


class Cut:
    """An answer that breaks off after a few lines."""

    def __init__(self, answer):
        self.answer, self.left = answer, 14

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.answer.close()

    def readline(self, longest):
        if self.left == 0:
            raise ConnectionResetError("cut")
        self.left -= 1
        return self.answer.readline(longest)


class Shaky(quipu.Client):
    """Loses every connection soon."""

    def open(self, *words):
        return Cut(super().open(*words))


@unittest.skipUnless(NODES, "QUIPU_NODES names no network")
class Live(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.client = quipu.Client(NOBODY, *NODES, key=quipu.read_key(DIR / "client.key"))

    def test_a_key_is_read_at_a_time(self):
        key, times = "python time", []
        for value in "12":
            self.client.submit(quipu.put(key, value))
            written = int(next(self.client.history(key, reverse=True))["time"])
            time = datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=written)
            times.append(time.astimezone(timezone(timedelta(hours=2))))
            # This returns once the chain has passed the time, so the next write is later.
            self.assertEqual(self.client.get(key, at=times[-1])["value"], value)
        self.assertEqual([entry["value"] for entry in self.client.scan(key, at=times[0].isoformat())], ["1"])
        self.assertIsNone(self.client.get(key, at=date(2000, 1, 1)))
        self.assertEqual([change["value"] for change in self.client.history(key, since=times[1])], ["2"])
        self.assertEqual([change["value"] for change in self.client.history(key, until=times[1])], ["1"])
        proof = self.client.proof(key, at=times[0])
        self.assertEqual(quipu.verify_proof(proof, DIR / "genesis.toml", key).value, "1")

    def test_a_scan_goes_over_all_pages(self):
        keys = [b"python pages \xff%03d" % number for number in range(250)]
        done = self.client.submit(*(quipu.put(key, "") for key in keys))
        self.client.submit(quipu.delete(keys[7]))
        scan = lambda at=None: [entry["key"] for entry in self.client.scan(b"python pages \xff", at=at)]
        self.assertEqual(scan(), keys[:7] + keys[8:])
        self.assertEqual(scan(done["height"]), keys)

    def test_a_receipt_is_verified_offline(self):
        done = self.client.submit(quipu.put("python receipt", "kept"), memo="by Python", wait="certified")
        self.assertEqual((done["status"], self.client.transaction(done["id"])["memo"]), ("applied", "by Python"))
        self.assertEqual(self.client.get("python receipt")["version"]["height"], done["height"])
        receipt = self.client.receipt(done["id"])
        transaction, outcome, place, *_ = quipu.verify_receipt(receipt, DIR / "genesis.toml")
        self.assertEqual((transaction.id.hex(), outcome[0]), (done["id"], "applied"))
        self.assertEqual([str(number) for number in place], [done["height"], done["position"]])
        changed = bytearray(receipt)
        changed[len(changed) // 2] ^= 1
        with self.assertRaises(quipu.Wrong):
            quipu.verify_receipt(bytes(changed), DIR / "genesis.toml")

    def test_a_watch_loses_and_doubles_nothing_though_connections_break(self):
        sent = [self.client.submit(quipu.put("python watched", str(number))) for number in range(8)]
        seen = []
        for kind, data in Shaky(*NODES).watch(since=sent[0]["height"], member="client"):
            seen += [data["id"]] if kind == "transaction" else []
            if len(seen) == len(sent):
                break
        self.assertEqual(seen, [done["id"] for done in sent])

    def test_a_node_may_want_a_token(self):
        with self.assertRaises(quipu.Refused) as refused:
            quipu.Client(GUARDED).network()
        self.assertEqual(refused.exception.code, "unauthorized")
        network = quipu.Client(GUARDED, token=os.environ["QUIPU_TOKEN"]).network()
        self.assertEqual(network["network"], self.client.network_id())


if __name__ == "__main__":
    unittest.main()
