"""The client for asyncio.

    async with aio.Client("http://127.0.0.1:27500", key=quipu.read_key("net/client.key"), genesis="net") as client:
        await client.submit(quipu.put("greeting", "hello"))
        async for kind, data in client.watch():
            ...

Arguments, results and exceptions are those of the blocking classes, whose code runs here on non-blocking sockets.
Cancelling a call closes its connection. A cancelled write may still be applied; see `track_writes`.
"""

from quipu.aio._client import Client, Signer
from quipu.aio._policies import Asset, AssetOperations, OwnedKeys, OwnedOperations
from quipu.aio._shards import Shard, ShardProof, Shards, Written
from quipu.aio._writes import Write, track_writes

__all__ = [
    "Asset",
    "AssetOperations",
    "Client",
    "OwnedKeys",
    "OwnedOperations",
    "Shard",
    "ShardProof",
    "Shards",
    "Signer",
    "Write",
    "Written",
    "track_writes",
]
