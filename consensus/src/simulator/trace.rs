//! The trace of a run, kept as a hash and optionally as readable text.
//!
//! The hash covers every event, effect and status in order. With `thorough`, it also covers the full `Debug` output of
//! each event and effect.

use std::fmt::{self, Debug, Write};

use quipu_crypto::id::Slot;

use super::coverage::role_number;
use crate::engine::EngineStatus;

/// The kind of a trace line, which is mixed into the hash as a number.
#[derive(Clone, Copy, Debug)]
pub(super) enum TraceLineKind {
    Starts,
    Dies,
    Event,
    Effect,
    Fault,
}

/// The record of everything that happened in a run.
#[derive(Debug)]
pub struct Trace {
    hash: u64,
    /// Whether the text of every line is hashed too.
    thorough: bool,
    lines: Option<Vec<String>>,
}

/// A writer that hashes text without storing it.
struct HashingWriter(u64);

impl Write for HashingWriter {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for byte in text.bytes() {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        Ok(())
    }
}

impl Trace {
    /// Creates an empty trace. With `readable`, it also keeps the text of each line.
    #[must_use]
    pub fn new(seed: u64, thorough: bool, readable: bool) -> Self {
        Self { hash: seed, thorough, lines: readable.then(Vec::new) }
    }

    /// The hash of the trace so far.
    #[must_use]
    pub const fn hash(&self) -> u64 {
        self.hash
    }

    /// The readable lines, oldest first. Empty unless they were requested.
    #[must_use]
    pub fn into_lines(self) -> Vec<String> {
        self.lines.unwrap_or_default()
    }

    fn mix(&mut self, number: u64) {
        self.hash = (self.hash ^ number).wrapping_mul(0x0100_0000_01b3).rotate_left(23);
    }

    /// Records an event, an effect or a fault at a node.
    pub(super) fn record(&mut self, now: u64, slot: Slot, kind: TraceLineKind, label: &str, value: &dyn Debug) {
        self.mix(now);
        self.mix(u64::from(slot.get()));
        self.mix(match kind {
            TraceLineKind::Starts => 1,
            TraceLineKind::Dies => 2,
            TraceLineKind::Event => 3,
            TraceLineKind::Effect => 4,
            TraceLineKind::Fault => 5,
        });
        if self.thorough {
            let mut sink = HashingWriter(self.hash);
            // Writing to the hasher cannot fail.
            let _ = write!(sink, "{label}{value:?}");
            self.hash = sink.0;
        }
        if let Some(lines) = &mut self.lines {
            let value = format!("{value:?}");
            // Ticks are omitted. Their effects get lines of their own.
            if value != "Tick" {
                lines.push(format!("{now:>6} {slot} {label} {}", shorten_debug(&value)));
            }
        }
    }

    /// Records a node's status after an event.
    pub(super) fn record_status(&mut self, before: Option<&EngineStatus>, status: &EngineStatus) {
        let word = |hash: &[u8; 32]| u64::from_le_bytes(hash.first_chunk().copied().unwrap_or_default());
        for number in [
            role_number(status.role),
            status.term.get(),
            status.commit.height.get(),
            status.durable.height.get(),
            word(status.tip.hash.as_bytes()),
        ] {
            self.mix(number);
        }
        if self.thorough {
            for (slot, peer) in &status.peers {
                self.mix(u64::from(slot.get()));
                self.mix(peer.matched.get());
                self.mix(peer.next.get());
            }
        }
        if let Some(lines) = self.lines.as_mut().filter(|_| before != Some(status)) {
            let EngineStatus { role, term, tip, durable, commit, .. } = status;
            lines.push(format!(
                "       {} is {role:?} term {term} tip {} durable {} commit {}",
                status.slot, tip.height, durable.height, commit.height
            ));
        }
    }
}

/// Shortens `Debug` output: `Height(7)` becomes `7`, and a hash becomes its first four digits.
fn shorten_debug(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut word = String::new();
    let mut open: Vec<bool> = Vec::new();
    for character in text.chars() {
        if character.is_alphanumeric() || character == '_' {
            word.push(character);
            continue;
        }
        let wraps = matches!(
            word.as_str(),
            "Height" | "Term" | "Slot" | "SessionId" | "PersistSeq" | "Tick" | "Hash" | "Some" | "FetchId"
        );
        if character == '(' {
            open.push(wraps);
        }
        let hidden = match character {
            '(' => wraps,
            ')' => open.pop().unwrap_or(false),
            _ => false,
        };
        if !(wraps && character == '(') {
            let digits = word.len() == 64 && word.chars().all(|digit| digit.is_ascii_hexdigit());
            out.push_str(if digits { word.get(..4).unwrap_or(&word) } else { &word });
        }
        word.clear();
        if !hidden {
            out.push(character);
        }
    }
    out + &word
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_omits_rust_syntax() {
        let hash = "ab".repeat(32);
        let text = format!("Accepted {{ term: Term(3), upto: (Height(7), Hash({hash})), to: Some(Slot(2)) }}");
        assert_eq!(shorten_debug(&text), "Accepted { term: 3, upto: (7, abab), to: 2 }");
    }
}
