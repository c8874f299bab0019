//! The functions that look at a whole transaction: `changes` and `paid`. Their operands' weights are already charged.

use super::budget::{Budget, steps_for};
use super::decimal::Decimal;
use super::error::Fault;
use super::functions::build_list;
use super::heap::{Cell, Heap};
use super::host::{Host, Stored, read_json};

const STEPS_PER_KEY: u64 = 4;
const STEPS_PER_INSTRUCTION: u64 = 16;
const NO_ACCOUNT: Fault = Fault::Invalid("the payee must be a map such as {'owner': 'member:ann', 'label': null}");

pub(super) fn changes(
    [namespace, prefix]: [Cell; 2],
    host: &mut dyn Host,
    heap: &mut Heap<'_>,
    budget: &mut Budget,
) -> Result<Cell, Fault> {
    let prefix = heap.string_or_bytes(prefix).ok_or(prefix.is_not("a string or bytes as the prefix"))?;
    let numbers = host.changes(string(namespace, heap)?, prefix)?;
    let list = heap.pending.len();
    let [key_name, new_name, old_name] = ["key", "new", "old"].map(|name| Cell::String(heap.pool.add_string(name)));
    for number in numbers {
        let (key, [old, new]) = host.change(number)?;
        // The list's weight does not pay for the key's copy if a later key gives an error.
        budget.charge(STEPS_PER_KEY.saturating_add(steps_for(key.len())))?;
        let key = str::from_utf8(key).map_err(|_| Fault::Invalid("a changed key is not UTF-8"))?;
        let key = Cell::String(heap.pool.add_string(key));
        let mut read = |stored| {
            let Some(Stored { id, len }) = stored else {
                return Ok(Cell::Null);
            };
            budget.charge(steps_for(len))?;
            read_json(host.load(id)?, heap, budget)
        };
        let old = read(old)?;
        let new = read(new)?;
        let start = heap.pending.len();
        heap.pending.extend([key_name, key, new_name, new, old_name, old]);
        let change = heap.finish_map(start)?;
        heap.pending.push(change);
    }
    build_list(list, heap, budget)
}

pub(super) fn paid(
    [namespace, asset, to, id]: [Cell; 4],
    host: &mut dyn Host,
    heap: &mut Heap<'_>,
    budget: &mut Budget,
) -> Result<Cell, Fault> {
    let asset = string(asset, heap)?;
    let (owner, label) = account(to, heap).ok_or(NO_ACCOUNT)?;
    let mut total = 0_u128;
    for number in host.instructions(string(namespace, heap)?, string(id, heap)?)? {
        budget.charge(STEPS_PER_INSTRUCTION)?;
        total = total.saturating_add(host.paid(number, asset, owner, label));
    }
    let total = Decimal::from_u128(total).filter(|_| total < const { 10_u128.pow(38) });
    Ok(heap.add_decimal(total.ok_or(Fault::Invalid("the payments come to more than 38 digits"))?))
}

fn string<'h>(cell: Cell, heap: &'h Heap<'_>) -> Result<&'h str, Fault> {
    match cell {
        Cell::String(text) => Ok(heap.string(text)),
        _ => Err(cell.is_not("a string")),
    }
}

/// The fields of a map that has exactly `owner` and `label`.
fn account<'h>(cell: Cell, heap: &'h Heap<'_>) -> Option<(&'h str, Option<&'h str>)> {
    let Cell::Map(items) = cell else { return None };
    let &[first, label, second, owner] = heap.items(items) else {
        return None;
    };
    let text = |cell| string(cell, heap).ok();
    let label = if let Cell::Null = label { None } else { Some(text(label)?) };
    ([text(first)?, text(second)?] == ["label", "owner"]).then_some((text(owner)?, label))
}
