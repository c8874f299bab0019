//! Durability barrier: holds an outgoing message until the log write that it depends on is durable.
//!
//! Invariants (I20 in `docs/consensus.md`): no message is released before its write is reported durable, and held
//! messages are released in arrival order once it is. The event loop sends the messages, and the log writer performs
//! the writes.

use std::collections::VecDeque;

use quipu_consensus::input::PersistSeq;

/// A queue of messages that wait for a log write to become durable.
#[derive(Debug)]
pub struct DurabilityBarrier<T> {
    waiting: VecDeque<(PersistSeq, T)>,
    /// Writes up to this one are durable.
    durable: Option<PersistSeq>,
}

impl<T> Default for DurabilityBarrier<T> {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), durable: None }
    }
}

impl<T> DurabilityBarrier<T> {
    /// Returns `message` if it may be sent now. Otherwise holds it until the write `after` is durable.
    #[must_use]
    pub fn pass_or_hold(&mut self, after: Option<PersistSeq>, message: T) -> Option<T> {
        match after {
            Some(after) if self.durable.is_none_or(|durable| durable < after) => {
                self.waiting.push_back((after, message));
                None
            }
            _ => Some(message),
        }
    }

    /// Records that the writes up to `seq` are durable, and returns the messages that may now be sent.
    pub fn release(&mut self, seq: PersistSeq) -> impl Iterator<Item = T> + '_ {
        self.durable = self.durable.max(Some(seq));
        // The engine refers to its writes in order, so the search can stop at the first message that must still wait.
        std::iter::from_fn(move || self.waiting.pop_front_if(|(after, _)| *after <= seq).map(|(_, message)| message))
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_messages_are_released_in_order_once_their_write_is_durable() {
        let mut gate = DurabilityBarrier::default();
        assert_eq!(gate.pass_or_hold(None, "a contact"), Some("a contact"));
        for (after, message) in [(1, "vote"), (1, "hello"), (2, "accepted"), (4, "accepted later")] {
            assert_eq!(gate.pass_or_hold(Some(PersistSeq(after)), message), None, "nothing is durable yet");
        }
        assert_eq!(gate.release(PersistSeq(1)).collect::<Vec<_>>(), ["vote", "hello"]);
        assert_eq!(gate.pass_or_hold(Some(PersistSeq(1)), "again"), Some("again"));
        assert_eq!(gate.pass_or_hold(Some(PersistSeq(3)), "third"), None);
        assert_eq!(gate.release(PersistSeq(3)).collect::<Vec<_>>(), ["accepted"]);
        assert_eq!(
            gate.release(PersistSeq(4)).collect::<Vec<_>>(),
            ["accepted later", "third"],
            "one behind a later write leaves with it"
        );
    }
}
