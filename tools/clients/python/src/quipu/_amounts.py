"""Exact conversion between written amounts and integers of an asset's smallest unit."""

import re
from decimal import Decimal
from typing import TypeAlias

from quipu import InvalidType, InvalidValue

# In whole units of the asset: "12.50", Decimal("12.50") or 12.
Amount: TypeAlias = str | Decimal | int

_DIGITS = 38
_GROUP_DIGITS = 3
_TOO_LARGE = f"an amount has at most {_DIGITS} digits, including its decimal places"
_NOT_POSITIVE = "an amount must be greater than zero"


def parse_amount(amount: Amount, decimals: int) -> int:
    """Converts an amount to the smallest unit of an asset with `decimals` places. It never rounds."""
    if isinstance(amount, bool) or not isinstance(amount, str | Decimal | int):
        raise InvalidType(f'an amount must be str, Decimal or int, such as "12.50", not {type(amount).__name__}')
    if isinstance(amount, int):
        units: int = amount * 10**decimals
    else:
        units = _from_text(amount, decimals) if isinstance(amount, str) else _from_decimal(amount, decimals)
    if units <= 0:
        raise InvalidValue(_NOT_POSITIVE)
    if units >= 10**_DIGITS:
        raise InvalidValue(_TOO_LARGE)
    return units


def parse_total(total: str, decimals: int) -> int:
    """Like `parse_amount` for a sum that a node reports, which may be zero."""
    return 0 if re.fullmatch("[0.]+", str(total)) else parse_amount(total, decimals)


def format_amount(units: int, decimals: int) -> str:
    """Writes a number of the smallest unit with all decimal places, such as `-0.05`."""
    digits = str(abs(units)).rjust(decimals + 1, "0")
    text = f"{digits[:-decimals]}.{digits[-decimals:]}" if decimals else digits
    return f"-{text}" if units < 0 else text


def _from_text(text: str, decimals: int) -> int:
    if "," in text:
        raise InvalidValue(f"the comma in {text[:50]!r} is ambiguous; write an amount like 1000 or 12.50")
    if not re.fullmatch(r"\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]{1,4})?", text):
        raise InvalidValue(f"{text[:50]!r} is not an amount; write digits with an optional point, like 1000 or 12.50")
    # "1.000" means a thousand in some countries.
    if decimals < _GROUP_DIGITS and re.fullmatch(r"\+?[1-9][0-9]{0,2}\.[0-9]{3}", text):
        raise InvalidValue(f"the asset has only {decimals} decimal places, and {text[:50]!r} has more")
    return _from_decimal(Decimal(text), decimals)


def _from_decimal(number: Decimal, decimals: int) -> int:
    # Arithmetic on a Decimal would round to the precision of the caller's context.
    is_negative, digits, exponent = number.as_tuple()
    if not isinstance(exponent, int):
        raise InvalidValue("an amount must be a finite number")
    significant = "".join(map(str, digits)).rstrip("0")
    if is_negative or not significant:
        raise InvalidValue(_NOT_POSITIVE)
    zeros = exponent + decimals + len(digits) - len(significant)
    if zeros < 0:
        raise InvalidValue(f"the asset has only {decimals} decimal places; round the amount with quantize()")
    return _shifted(significant, zeros)


def _shifted(digits: str, zeros: int) -> int:
    """The number that has these digits followed by `zeros` zeros."""
    digits = digits.lstrip("0")
    if len(digits) + zeros > _DIGITS:
        raise InvalidValue(_TOO_LARGE)
    return int("0" + digits + "0" * zeros)
