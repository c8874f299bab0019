//! The parts of the protocol that tests replace, to check short successor lists and to plant a mutant.

use crate::message::MAX_CONTACTS;

/// Parameters and decisions of the protocol. The provided methods are the real ones.
pub trait Rules {
    /// The length of a full successor list, from 1 to [`MAX_CONTACTS`].
    fn list_length(&self) -> usize {
        MAX_CONTACTS
    }

    /// Updates the successor list on hearing of a closer successor, which has not been asked yet.
    ///
    /// The list must stay as it is: the candidate may be dead, and must not displace a live successor.
    fn on_candidate<C: Clone>(&self, _successors: &mut Vec<C>, _candidate: &C) {}
}

/// The rules that real peers run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ChordRules;

impl Rules for ChordRules {}
