//! The operators and functions whose operands are already evaluated. Each charges before it works.

use std::cmp::Ordering;
use std::fmt::Write;

use sha2::{Digest as _, Sha256};

use super::budget::Budget;
use super::date;
use super::decimal::Decimal;
use super::error::Fault;
use super::heap::{Cell, Heap, Span};
use super::json::{Number, take_number};
use super::program::{Binary, Unary};

pub(super) const NO_SUCH_KEY: Fault = Fault::Invalid("no such field or map key");
const OVERFLOW: Fault = Fault::Invalid("the result does not fit an int");
const BAD_DECIMAL: Fault = Fault::Invalid("the string is not a JSON number within 38 digits and an exponent of 400");
const BAD_DATE: Fault = Fault::Invalid("the string is not a date such as 2030-01-31 or 2030-01-31T12:00:00Z");

type Computed = Result<Cell, Fault>;

pub(super) fn unary(function: Unary, a: Cell, heap: &mut Heap<'_>, budget: &mut Budget) -> Computed {
    if !matches!(function, Unary::Not | Unary::Negate | Unary::Type | Unary::Dyn) {
        budget.charge(heap.weight(a))?;
    }
    Ok(match (function, a) {
        (Unary::Dyn, _)
        | (Unary::Int, Cell::Int(_))
        | (Unary::Bool, Cell::False | Cell::True)
        | (Unary::Bytes, Cell::Bytes(_)) => a,
        (Unary::Type, _) => Cell::Type(a.type_of()),
        (Unary::Size, _) => Cell::Int(size(a, heap)?.try_into().map_err(|_| OVERFLOW)?),
        (Unary::String, _) => Cell::String(to_string(a, heap, budget)?),
        (Unary::Decimal, _) => heap.add_decimal(to_decimal(a, heap)?),
        (Unary::Not, Cell::False) => Cell::True,
        (Unary::Not, Cell::True) => Cell::False,
        (Unary::Not, _) => return Err(a.is_not("a bool")),
        (Unary::Negate, Cell::Int(number)) => Cell::Int(number.checked_neg().ok_or(OVERFLOW)?),
        (Unary::Negate, _) => heap.add_decimal(heap.number(a).ok_or(a.is_not("a number"))?.negated()),
        (Unary::Int, Cell::Decimal(index)) => Cell::Int(heap.decimal(index).truncated().ok_or(OVERFLOW)?),
        (Unary::Int, Cell::String(text)) => {
            Cell::Int(heap.string(text).parse().map_err(|_| Fault::Invalid("the string is not an int"))?)
        }
        (Unary::Int, _) => return Err(a.is_not("a number or string")),
        (Unary::Bytes, Cell::String(text)) => {
            let bytes = heap.utf8(text).to_vec();
            Cell::Bytes(heap.pool.add_bytes(&bytes))
        }
        (Unary::Bool, Cell::String(text)) => match heap.string(text) {
            "1" | "t" | "true" | "True" | "TRUE" => Cell::True,
            "0" | "f" | "false" | "False" | "FALSE" => Cell::False,
            _ => return Err(Fault::Invalid("the string is not a bool")),
        },
        (Unary::UnixMs, Cell::String(text)) => Cell::Int(date::unix_ms(heap.utf8(text)).ok_or(BAD_DATE)?),
        (Unary::LowerAscii | Unary::UpperAscii, Cell::String(text)) => {
            let changed = match function {
                Unary::LowerAscii => heap.string(text).to_ascii_lowercase(),
                _ => heap.string(text).to_ascii_uppercase(),
            };
            Cell::String(heap.pool.add_string(&changed))
        }
        (Unary::Bytes | Unary::Bool | Unary::UnixMs | Unary::LowerAscii | Unary::UpperAscii, _) => {
            return Err(a.is_not("a string"));
        }
        (Unary::Sha256, _) => sha256(a, heap, budget)?,
        (Unary::Sum, Cell::List(items)) => sum(items, heap, budget)?,
        (Unary::Distinct, Cell::List(items)) => distinct(items, heap, budget)?,
        (Unary::Sum | Unary::Distinct, _) => return Err(a.is_not("a list")),
    })
}

#[inline(never)]
fn sha256(a: Cell, heap: &mut Heap<'_>, budget: &mut Budget) -> Computed {
    let bytes = heap.string_or_bytes(a).ok_or(a.is_not("a string or bytes"))?;
    budget.charge(u64::try_from(bytes.len() / 4).unwrap_or(u64::MAX).saturating_add(32))?;
    let hash = hex::encode(Sha256::digest(bytes));
    Ok(Cell::String(heap.pool.add_string(&hash)))
}

