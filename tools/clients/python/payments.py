"""Payments between members, with a refused theft, a retry and a receipt. Usage: payments.py URL NETWORK_ID ASSET

The first of these commands prints the URL and the id:

    quipu network up --nodes 1 --dir net --detach
    export QUIPU_NETWORK=net
    for name in mint alice bob; do quipu key generate $name.key; quipu member add $name $name.key; done
    quipu namespace add cash --policy assets --writers everyone
"""

import sys

import quipu
from quipu.assets import Asset, verify_payments

url, network, name = sys.argv[1:]

# In production, each party runs its own program and holds only its own key.
mint, alice, bob = (
    Asset(quipu.Client(url, key=quipu.read_key(f"{member}.key"), network=network, genesis="net"), "cash", name)
    for member in ["mint", "alice", "bob"]
)

mint.define(decimals=2)
alice.open()
bob.open()
mint.issue("100", payee="alice", id=f"{name}-issue-1")

# Bob signs a payment out of Alice's account. The ledger refuses it.
try:
    bob.transfer("100", payer="alice", payee="bob", id=f"{name}-theft")
except quipu.Failed as error:
    print(f"theft refused: {error.detail}: {error.detail_message}")

# Alice pays, and then repeats the payment as she would after a crash. Its id pays once.
paid = alice.transfer("12.50", payee="bob", id=f"{name}-invoice-17")
again = alice.transfer("12.50", payee="bob", id=f"{name}-invoice-17")
print("retry:", "already paid" if again["repeated"] else "paid twice")

for account in ["alice", "bob"]:
    proven = bob.proven_balance(account, "net/genesis.toml")
    print(f"{account} has {proven.available} {name}")

# Anyone who has the genesis file can verify the receipt.
assert paid["id"] is not None
print(verify_payments(alice.client.receipt(paid["id"]), "net/genesis.toml"))
