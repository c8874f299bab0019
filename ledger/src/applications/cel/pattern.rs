//! The patterns of `matches`: a subset of RE2, simulated as an automaton without backtracking.
//!
//! A pattern is a flat list of states, in the order in which it is written. For each position of the text, one sweep
//! from left to right carries a *flow* of two bits:
//!
//! - [`NOW`]: a partial match reaches this place in the pattern at the current position.
//! - [`NEXT`]: one reaches it at the next position, having consumed the current character.
//!
//! Only a repeat leads to the left. If `NEXT` reaches the end of a repeated group, the group's start is marked for the
//! following sweep. That suffices, because between two characters a match never needs to go back twice.
//! A sweep does the same work whatever matched, so the worst case is no slower than the usual one.

mod compiler;

use std::ops::RangeInclusive;

const NOW: u8 = 1;
const NEXT: u8 = 2;
/// Starting a sweep takes time too, so a smaller pattern is charged as if it had this size.
const MIN_CHARGED_SIZE: usize = 4;
/// A visit is one unit of size at one position of the text.
const VISITS_PER_STEP: usize = 8;

/// A compiled pattern. Counted repeats are written out only for a search, so its memory is linear in its source.
#[derive(Clone, Debug, Default)]
pub(super) struct Pattern {
    /// The states, without those that are copies.
    states: Vec<State>,
    copies: Vec<Copies>,
    classes: Vec<Class>,
    /// The size that `FORMAT.md` defines for level 6. The automaton has at most twice as many states.
    size: usize,
    /// The size at level 5, which is never smaller.
    level_5_size: usize,
    /// Whether a group opens with `(?:`.
    has_marked_group: bool,
}

/// Before `Pattern::states[at]` come `count` states, each a copy of the one that is `back` places before it.
#[derive(Clone, Copy, Debug)]
struct Copies {
    at: usize,
    back: u16,
    count: u16,
}

#[derive(Clone, Copy, Debug)]
#[repr(align(8))]
pub(super) struct State {
    kind: Kind,
    /// The flow that may bypass this class or the group that closes here: all of it if that is optional, or none.
    skip: u8,
    /// `NOW` if the class or group may repeat, or 0.
    again: u8,
    /// `NOW` if the previous sweep matched this class, or came to the end of the repeated group that opens here.
    mark: u8,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// Consumes a character of the class with this index.
    Class(u16),
    /// Ends the group that opens this many states earlier.
    Close(u16),
    Sign(Sign),
}

/// The other kinds of state. In one enum with [`Kind`], they would need a jump table, which processors predict badly.
#[derive(Clone, Copy, Debug)]
enum Sign {
    Open,
    Or,
    Anchor { at_end: bool },
}

/// A set of characters.
#[derive(Clone, Debug, Default)]
struct Class {
    /// A bit for each ASCII character in the set.
    ascii: [u8; 16],
    /// The listed ranges that reach beyond ASCII.
    others: Vec<RangeInclusive<char>>,
    negated: bool,
}

impl Class {
    fn add(&mut self, range: RangeInclusive<char>) {
        let from = |c: &char| u128::MAX.checked_shl((*c).into()).unwrap_or(0);
        self.ascii = (u128::from_le_bytes(self.ascii) | from(range.start()) & !(from(range.end()) << 1)).to_le_bytes();
        if !range.end().is_ascii() {
            self.others.push(range);
        }
    }

    /// Makes a finished class its complement.
    fn negate(&mut self) {
        self.ascii = self.ascii.map(|bits| !bits);
        self.negated = true;
    }
}

#[expect(clippy::indexing_slicing, reason = "the compiler emits only indexes of existing states and classes")]
impl Pattern {
    /// The steps that a search in `bytes` bytes costs.
    pub(super) fn cost(&self, bytes: usize, is_level_6: bool) -> u64 {
        let size = if is_level_6 { self.size } else { self.level_5_size };
        let visits = size.max(MIN_CHARGED_SIZE).saturating_mul(bytes.saturating_add(1));
        u64::try_from(visits / VISITS_PER_STEP).unwrap_or(u64::MAX)
    }

    pub(super) fn needs_level_6(&self) -> bool {
        self.has_marked_group || self.level_5_size > compiler::MAX_SIZE
    }

    /// Whether some part of `text` matches. `states` is a buffer that the caller keeps to save allocations.
    pub(super) fn is_match(&self, text: &str, states: &mut Vec<State>) -> bool {
        self.expand(states);
        let mut chars = text.chars();
        let mut start = NOW;
        while let Some(c) = chars.next() {
            let end = if chars.as_str().is_empty() { NEXT } else { 0 };
            let matched = match u8::try_from(c) {
                Ok(byte @ ..128) => {
                    self.sweep(states, start, end, |class| class.ascii[usize::from(byte / 8)] & 1 << (byte % 8) != 0)
                }
                _ => self.sweep(states, start, end, |class| {
                    class.others.iter().any(|range| range.contains(&c)) != class.negated
                }),
            };
            if matched {
                return true;
            }
            start = 0;
        }
        self.sweep(states, start, NOW, |_| false)
    }

    /// Advances by one position, and returns whether a match ends. `^` passes the flow `start`, and `$` `end`.
    fn sweep(&self, states: &mut [State], start: u8, end: u8, accepts: impl Fn(&Class) -> bool) -> bool {
        // The flow into the current group and out of its finished branches. For the 32 possible outer ones, two stacks.
        let mut flow = NOW;
        let mut entry = NOW;
        let mut exit = 0;
        let mut entries = 0_u64;
        let mut exits = 0_u64;
        let classes = self.classes.as_slice();
        let mut index = 0;
        while let Some(state) = states.get_mut(index) {
            let State { kind, skip, again, mark } = *state;
            match kind {
                Kind::Class(class) => {
                    state.mark = (flow | mark & again) & u8::from(accepts(&classes[usize::from(class)]));
                    flow = flow & skip | mark | state.mark << 1;
                }
                Kind::Sign(Sign::Open) => {
                    entries = entries << 2 | u64::from(entry);
                    exits = exits << 2 | u64::from(exit);
                    flow |= mark;
                    entry = flow;
                    exit = 0;
                }
                Kind::Sign(Sign::Or) => {
                    exit |= flow;
                    flow = entry;
                }
                Kind::Close(back) => {
                    flow |= exit | entry & skip;
                    states[index.wrapping_sub(back.into())].mark = flow >> 1 & again;
                    [entry, exit] = [entries, exits].map(|stack| stack.to_le_bytes()[0] & (NOW | NEXT));
                    entries >>= 2;
                    exits >>= 2;
                }
                Kind::Sign(Sign::Anchor { at_end }) => flow &= if at_end { end } else { start },
            }
            index = index.wrapping_add(1);
        }
        flow | exit != 0
    }

    fn expand(&self, states: &mut Vec<State>) {
        states.clear();
        let mut done = 0;
        for &Copies { at, back, count } in &self.copies {
            states.extend_from_slice(&self.states[done..at]);
            done = at;
            // Each round can copy what the earlier ones added, so the copied part doubles.
            let from = states.len().saturating_sub(back.into());
            let mut left = usize::from(count);
            while left > 0 {
                let source = from..states.len().min(from.saturating_add(left));
                left = left.saturating_sub(source.len());
                states.extend_from_within(source);
            }
        }
        states.extend_from_slice(&self.states[done..]);
    }
}