#[inline(never)]
fn sum(items: Span, heap: &mut Heap<'_>, budget: &mut Budget) -> Computed {
    budget.charge(heap.weight(Cell::List(items)))?;
    items.range().try_fold(Cell::Int(0), |total, index| compute(Binary::Add, total, heap.item(index), heap, budget))
}

#[inline(never)]
fn distinct(items: Span, heap: &mut Heap<'_>, budget: &mut Budget) -> Computed {
    let bits = usize::BITS.saturating_sub(items.len().leading_zeros());
    budget.charge(heap.weight(Cell::List(items)).saturating_mul(bits.into()))?;
    if let Some(other) = heap.items(items).iter().find(|item| heap.order(**item, **item).is_none()) {
        return Err(other.is_not("a bool, number, string or bytes in the list"));
    }
    let mut kept = Vec::from_iter(heap.items(items).iter().copied().enumerate());
    // The sort is stable, so the first of equal items stays.
    kept.sort_by(|(_, a), (_, b)| heap.key_order(*a, *b));
    kept.dedup_by(|(_, a), (_, b)| heap.equal(*a, *b));
    kept.sort_unstable_by_key(|(index, _)| *index);
    let start = heap.pending.len();
    heap.pending.extend(kept.into_iter().map(|(_, item)| item));
    heap.finish_list(start)
}

fn size(a: Cell, heap: &Heap<'_>) -> Result<usize, Fault> {
    match a {
        Cell::String(text) => Ok(heap.string(text).chars().count()),
        Cell::Bytes(text) => Ok(text.len()),
        Cell::List(items) => Ok(items.len()),
        Cell::Map(items) => Ok(items.len() / 2),
        _ => Err(a.is_not("a string, bytes, list or map")),
    }
}

fn to_string(a: Cell, heap: &mut Heap<'_>, budget: &mut Budget) -> Result<Span, Fault> {
    match a {
        Cell::String(text) => Ok(text),
        Cell::False => Ok(heap.pool.add_string("false")),
        Cell::True => Ok(heap.pool.add_string("true")),
        Cell::Int(number) => Ok(heap.pool.write_string(|text| write!(text, "{number}").unwrap_or_default())),
        Cell::Decimal(index) => {
            // A decimal of weight 1 can have over 400 digits.
            let number = heap.decimal(index);
            let text = heap.pool.write_string(|text| number.write(text));
            budget.charge(u64::try_from(text.len() / 4).unwrap_or(u64::MAX)).map(|()| text)
        }
        Cell::Bytes(bytes) => match String::from_utf8(heap.bytes(bytes).to_vec()) {
            Ok(text) => Ok(heap.pool.add_string(&text)),
            Err(_) => Err(Fault::Invalid("the bytes are not UTF-8")),
        },
        _ => Err(a.is_not("a bool, number, string or bytes")),
    }
}

fn to_decimal(a: Cell, heap: &Heap<'_>) -> Result<Decimal, Fault> {
    let Cell::String(text) = a else {
        return heap.number(a).ok_or(a.is_not("a number or string"));
    };
    let mut rest = heap.utf8(text);
    match take_number(&mut rest).filter(|_| rest.is_empty()).ok_or(BAD_DECIMAL)? {
        Number::Int(number) => Ok(number.into()),
        Number::Decimal(number) => Ok(number),
    }
}

pub(super) fn binary(function: Binary, a: Cell, b: Cell, heap: &mut Heap<'_>, budget: &mut Budget) -> Computed {
    use Binary::*;
    budget.charge(match function {
        Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual => heap.weight(a).min(heap.weight(b)),
        In | Add | Contains | StartsWith | EndsWith | Split => heap.weight(a).saturating_add(heap.weight(b)),
        Index => heap.weight(b),
        Subtract | Multiply | Divide | Remainder => 0,
    })?;
    compute(function, a, b, heap, budget)
}

