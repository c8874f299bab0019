"""A land registry in which only the owner edits an entry or hands it over. Usage: registry.py URL NETWORK_ID PLOT

The first of these commands prints the URL and the id:

    quipu network up --nodes 1 --dir net --detach
    export QUIPU_NETWORK=net
    for name in mint alice bob; do quipu key generate $name.key; quipu member add $name $name.key; done
    quipu namespace add land --policy owned --writers everyone
"""

import sys

import quipu
from quipu.policies import OwnedKeys

url, network, plot = sys.argv[1:]

# In production, each party runs its own program and holds only its own key.
alice, bob = (
    OwnedKeys(quipu.Client(url, key=quipu.read_key(f"{member}.key"), network=network, genesis="net"), "land")
    for member in ["alice", "bob"]
)

# The first put claims the key for its sender.
alice.put(plot, "meadow")
print(f"{plot} belongs to {alice.owner(plot)}")

try:
    bob.hand_over(plot, "bob")
except quipu.Failed as error:
    print(f"bob cannot take it: {error.detail}")

alice.hand_over(plot, "bob")
bob.put(plot, "orchard")
print(f"{plot} belongs to {alice.owner(plot)}")

try:
    alice.put(plot, "car park")
except quipu.Failed as error:
    print(f"alice cannot edit it any more: {error.detail}")

for change in bob.client.history(plot, "land"):
    print(f"{change['member']} wrote {change['value']!s}")
