"""A supplier that is a hosted member: `supplier.py GATEWAY GENESIS NAME EPCIS_FILE`. See docs/supply-chain.md.

It opens its account, records the file's events, and saves a receipt for each. Its key is in `NAME.key`, and its token
in `NAME.token`.
"""

import json
import sys
from pathlib import Path

import quipu
from quipu.assets import Asset


def main(gateway: str, genesis: str, name: str, events: Path) -> None:
    token = Path(f"{name}.token").read_text().strip()
    client = quipu.Client(gateway, key=quipu.read_key(f"{name}.key"), token=token, genesis=genesis)
    Asset(client, "cash", "EUR").open()
    for number, event in enumerate(json.loads(events.read_text())["epcisBody"]["eventList"], start=1):
        key = f"{name}/{event['eventID']}"
        # With `certified`, the client verifies a receipt, so the gateway cannot invent a success.
        done = client.submit(quipu.put(key, json.dumps(event), "events"), wait="certified")
        receipt = Path(f"{name}-{number}.receipt")
        receipt.write_bytes(client.receipt(done["id"]))
        print(f"recorded {key} in transaction {done['id']}, with the receipt {receipt}")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], sys.argv[3], Path(sys.argv[4]))