/// [`binary`], once the operands are paid for.
#[inline(always)]
fn compute(function: Binary, a: Cell, b: Cell, heap: &mut Heap<'_>, budget: &mut Budget) -> Computed {
    use Binary::*;
    let mismatch = || Fault::Operands(a.type_of(), b.type_of());
    let ordered = |test: fn(Ordering) -> bool| heap.order(a, b).map(test).map(Cell::bool).ok_or_else(mismatch);
    let truth = |value| Ok(Cell::bool(value));
    let int = |result: Option<i64>| result.map(Cell::Int).ok_or(OVERFLOW);
    match (function, a, b) {
        (Equal, ..) => truth(heap.equal(a, b)),
        (NotEqual, ..) => truth(!heap.equal(a, b)),
        (Less, ..) => ordered(Ordering::is_lt),
        (LessOrEqual, ..) => ordered(Ordering::is_le),
        (Greater, ..) => ordered(Ordering::is_gt),
        (GreaterOrEqual, ..) => ordered(Ordering::is_ge),
        (In, _, Cell::List(items)) => truth(heap.items(items).iter().any(|item| heap.equal(a, *item))),
        (In, _, Cell::Map(items)) => truth(heap.lookup(items, a).is_some()),
        (Index, Cell::Map(items), _) => heap.lookup(items, b).ok_or(NO_SUCH_KEY),
        (Index, Cell::List(items), Cell::Int(_) | Cell::Decimal(_)) => {
            let item = heap.exact_int(b).and_then(|index| heap.items(items).get(usize::try_from(index).ok()?));
            item.copied().ok_or(Fault::Invalid("the list has no such index"))
        }
        (Divide | Remainder, Cell::Int(_), Cell::Int(0)) => Err(Fault::Invalid("division by zero")),
        (Add, Cell::Int(a), Cell::Int(b)) => int(a.checked_add(b)),
        (Subtract, Cell::Int(a), Cell::Int(b)) => int(a.checked_sub(b)),
        (Multiply, Cell::Int(a), Cell::Int(b)) => int(a.checked_mul(b)),
        (Divide, Cell::Int(a), Cell::Int(b)) => int(a.checked_div(b)),
        (Remainder, Cell::Int(a), Cell::Int(b)) => int(a.checked_rem(b)),
        (Add, Cell::String(a), Cell::String(b)) => Ok(heap.join_strings([a, b])),
        (Add, Cell::Bytes(a), Cell::Bytes(b)) => Ok(heap.join_bytes([a, b])),
        (Add, Cell::List(a), Cell::List(b)) => {
            let start = heap.pending.len();
            heap.push_items(a);
            heap.push_items(b);
            build_list(start, heap, budget)
        }
        (Add | Subtract | Multiply, ..) => {
            let (a, b) = heap.number(a).zip(heap.number(b)).ok_or_else(mismatch)?;
            let result = match function {
                Add => a.checked_add(b),
                Subtract => a.checked_add(b.negated()),
                _ => a.checked_mul(b),
            };
            Ok(heap.add_decimal(result.ok_or(Fault::Invalid("the decimal exceeds 38 digits or an exponent of 400"))?))
        }
        (Contains, Cell::String(a), Cell::String(b)) => truth(heap.string(a).contains(heap.string(b))),
        (StartsWith, Cell::String(a), Cell::String(b)) => truth(heap.utf8(a).starts_with(heap.utf8(b))),
        (EndsWith, Cell::String(a), Cell::String(b)) => truth(heap.utf8(a).ends_with(heap.utf8(b))),
        (Split, Cell::String(a), Cell::String(b)) => split(a, b, heap, budget),
        _ => Err(mismatch()),
    }
}

/// Charges for the list of the pending items from `start` on, and makes it.
pub(super) fn build_list(start: usize, heap: &mut Heap<'_>, budget: &mut Budget) -> Computed {
    budget.charge(heap.pending_weight(start))?;
    heap.finish_list(start)
}

fn split(text: Span, separator: Span, heap: &mut Heap<'_>, budget: &mut Budget) -> Computed {
    if separator.len() == 0 {
        return Err(Fault::Invalid("the separator is empty"));
    }
    budget.charge(1)?;
    let start = heap.pending.len();
    let mut offset = 0_usize;
    let mut pending = std::mem::take(&mut heap.pending);
    // Each piece is charged at once, because the list can weigh 16 times as much as the text.
    let charged = heap.string(text).split(heap.string(separator)).try_for_each(|piece| {
        let end = offset.saturating_add(piece.len());
        let piece = Cell::String(text.slice(offset..end));
        offset = end.saturating_add(separator.len());
        pending.push(piece);
        budget.charge(heap.weight(piece))
    });
    heap.pending = pending;
    charged.and_then(|()| heap.finish_list(start))
}
