"""Writes, reads and proves. `net` is the folder of a network, the arguments a node's address and the network's id."""
import sys

import quipu

client = quipu.Client(sys.argv[1], key=quipu.read_key("net/client.key"), network=sys.argv[2], genesis="net")
done = client.submit(quipu.put("greeting", "hello from Python"), wait="certified")
print(client.get("greeting")["value"], "in block", done["height"])
proven, outcome, *_ = quipu.verify_receipt(client.receipt(done["id"]), "net/genesis.toml")
print("proven:", (proven.id.hex(), outcome[0]) == (done["id"], "applied"))
