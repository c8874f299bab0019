"""What a hosted supplier with an own part does: `URL TOKEN NETWORK_DIR NAME IDS`, in the folder of the Python client.

IDS are those of the first two payments to the supplier. The ledger has one order for it. Release 0.5 runs this too.
"""

import sys
from itertools import islice

import quipu
from quipu.assets import Asset

url, token, folder, name, ids = sys.argv[1:]
client = quipu.Client(url, key=quipu.read_key(f"{folder}/{name}.key"), token=token, genesis=f"{folder}/genesis.toml")
euro = Asset(client, "cash", "EUR")

assert [entry["key"] for entry in client.scan(namespace="orders")] == [f"{name}/1"]
event = next(data for kind, data in client.watch(1, "orders") if kind == "transaction")
assert [operation["key"] for operation in event["operations"]] == [f"{name}/1"], event
assert [payment["id"] for payment, _ in islice(euro.payments(name, 1), 2)] == ids.split(",")
assert [posting["id"] for posting in euro.statement(name)] == ids.split(",")

delivery = f'{{"order": "{name}/1", "price": 10}}'
assert client.submit(quipu.put(f"{name}/lot", delivery, "events"), wait="certified", precheck=True)["certified"]
paid = euro.transfer(1, payer=name, payee="farm", id="fee", wait="certified")
assert euro.transfer(1, payee="farm", id="fee", wait="certified") == paid | {"repeated": True}
euro.open(f"{name}/till")
assert not euro.close(f"{name}/till").get("warnings")
