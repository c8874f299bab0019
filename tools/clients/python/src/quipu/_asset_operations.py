"""Builds the operations of an asset's instructions."""

import secrets
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, NamedTuple, TypeAlias, cast

import quipu
from blake3 import blake3
from quipu import InvalidType, InvalidValue, verify
from quipu._amounts import Amount, parse_amount, parse_total
from quipu._asset_state import AssetReader, AssetState
from quipu._instructions import allowance_key, guards, kind_name
from quipu._owners import Account, Directory, Owner, account_text, checked_name, owner_text
from quipu._review import ReplacingFreeze
from quipu._submit import read_instruction
from quipu.responses import Allowance, Condition, Operation

_Action: TypeAlias = tuple[str, Any]
_Payment: TypeAlias = tuple[Account, Account, int]  # the payer, the payee and the amount

_LONGEST_ID = 64  # bytes
_THIS_CENTURY = range(10**12 + 1, 4_200_000_000_000)  # in milliseconds, as in the node's parser of times


class _Stored(NamedTuple):
    """An applied instruction. `content` has the fields of the action."""

    owner: Owner
    kind: str
    content: Any
    record: Any  # the node's response


class AssetOperations:
    """Each method returns an instruction with its guards, for `quipu.assets.submit` or `combine`, and sends nothing.
    The arguments are those of the same method of `Asset`."""

    def __init__(self, client: quipu.Client, directory: Directory, namespace: str, name: str) -> None:
        self._client, self._directory, self._namespace, self._name = client, directory, namespace, name
        self._reader = AssetReader(client, namespace, name)
        # The last asset given to `define`, for instructions in the same transaction.
        self._proposed: AssetState | None = None

    def define(
        self, *, decimals: int, issuer: str | None = None, cap: Amount | None = None, id: str | None = None
    ) -> list[Operation]:
        if type(decimals) is not int:
            raise InvalidType(f"decimals must be int, not {type(decimals).__name__}")
        if not 0 <= decimals <= 18:
            raise InvalidValue("an asset has 0 to 18 decimal places")
        fields = self._account(issuer), decimals, None if cap is None else parse_amount(cap, decimals)
        self._reader.cached()  # names a namespace without the policy, which the guard would refuse without a detail
        self._proposed = AssetState(verify.decode(verify.Definition, verify.encode(verify.Definition, fields)))
        return self._instruct(fields[0][0], id, ("define", fields), self._proposed)

    def open(self, account: str | None = None, *, id: str | None = None) -> list[Operation]:
        opened = self._account(account)
        return self._instruct(opened[0], id, ("open", opened), self._asset())

    def issue(self, amount: Amount, *, payee: str, id: str) -> list[Operation]:
        asset = self._asset(is_fresh=True)
        payment = self._payment(amount, asset.issuer, payee, asset)
        if earlier := self._earlier_payment(checked_name(id, "an id"), "transfer", payment, asset):
            return self._repeat_issue(earlier, id, asset)
        return self._instruct(asset.issuer[0], self._scoped_id(id, "owner", asset.issuer), ("transfer", payment), asset)

    def transfer(
        self,
        amount: Amount,
        *,
        payee: str,
        id: str,
        payer: str | None = None,
        id_scope: Literal["owner", "account"] = "owner",
    ) -> list[Operation]:
        account = self._account(payer)
        stored_id = self._scoped_id(id, id_scope, account)
        # The payer may have just become the issuer, and this may repeat its predecessor's issue.
        asset = self._asset(is_fresh=True)
        payment = self._payment(amount, account, payee, asset)
        if account == asset.issuer and (earlier := self._earlier_payment(stored_id, "transfer", payment, asset)):
            return self._repeat_issue(earlier, stored_id, asset)
        self._check_namesake(payer, account, id, stored_id)
        return self._instruct(account[0], stored_id, ("transfer", payment), asset)

    def allow(
        self,
        limit: Amount,
        *,
        spender: str,
        deadline: datetime | int,
        id: str,
        account: str | None = None,
        replaces: Allowance | None = None,
    ) -> list[Operation]:
        asset, payer, party = self._asset(), self._account(account), self._directory.listed_owner(spender)
        decimals, key = asset.definition.decimals, allowance_key(self._name, payer, party)
        action = "allow", (payer, party, (parse_amount(limit, decimals), _checked_deadline(deadline)))
        unchanged: Condition = "absent"
        if replaces is not None:
            unchanged = {"value": _allowance_record(replaces, decimals)}
        elif current := self._client.get(key, f"{self._namespace}.balance"):
            unchanged = {"value": current["value"]}
        # The condition comes first, because the instruction changes the record.
        condition = quipu.require(key, unchanged, f"{self._namespace}.balance")
        return [condition, *self._instruct(payer[0], checked_name(id, "an id"), action, asset)]

    def revoke(self, spender: str, *, account: str | None = None, id: str | None = None) -> list[Operation]:
        asset, payer, party = self._asset(), self._account(account), self._directory.owner(spender)
        # The ledger would apply a revocation with a mistyped name, and leave the real allowance in force.
        if not self._client.get(allowance_key(self._name, payer, party), f"{self._namespace}.balance"):
            if id is None or not self._stored(payer[0], checked_name(id, "an id"), "allow"):
                cause = f"{owner_text(party)!r} has no allowance on {account_text(payer)!r} in {self._name!r}"
                raise UnknownRecord("no_allowance", cause)
        # There is no condition on the record, or the spender could fend off the revocation by drawing.
        return self._instruct(payer[0], id, ("allow", (payer, party, None)), asset)

    def draw(self, amount: Amount, *, payer: str, payee: str, id: str, spender: str | None = None) -> list[Operation]:
        account = self._directory.account(payer)
        owner = self._default_spender(id, account) if spender is None else self._directory.owner(spender)
        asset = self._asset_for(account)
        payment = self._payment(amount, account, payee, asset)
        return self._instruct(owner, checked_name(id, "an id"), ("draw", payment), asset)

    def hold(
        self,
        amount: Amount,
        *,
        payee: str,
        id: str,
        deadline: datetime | int,
        payer: str | None = None,
        id_scope: Literal["owner", "account"] = "owner",
    ) -> list[Operation]:
        asset = self._asset()
        payment = self._payment(amount, self._account(payer), payee, asset)
        action = "hold", (payment, _checked_deadline(deadline))
        stored_id = self._scoped_id(id, id_scope, payment[0])
        self._check_namesake(payer, payment[0], id, stored_id)
        return self._instruct(payment[0][0], stored_id, action, asset)

    def post(self, hold: str, *, payer: str, amount: Amount | None = None, id: str | None = None) -> list[Operation]:
        asset, held = self._asset(), self._held(hold, payer)
        units = held.amount if amount is None else parse_amount(amount, asset.definition.decimals)
        return self._instruct(held.payee.owner, id, ("post", (hold, held._replace(amount=units))), asset)

    def void(self, hold: str, *, payer: str, id: str | None = None) -> list[Operation]:
        asset, held = self._asset(is_fresh=True), self._held(hold, payer)
        # Before the deadline, only the payee's owner may void a hold, or the issuer if the payer is frozen. Afterwards
        # any writer may, under its own ids. The payer's status is not read, so that a repetition has the same owner.
        member, organisation = self._directory.signer()
        entitled = [held.payee.owner, *([asset.issuer[0]] if asset.controls else [])]
        owner = next((owner for owner in entitled if owner in (member, organisation)), member)
        return self._instruct_once(owner, id, ("void", (hold, held.payer, held.payee)), asset)

    def refund(self, payment: str, *, owner: str, id: str, amount: Amount | None = None) -> list[Operation]:
        checked_name(id, "an id")
        original = self._directory.owner(owner), checked_name(payment, "a payment's id")
        asset, (paid, refunded) = self._asset(), self._paid(*original)
        decimals = asset.definition.decimals
        units = paid.amount - parse_total(refunded, decimals) if amount is None else parse_amount(amount, decimals)
        if units <= 0:
            # Either this call is a repetition, or the ledger refuses it with `exceeds_payment`.
            earlier = self._stored(paid.payee.owner, id, "refund")
            units = earlier.content.payment.amount if earlier else paid.amount
        return self._instruct(paid.payee.owner, id, ("refund", (original, (paid.payee, paid.payer, units))), asset)

    def close(self, account: str | None = None, *, id: str | None = None) -> list[Operation]:
        closed = self._account(account)
        return self._instruct(closed[0], id, ("close", closed), self._asset())

    def freeze(
        self, account: str, *, debits_only: bool = False, replace: bool = False, id: str | None = None
    ) -> list[Operation]:
        status = "debits_frozen" if quipu._checked_flag(debits_only, "debits_only") else "frozen"
        operations = self._as_issuer(id, ("freeze", (self._directory.account(account), status)))
        if quipu._checked_flag(replace, "replace"):
            operations[0] = cast(Operation, ReplacingFreeze(operations[0]))
        return operations

    def unfreeze(self, account: str, *, id: str | None = None) -> list[Operation]:
        return self._as_issuer(id, ("freeze", (self._directory.account(account), None)))

    def force_transfer(self, amount: Amount, *, payer: str, payee: str, id: str) -> list[Operation]:
        asset = self._asset(is_fresh=True)
        payment = self._payment(amount, self._directory.account(payer), payee, asset)
        earlier = self._earlier_payment(checked_name(id, "an id"), "order", payment, asset)
        return self._instruct(earlier.owner if earlier else asset.issuer[0], id, ("order", payment), asset)

    def set_issuer(self, account: str | None, *, id: str | None = None) -> list[Operation]:
        return self._as_issuer(id, ("nominate", None if account is None else self._directory.account(account)))

    def accept_issuer(self, account: str | None = None, *, id: str | None = None) -> list[Operation]:
        nominee, asset = self._account(account), self._asset(is_fresh=True)
        _, decimals, cap = asset.definition
        fields = asset.issuer, nominee, parse_total(asset.issued, decimals) or None, cap or verify.MAX_AMOUNT
        # A repetition must state the same issuer and amount as the first call.
        if id is not None and (earlier := self._stored(nominee[0], checked_name(id, "an id"), "take_over")):
            fields = earlier.content._replace(to=nominee)
        return self._instruct(nominee[0], id, ("take_over", fields), asset._replace(later_issuer=None))

    def _asset_for(self, payer: Account) -> AssetState:
        """The state for a draw, which must be current if it may be an issue: `submit` does not renew its guard."""
        asset = self._asset()
        return self._asset(is_fresh=True) if asset.may_have_taken_over(payer) else asset

    def _repeat_issue(self, earlier: _Stored, id: str, asset: AssetState) -> list[Operation]:
        # The guard also names the former issuer, so a node cannot invent one and have it debited.
        asset = asset._replace(later_issuer=earlier.content.payer)
        return self._instruct(earlier.owner, id, ("transfer", earlier.content), asset)

    def _instruct(self, owner: Owner, id: str | None, action: _Action, asset: AssetState) -> list[Operation]:
        key = verify.encode(verify.InstructionId, (owner, self._id(id, action)))
        put = quipu.put(key, verify.encode(verify.Instruction, (self._name, action)), self._namespace)
        return [put, *guards(self._namespace, self._name, asset.definition, asset.later_issuer)]

    def _instruct_once(self, owner: Owner, id: str | None, action: _Action, asset: AssetState) -> list[Operation]:
        """For an `owner` that depends on the issuer. A repetition keeps the owner of the first call."""
        id = self._id(id, action)
        earlier = next(self._earlier_uses(id, action[0], asset), None)
        return self._instruct(earlier.owner if earlier else owner, id, action, asset)

    def _as_issuer(self, id: str | None, action: _Action) -> list[Operation]:
        asset = self._asset(is_fresh=True)
        return self._instruct_once(asset.issuer[0], id, action, asset)

    def _id(self, given: str | None, action: _Action) -> str:
        """By default, an action that can succeed only once is identified by its content. The others get a random id, or
        freezing an account for the second time would pass for a repetition."""
        if given is not None:
            return checked_name(given, "an id")
        if action[0] in ("freeze", "nominate", "take_over", "allow"):
            return f"{kind_name(action[0])}-{secrets.token_hex(16)}"
        return f"{action[0]}-{blake3(verify.encode(verify.Instruction, (self._name, action))).hexdigest(16)}"

    def _earlier_uses(self, id: str, kind: str, asset: AssetState) -> Iterator[_Stored]:
        """Instructions of the signer or its organisation with this id, if the asset has been taken over. The id may
        be unused for the new issuer, so the ledger alone would let a repetition pay twice."""
        owners = self._directory.signer() if asset.later_issuer and self._client.key else ()
        return filter(None, (self._stored(owner, id, kind) for owner in owners))

    def _earlier_payment(self, id: str, kind: str, payment: _Payment, asset: AssetState) -> _Stored | None:
        """The same issue or forced transfer under this id, if the asset has been taken over. The caller sends that
        instruction unchanged: the ledger refuses it, and `submit` then finds the transaction that made it."""
        if asset.later_issuer is None:
            return None

        def is_same(stored: _Stored) -> bool:
            if kind == "order":
                return bool(stored.content == payment)
            if stored.content[1:] != payment[1:]:
                return False
            payer, height = stored.content.payer, int(stored.record["version"]["height"])
            return payer == asset.issuer or self._reader.was_issuer(payer, height)

        if own := next(filter(is_same, self._earlier_uses(id, kind, asset)), None):
            return own
        # The ledger refuses any other signer, and that is the error to show.
        if self._client.key and asset.issuer[0] not in self._directory.signer():
            return None
        if read_instruction(self._client, self._namespace, asset.issuer[0], id):
            return None
        for owner in self._reader.former_owners(asset):
            if (stored := self._stored(owner, id, kind)) and is_same(stored):
                return stored
        return None

    def _scoped_id(self, written: str, scope: Literal["owner", "account"], payer: Account) -> str:
        """The id that the ledger stores. An account with a label has two forms of each id, `ID` and `LABEL:ID`. If it
        has used only the form of the other scope, that one is taken, so that a repetition does not pay twice."""
        if scope not in ("owner", "account"):
            raise InvalidValue(f'id_scope must be "owner" or "account", not {scope!r}')
        checked_name(written, "an id")
        if payer[1] is None:
            return written
        labelled = f"{payer[1]}:{written}"
        if scope == "owner" and len(labelled.encode()) > _LONGEST_ID:
            return written
        checked_name(labelled, "with the account's label, an id")
        own, other = (labelled, written) if scope == "account" else (written, labelled)
        return other if self._has_paid(payer, other) and not self._has_paid(payer, own) else own

    def _has_paid(self, payer: Account, id: str) -> bool:
        """Whether `id` is that of a transfer or a hold from this account, in any asset of the namespace."""
        if not (record := read_instruction(self._client, self._namespace, payer[0], id)):
            return False
        _, (kind, content) = verify.decode(verify.Instruction, bytes.fromhex(record["value"]))
        return kind in ("transfer", "hold") and (content.payment if kind == "hold" else content).payer == payer

    def _check_namesake(self, payer: str | None, account: Account, written_id: str, stored_id: str) -> None:
        """Raises if `payer` is a bare name, and only the other owner of that name has used the id. A member and an
        organisation have separate ids, so the ledger would pay again after the name has passed from one to the other.
        The current membership cannot rule that out, because it may no longer list the namesake."""
        if payer is None or ":" in payer.partition("/")[0]:
            return
        owner, label = account
        kind, name = owner
        namesake = "organisation" if kind == "member" else "member", name
        forms = [written_id]
        if label is not None and len((labelled := f"{label}:{written_id}").encode()) <= _LONGEST_ID:
            forms.append(labelled)
        try:
            used = next((id for id in forms if read_instruction(self._client, self._namespace, namesake, id)), None)
        except quipu.Refused as refused:
            if refused.code == "forbidden":  # the caller has only its own part, so it cannot pay as the namesake
                return
            raise
        if used and not read_instruction(self._client, self._namespace, owner, stored_id):
            cause = f"the payer {name} is ambiguous: {namesake[0]}:{name} has already used the id {used}"
            raise InvalidValue(f"{cause}; write member:{name} or organisation:{name}")

    def _default_spender(self, id: str, payer: Account) -> Owner:
        """The spender of an earlier draw with this id and payer, so that the id pays once. Otherwise the signer, or its
        organisation if only that has an allowance."""
        owners = self._directory.signer()
        for owner in owners:
            if (stored := self._stored(owner, checked_name(id, "an id"), "draw")) and stored.content.payer == payer:
                return owner
        for owner in owners:
            if self._client.get(allowance_key(self._name, payer, owner), f"{self._namespace}.balance"):
                return owner
        return owners[0]

    def _account(self, text: str | None) -> Account:
        return (self._directory.signer()[0], None) if text is None else self._directory.account(text)

    def _payment(self, amount: Amount, payer: Account, payee: str, asset: AssetState) -> _Payment:
        return payer, self._directory.account(payee), parse_amount(amount, asset.definition.decimals)

    def _asset(self, is_fresh: bool = False) -> AssetState:
        if asset := (self._reader.current() if is_fresh else self._reader.cached()) or self._proposed:
            return asset
        raise UnknownRecord("unknown_asset", f"no asset {self._name!r} is defined in the namespace {self._namespace}")

    def _stored(self, owner: Owner, id: str, *kinds: str) -> _Stored | None:
        """The applied instruction with this id, if it is in this asset and of one of these kinds."""
        if record := read_instruction(self._client, self._namespace, owner, id):
            asset, (kind, content) = verify.decode(verify.Instruction, bytes.fromhex(record["value"]))
            if asset == self._name and kind in kinds:
                return _Stored(owner, kind, content, record)
        return None

    def _paid(self, owner: Owner, id: str) -> tuple[Any, str]:
        """The payment of a transfer, a draw or a post, and the sum of its refunds."""
        if stored := self._stored(owner, id, "transfer", "draw", "post"):
            payment = stored.content.payment if stored.kind == "post" else stored.content
            return payment, stored.record.get("refunded") or "0"
        cause = f"{owner_text(owner)!r} has no transfer or post {id!r} in {self._name!r}"
        raise UnknownRecord("unknown_payment", f"{cause}; use the owner and the id that the statement shows")

    def _held(self, hold: str, payer: str) -> Any:
        """The payment of a hold. The instruction outlives the open hold, so a post or a void can be repeated."""
        account = self._directory.account(payer)
        stored = self._stored(account[0], checked_name(hold, "a hold's id"), "hold")
        if stored and stored.content.payment.payer == account:
            return stored.content.payment
        cause = f"{account_text(account)!r} has no hold {hold!r} in {self._name!r}"
        if account[1] is not None:
            cause += f"; if its id has the scope of the account, write {f'{account[1]}:{hold}'!r}"
        raise UnknownRecord("unknown_hold", cause)


