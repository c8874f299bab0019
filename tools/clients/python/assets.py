"""An asset register. Usage: assets.py URL NETWORK_ID ASSET, in a folder that has the network's folder `net`."""

import sys
from datetime import UTC, datetime

import quipu

url, network, asset = sys.argv[1:]
client = quipu.Client(url, key=quipu.read_key("net/client.key"), network=network, genesis="net")
key = f"asset/{asset}"

# Register the asset, unless it exists.
client.submit([quipu.require(key, "absent"), quipu.put(key, "alice"), quipu.put(f"owner/alice/{asset}", "")])

# Sell it twice, based on one read. The version condition lets only the first sale through.
entry = client.get(key)
assert entry is not None
for buyer in ["bob", "carol"]:
    sale = [
        quipu.require(key, {"version": entry["version"]}),
        quipu.put(key, buyer),
        quipu.delete(f"owner/alice/{asset}"),
        quipu.put(f"owner/{buyer}/{asset}", ""),
    ]
    try:
        client.submit(sale)
        print(f"sold to {buyer}")
    except quipu.Failed as error:
        print(f"not sold to {buyer}: operation {error.failed_operation} failed")

# List every owner, with the member who wrote the change and the block time.
for change in client.history(key):
    time = datetime.fromtimestamp(int(change["time"] or 0) / 1000, UTC)
    print(f"owner {change['value']!s}, written by {change['member']} at {time.isoformat(timespec='milliseconds')}")

# Prove the current owner. Verifying needs only the proof and the genesis file.
proven = quipu.verify_proof(client.proof(key), "net/genesis.toml", key, max_age=60)
print(f"proven: {proven.value!s} owns {asset}")
