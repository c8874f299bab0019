"""Assets and owned keys for asyncio."""

from quipu import assets, policies
from quipu.aio._client import Client, blocking_client
from quipu.aio._wrapper import Wrapper, coroutine, iterator


class AssetOperations(Wrapper[assets.AssetOperations]):
    """Builds instructions for `Client.submit_instructions`. That may need reads, so the methods are coroutines."""

    define = coroutine(assets.AssetOperations.define)
    open = coroutine(assets.AssetOperations.open)
    issue = coroutine(assets.AssetOperations.issue)
    transfer = coroutine(assets.AssetOperations.transfer)
    allow = coroutine(assets.AssetOperations.allow)
    revoke = coroutine(assets.AssetOperations.revoke)
    draw = coroutine(assets.AssetOperations.draw)
    hold = coroutine(assets.AssetOperations.hold)
    post = coroutine(assets.AssetOperations.post)
    void = coroutine(assets.AssetOperations.void)
    refund = coroutine(assets.AssetOperations.refund)
    close = coroutine(assets.AssetOperations.close)
    freeze = coroutine(assets.AssetOperations.freeze)
    unfreeze = coroutine(assets.AssetOperations.unfreeze)
    force_transfer = coroutine(assets.AssetOperations.force_transfer)
    set_issuer = coroutine(assets.AssetOperations.set_issuer)
    accept_issuer = coroutine(assets.AssetOperations.accept_issuer)


class Asset(Wrapper[assets.Asset]):
    """`quipu.assets.Asset` for asyncio. A cancelled payment is safe to repeat with the same id and arguments."""

    def __init__(self, client: Client, namespace: str, name: str) -> None:
        super().__init__(assets.Asset(blocking_client(client), namespace, name), client._slots)
        self.client, self.namespace, self.name = client, namespace, name
        self.operations = AssetOperations(self._blocking.operations, self._slots)

    define = coroutine(assets.Asset.define)
    open = coroutine(assets.Asset.open)
    issue = coroutine(assets.Asset.issue)
    transfer = coroutine(assets.Asset.transfer)
    allow = coroutine(assets.Asset.allow)
    revoke = coroutine(assets.Asset.revoke)
    draw = coroutine(assets.Asset.draw)
    hold = coroutine(assets.Asset.hold)
    post = coroutine(assets.Asset.post)
    void = coroutine(assets.Asset.void)
    refund = coroutine(assets.Asset.refund)
    close = coroutine(assets.Asset.close)
    freeze = coroutine(assets.Asset.freeze)
    unfreeze = coroutine(assets.Asset.unfreeze)
    force_transfer = coroutine(assets.Asset.force_transfer)
    set_issuer = coroutine(assets.Asset.set_issuer)
    accept_issuer = coroutine(assets.Asset.accept_issuer)
    definition = coroutine(assets.Asset.definition)
    balance = coroutine(assets.Asset.balance)
    proven_balance = coroutine(assets.Asset.proven_balance)
    instruction = coroutine(assets.Asset.instruction)
    statement_balances = coroutine(assets.Asset.statement_balances)
    statement = iterator(assets.Asset.statement)
    accounts = iterator(assets.Asset.accounts)
    holds = iterator(assets.Asset.holds)
    allowances = iterator(assets.Asset.allowances)
    payments = iterator(assets.Asset.payments)


class OwnedOperations(Wrapper[policies.OwnedOperations]):
    """Builds operations for `Client.submit`."""

    claim = coroutine(policies.OwnedOperations.claim)
    put = coroutine(policies.OwnedOperations.put)
    hand_over = coroutine(policies.OwnedOperations.hand_over)


class OwnedKeys(Wrapper[policies.OwnedKeys]):
    """`quipu.policies.OwnedKeys` for asyncio."""

    def __init__(self, client: Client, namespace: str) -> None:
        super().__init__(policies.OwnedKeys(blocking_client(client), namespace), client._slots)
        self.client, self.namespace = client, namespace
        self.operations = OwnedOperations(self._blocking.operations, self._slots)

    owner = coroutine(policies.OwnedKeys.owner)
    claim = coroutine(policies.OwnedKeys.claim)
    put = coroutine(policies.OwnedKeys.put)
    hand_over = coroutine(policies.OwnedKeys.hand_over)
