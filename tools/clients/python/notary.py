"""A notary that records who presented a file first. Usage: notary.py URL NETWORK_ID FILE, which writes FILE.receipt

The first of these commands prints the URL and the id:

    quipu network up --nodes 1 --dir net --detach
    export QUIPU_NETWORK=net
    for name in mint alice bob; do quipu key generate $name.key; quipu member add $name $name.key; done
    quipu namespace add notary --policy write-once --writers everyone
"""

import hashlib
import sys
from pathlib import Path

import quipu

url, network, path = sys.argv[1:]

# In production, each party runs its own program and holds only its own key.
alice, bob = (
    quipu.Client(url, key=quipu.read_key(f"{member}.key"), network=network, genesis="net")
    for member in ["alice", "bob"]
)

# The key is the file's hash. So is the value, which is where `quipu receipt verify --file` looks for it.
with open(path, "rb") as file:
    digest = "sha256:" + hashlib.file_digest(file, "sha256").hexdigest()
record = quipu.put(digest, digest, "notary")
done = alice.submit(record)

try:
    bob.submit(record)
except quipu.Failed as error:
    print(f"overwrite refused: {error.detail}: {error.detail_message}")

[entry] = bob.history(digest, "notary")
print(f"notarised by {entry['member']}")

# Anyone who has the genesis file can verify the receipt.
receipt = alice.receipt(done["id"])
Path(f"{path}.receipt").write_bytes(receipt)
proven = quipu.verify_receipt(receipt, "net/genesis.toml")
if proven.outcome[0] == "applied" and record in proven.transaction.body.operations:
    print(f"proven: {digest}")