class UnknownRecord(InvalidValue):
    """An instruction cannot be built, and nothing was sent. `detail` is `unknown_asset`, `unknown_hold`,
    `unknown_payment` or `no_allowance`."""

    def __init__(self, detail: str, message: str) -> None:
        super().__init__(detail, message)
        self.detail, self.detail_message = detail, message

    def __str__(self) -> str:
        return self.detail_message


def _allowance_record(allowance: Allowance, decimals: int) -> bytes:
    match allowance:
        case {"left": str(left), "deadline": str(deadline)} if deadline.isdecimal():
            return bytes(verify.encode(verify.Allowance, (parse_total(left, decimals), int(deadline))))
    raise InvalidType("replaces must be an item of Asset.allowances()")


def _checked_deadline(deadline: datetime | int) -> int:
    """Refuses a number in too small a unit, which would lock a hold for millennia."""
    number = milliseconds(deadline, "a deadline")
    # Programs write "never" as a power of two, or as a power of ten, which is outside the range.
    if number.bit_count() > 1:
        for unit, per_millisecond in [("microseconds", 10**3), ("nanoseconds", 10**6)]:
            if number // per_millisecond in _THIS_CENTURY:
                cause = f"the deadline {number} looks like {unit}"
                raise InvalidValue(f"{cause}; give a datetime, or milliseconds since 1970")
    return number


def milliseconds(time: datetime | int, what: str) -> int:
    """A time as milliseconds since 1970. `what` names it in errors."""
    if isinstance(time, datetime):
        if time.utcoffset() is None:
            raise InvalidValue(f"{what} needs a time zone, as in datetime.now(UTC)")
        time = (time - datetime.fromtimestamp(0, UTC)) // timedelta(milliseconds=1)
    if type(time) is not int:
        raise InvalidType(f"{what} must be a datetime or milliseconds since 1970, not {type(time).__name__}")
    if not 0 <= time < 2**64:
        raise InvalidValue(f"{what} must be between 0 and 2**64 milliseconds since 1970")
    return time
