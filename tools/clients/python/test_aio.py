"""The asyncio client on real nodes. Its transport is in `test_connections.py`; see also `test_shards.py` and
`test_banking.py`."""

import asyncio
import os
import threading
import time
import unittest
from collections.abc import Coroutine
from contextlib import aclosing
from itertools import count
from typing import Any
from unittest import mock

import quipu
from quipu import aio, assets, policies, shards
from test_gateway import DIR, NODE, Gateway, refuse


async def cancel_at(call: Coroutine[Any, Any, Any], number: int = 1, is_sent: bool = True) -> list[aio.Write]:
    """Cancels a call just before it sends its transaction `number`, or before it learns that one's result."""
    numbers, ask = count(1), quipu.Client.ask

    def interrupted(client: quipu.Client, path: str, *arguments: Any, **query: Any) -> Any:
        if path != "/v1/transactions" or next(numbers) != number:
            return ask(client, path, *arguments, **query)
        while is_sent and ask(client, path, *arguments, **query)["status"] == "pending":
            pass
        task.cancel()
        quipu._runtime.get().sleep(120)

    with mock.patch.object(quipu.Client, "ask", interrupted), aio.track_writes() as writes:
        await asyncio.wait([task := asyncio.create_task(call)])
    assert task.cancelled(), task.result()
    return writes


@unittest.skipUnless(NODE, "QUIPU_NODES names no network")
class Live(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        self.key, self.secret = f"aio/{os.urandom(8).hex()}", quipu.read_key(DIR / "client.key")
        self.client = await self.enterAsyncContext(aio.Client(NODE, key=self.secret, genesis=DIR))
        self.put = quipu.put(self.key, "v")

    async def versions(self) -> list[str]:
        return [change["id"] async for change in self.client.history(self.key)]

    def test_every_blocking_method_has_a_counterpart(self) -> None:
        transport = "ask find follow_chain_time history_pages next_node open pages probe_lifetime trusts_none".split()
        classes = assets.Asset, assets.AssetOperations, policies.OwnedKeys, policies.OwnedOperations, shards.Shards
        for blocking in quipu.Client, *classes:
            missing = set(dir(blocking)) - set(dir(getattr(aio, blocking.__name__)))
            public = sorted(name for name in missing if name[0] != "_")
            self.assertEqual(public, transport if blocking is quipu.Client else [])
        self.assertRaisesRegex(quipu.InvalidType, "aio.Client", aio.Shards, quipu.Client(NODE))
        self.assertRaisesRegex(quipu.InvalidValue, "concurrency", aio.Client, NODE, concurrency=0)

    async def test_writes_reads_and_a_watch_share_one_thread(self) -> None:
        self.enterContext(mock.patch.object(threading.Thread, "start", side_effect=AssertionError))
        first = await self.client.submit(self.put, wait="certified")
        keys = [f"{self.key}/{number:02}" for number in range(20)]

        async def watch() -> None:
            missing = set(keys)
            async with aclosing(self.client.watch(first["height"])) as events:
                while missing:
                    missing -= {operation["key"] for operation in (await anext(events))[1].get("operations", ())}

        batch = [quipu.require(self.key, "absent"), *(quipu.put(key, "v") for key in keys)]
        with aio.track_writes() as writes:
            both = asyncio.gather(watch(), self.client.submit_many(batch, window=8))
            _, (failed, *results) = await asyncio.wait_for(both, 120)
        self.assertIsInstance(failed, quipu.Failed)
        self.assertCountEqual([write.id for write in writes], [result["id"] for result in results])
        self.assertEqual([entry["key"] async for entry in self.client.scan(f"{self.key}/")], keys)
        self.assertEqual(quipu.verify_proof(await self.client.proof(self.key), DIR / "genesis.toml", self.key)[0], "v")

    async def test_a_cancelled_write_is_found_or_completed_once(self) -> None:
        [arrived] = await cancel_at(self.client.submit(self.put))
        [lost] = await cancel_at(self.client.submit(self.put), is_sent=False)
        self.assertEqual((await arrived.outcome())["status"], "applied")
        self.assertEqual(await self.versions(), [arrived.id])
        for write in arrived, lost, lost:
            self.assertEqual((await write.outcome(resend=True))["status"], "applied")
        self.assertEqual(await self.versions(), [arrived.id, lost.id])
        [failed] = await cancel_at(self.client.submit(quipu.require(self.key, "absent")))
        for resend in False, True:
            self.assertEqual((await failed.outcome(resend=resend))["reason"], "requirement_failed")

    async def test_a_lost_write_is_absent_only_once_it_has_expired(self) -> None:
        [write] = await cancel_at(self.client.submit(self.put, lifetime=0.3), is_sent=False)
        self.assertIsNone(await write.outcome())
        self.assertIsNone(await write.outcome(resend=True))
        self.assertEqual(await self.versions(), [])
        with mock.patch.object(quipu.Client, "transaction", side_effect=quipu.Refused(404, {"code": "not_known_here"})):
            with self.assertRaises(quipu.Unsettled):
                await write.outcome()

    async def test_a_write_that_was_signed_again_is_not_listed(self) -> None:
        await self.client.submit(quipu.require(self.key, "absent"))
        client = aio.Client(Gateway(self, NODE, {"POST": refuse(400, "expired")}).url, key=self.secret)
        with mock.patch("time.time", return_value=time.time() - 86_400):
            [write] = await cancel_at(client.submit(self.put), 2)
        self.assertEqual(await self.versions(), [write.id])

    async def test_a_cancelled_pipeline_lists_what_it_has_sent(self) -> None:
        writes = await cancel_at(self.client.submit_many([self.put] * 9, window=1), 3)
        self.assertEqual([write.operations for write in writes], [[self.put]] * 3)
        self.assertEqual(await self.versions(), [write.id for write in writes])
        self.assertEqual(len(asyncio.all_tasks()), 1)

    def test_blocking_code_names_its_counterpart(self) -> None:
        calls = (assets.Asset, "cash", "EUR"), (policies.OwnedKeys, "land"), (shards.Shards,), (assets.submit, self.put)
        for function, *arguments in calls:
            self.assertRaisesRegex(quipu.InvalidType, f"aio.*{function.__name__}", function, self.client, *arguments)

    async def test_a_subclass_of_signer_can_refuse(self) -> None:
        class Guarded(quipu.Signer):
            def sign(self, data: bytes) -> bytes:
                raise quipu.SigningFailed("not approved")

        with self.assertRaisesRegex(quipu.SigningFailed, "^not approved$"):
            await aio.Client(NODE, key=Guarded(quipu.public_key(self.secret), self.secret.sign)).submit(self.put)

    async def test_signers_do_not_block_the_loop(self) -> None:
        def blocking(message: bytes) -> bytes:
            self.assertIsNot(threading.current_thread(), threading.main_thread())
            return self.secret.sign(message)

        async def silent(_: bytes) -> bytes:
            limit.reschedule(0)
            return await asyncio.sleep(120, b"")

        public = quipu.public_key(self.secret)
        await aio.Client(NODE, key=quipu.Signer(public, blocking)).submit(self.put)
        with aio.track_writes() as writes, self.assertRaises(TimeoutError):
            async with asyncio.timeout(None) as limit:
                await aio.Client(NODE, key=aio.Signer(public, silent)).submit(self.put)
        self.assertEqual((writes, len(await self.versions())), ([], 1))
