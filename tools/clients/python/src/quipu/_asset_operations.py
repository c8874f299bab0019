"""Builds the operations of an asset's instructions."""

from datetime import UTC, datetime, timedelta
from typing import Any

import quipu
from blake3 import blake3
from quipu import InvalidType, InvalidValue, verify
from quipu._amounts import Amount, parse_amount
from quipu._instructions import guards
from quipu._owners import Account, Directory, Owner, account_text, checked_name, segment
from quipu._submit import read_instruction
from quipu.responses import Operation


class AssetOperations:
    """Each method returns an instruction with its guards, for `quipu.assets.submit` or `combine`, and sends nothing.
    The arguments are those of the same method of `Asset`."""

    def __init__(self, client: quipu.Client, directory: Directory, namespace: str, name: str) -> None:
        self._client, self._directory, self._namespace, self._name = client, directory, namespace, name
        self._stored: Any = None  # the definition in the chain, which never changes
        self._proposed: Any = None  # the last one given to `define`, for instructions in the same transaction

    def define(
        self, *, decimals: int, issuer: str | None = None, cap: Amount | None = None, id: str | None = None
    ) -> list[Operation]:
        if type(decimals) is not int:
            raise InvalidType(f"decimals must be int, not {type(decimals).__name__}")
        if not 0 <= decimals <= 18:
            raise InvalidValue("an asset has 0 to 18 decimal places")
        fields = self._account(issuer), decimals, None if cap is None else parse_amount(cap, decimals)
        self._read_definition()  # names a namespace without the policy, which the guard would refuse without a detail
        self._proposed = verify.decode(verify.Definition, verify.encode(verify.Definition, fields))
        return self._instruct(fields[0][0], id, ("define", fields), self._proposed)

    def open(self, account: str | None = None, *, id: str | None = None) -> list[Operation]:
        opened = self._account(account)
        return self._instruct(opened[0], id, ("open", opened), self._definition())

    def issue(self, amount: Amount, *, payee: str, id: str) -> list[Operation]:
        definition = self._definition()
        payment = definition.issuer, self._directory.account(payee), parse_amount(amount, definition.decimals)
        return self._instruct(payment[0][0], checked_name(id, "an id"), ("transfer", payment), definition)

    def transfer(self, amount: Amount, *, payee: str, id: str, payer: str | None = None) -> list[Operation]:
        definition = self._definition()
        payment = self._account(payer), self._directory.account(payee), parse_amount(amount, definition.decimals)
        return self._instruct(payment[0][0], checked_name(id, "an id"), ("transfer", payment), definition)

    def hold(
        self, amount: Amount, *, payee: str, id: str, deadline: datetime | int, payer: str | None = None
    ) -> list[Operation]:
        definition = self._definition()
        payment = self._account(payer), self._directory.account(payee), parse_amount(amount, definition.decimals)
        action = "hold", (payment, _milliseconds(deadline))
        return self._instruct(payment[0][0], checked_name(id, "an id"), action, definition)

    def post(self, hold: str, *, payer: str, amount: Amount | None = None, id: str | None = None) -> list[Operation]:
        definition, held = self._definition(), self._held(hold, payer)
        units = held.amount if amount is None else parse_amount(amount, definition.decimals)
        return self._instruct(held.payee.owner, id, ("post", (hold, held._replace(amount=units))), definition)

    def void(self, hold: str, *, payer: str, id: str | None = None) -> list[Operation]:
        definition, held = self._definition(), self._held(hold, payer)
        # Before the deadline, only the payee's owner may void a hold. Afterwards any writer may, under its own ids.
        member, organisation = self._directory.signer()
        owner = organisation if held.payee.owner == organisation else member
        return self._instruct(owner, id, ("void", (hold, held.payer, held.payee)), definition)

    def _instruct(self, owner: Owner, id: str | None, action: tuple[str, Any], definition: Any) -> list[Operation]:
        value = verify.encode(verify.Instruction, (self._name, action))
        # The actions without a required id can succeed only once, so their content identifies them.
        id = f"{action[0]}-{blake3(value).hexdigest(16)}" if id is None else checked_name(id, "an id")
        put = quipu.put(verify.encode(verify.InstructionId, (owner, id)), value, self._namespace)
        return [put, *guards(self._namespace, self._name, verify.encode(verify.Definition, definition))]

    def _account(self, text: str | None) -> Account:
        return (self._directory.signer()[0], None) if text is None else self._directory.account(text)

    def _read_definition(self) -> None:
        if self._stored is None:
            if found := self._client.find(f"/v1/assets/{segment(self._namespace)}/{segment(self._name)}"):
                # Only these bytes are guarded, so the decimal places must come from them.
                self._stored = verify.decode(verify.Definition, bytes.fromhex(found["definition"]))

    def _definition(self) -> Any:
        self._read_definition()
        if definition := self._stored or self._proposed:
            return definition
        raise UnknownRecord("unknown_asset", f"no asset {self._name!r} is defined in the namespace {self._namespace}")

    def _held(self, hold: str, payer: str) -> Any:
        """The payment of a hold. The instruction outlives the open hold, so a post or a void can be repeated."""
        account = self._directory.account(payer)
        if stored := read_instruction(self._client, self._namespace, account[0], checked_name(hold, "a hold's id")):
            asset, (kind, content) = verify.decode(verify.Instruction, bytes.fromhex(stored["value"]))
            if (asset, kind) == (self._name, "hold") and content.payment.payer == account:
                return content.payment
        raise UnknownRecord("unknown_hold", f"{account_text(account)!r} has no hold {hold!r} in {self._name!r}")


class UnknownRecord(InvalidValue):
    """An instruction cannot be built, and nothing was sent. `detail` is `unknown_asset` or `unknown_hold`."""

    def __init__(self, detail: str, message: str) -> None:
        super().__init__(detail, message)
        self.detail, self.detail_message = detail, message

    def __str__(self) -> str:
        return self.detail_message


def _milliseconds(deadline: datetime | int) -> int:
    if isinstance(deadline, datetime):
        if deadline.utcoffset() is None:
            raise InvalidValue("a deadline needs a time zone, as in datetime.now(UTC)")
        deadline = (deadline - datetime.fromtimestamp(0, UTC)) // timedelta(milliseconds=1)
    if type(deadline) is not int:
        raise InvalidType(f"a deadline must be a datetime or milliseconds since 1970, not {type(deadline).__name__}")
    if not 0 <= deadline < 2**64:
        raise InvalidValue("a deadline must be between 0 and 2**64 milliseconds since 1970")
    return deadline
