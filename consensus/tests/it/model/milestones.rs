//! What a search of Paxos must reach in some run. Without these properties, its invariants might hold only because the
//! bounds leave out adoption, catch-up or the membership change.

use quipu_consensus::engine::Role;
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_crypto::id::{Slot, Term};
use stateright::Property;

use super::node::{Decides, Node, Stimulus};
use super::system::{Network, State};

/// The chains that nodes have fetched from their peers in a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Downloads {
    /// The ballots in which a candidate has stored blocks, in order.
    adoptions: Vec<Adoption>,
    /// Whether a node that is no candidate has stored and committed fetched blocks.
    caught_up: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Adoption {
    ballot: (Term, Slot),
    pieces: u8,
    truncated: bool,
    has_membership_block: bool,
    progress: Progress,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Progress {
    #[default]
    Partial,
    Complete,
    /// The candidate crashed with a part of the chain.
    Crashed,
    /// The candidate adopted its own committed removal and gave the ballot up.
    Retired,
}

impl Downloads {
    /// Records the step by which `stimulus` turned `before` into `node`.
    pub(super) fn after<R: Decides>(&mut self, before: &Node<R>, node: &Node<R>, stimulus: &Stimulus) {
        let ballot = (before.status.term, before.slot);
        let is_candidate = before.status.role == Role::Candidate;
        let place = self.adoptions.binary_search_by_key(&ballot, |adoption| adoption.ballot);
        match (stimulus, place) {
            (Stimulus::Crash(..), Ok(place)) if is_candidate && self.adoptions[place].progress == Progress::Partial => {
                self.adoptions[place].progress = Progress::Crashed;
            }
            (Stimulus::Deliver(letter), _) if node.status.tip != before.status.tip => {
                let Some(PaxosMessage::Suffix(piece)) = letter.paxos() else {
                    return;
                };
                if !is_candidate {
                    self.caught_up |= node.status.commit.height > before.status.commit.height;
                    return;
                }
                let place = place.unwrap_or_else(|place| {
                    self.adoptions.insert(place, Adoption { ballot, ..Adoption::default() });
                    place
                });
                let adoption = &mut self.adoptions[place];
                adoption.pieces += 1;
                adoption.truncated |= !node.chain().starts_with(before.chain());
                adoption.has_membership_block |= piece.blocks.iter().any(|block| block.configuration.is_some());
                adoption.progress = match node.status.role {
                    Role::Retired => Progress::Retired,
                    _ if node.status.tip == piece.target => Progress::Complete,
                    _ => Progress::Partial,
                };
            }
            _ => {}
        }
    }
}

/// An event that some run must contain.
#[derive(Clone, Copy, Debug)]
pub(super) enum Milestone {
    AdopterCommits,
    AdoptionInPieces,
    AdoptionTruncates,
    CrashInAdoption,
    CommitAfterCrashInAdoption,
    CatchUp,
    AdopterCompletesChange,
    AdopterRetires,
    ChangeCompletes,
    RestartedNodeLeads,
}

impl Milestone {
    pub(super) fn property<R: Decides>(self) -> Property<Network<R>> {
        match self {
            Self::AdopterCommits => {
                Property::sometimes("an outdated candidate adopts, leads and commits", |_, state: &State<R>| {
                    state.has_adoption(|adoption| state.has_committed_after(adoption))
                })
            }
            Self::AdoptionInPieces => Property::sometimes("an adoption has several pieces", |_, state: &State<R>| {
                state.has_adoption(|adoption| adoption.pieces > 1)
            }),
            Self::AdoptionTruncates => Property::sometimes("an adoption truncates the log", |_, state: &State<R>| {
                state.has_adoption(|adoption| adoption.truncated)
            }),
            Self::CrashInAdoption => {
                Property::sometimes("a candidate crashes between two pieces", |_, state: &State<R>| {
                    state.has_adoption(|adoption| adoption.progress == Progress::Crashed)
                })
            }
            Self::CommitAfterCrashInAdoption => Property::sometimes(
                "a candidate crashes between two pieces, and commits in a later ballot",
                |_, state: &State<R>| {
                    state.has_adoption(|crashed| {
                        let is_retry =
                            |next: &Adoption| next.ballot.1 == crashed.ballot.1 && state.has_committed_after(next);
                        crashed.progress == Progress::Crashed && state.has_adoption(is_retry)
                    })
                },
            ),
            Self::CatchUp => Property::sometimes("a node catches up from a peer", |_, state: &State<R>| {
                state.history.downloads.caught_up
            }),
            Self::AdopterCompletesChange => Property::sometimes(
                "a candidate adopts a joint block and commits the final block",
                |_, state: &State<R>| {
                    state.has_adoption(|adoption| {
                        let is_own =
                            |term| term == adoption.ballot.0 && state.history.leaders.contains(&adoption.ballot);
                        adoption.has_membership_block && state.final_block_term().is_some_and(is_own)
                    })
                },
            ),
            Self::AdopterRetires => {
                Property::sometimes("a candidate adopts its removal and retires", |_, state: &State<R>| {
                    state.has_adoption(|adoption| adoption.progress == Progress::Retired)
                })
            }
            Self::ChangeCompletes => Property::sometimes("a membership change completes", |_, state: &State<R>| {
                state.final_block_term().is_some()
            }),
            Self::RestartedNodeLeads => Property::sometimes("a node leads after a restart", |_, state: &State<R>| {
                state.nodes.iter().any(|node| node.life > 1 && node.leads())
            }),
        }
    }
}

impl<R: Decides> State<R> {
    fn has_adoption(&self, matches: impl Fn(&Adoption) -> bool) -> bool {
        self.history.downloads.adoptions.iter().any(matches)
    }

    /// Whether the adopter has led its ballot and committed a block in it.
    fn has_committed_after(&self, adoption: &Adoption) -> bool {
        let is_of_ballot = self.history.chain.iter().any(|(id, _)| id.term == adoption.ballot.0);
        is_of_ballot && self.history.leaders.contains(&adoption.ballot)
    }

    /// The term of a committed block that ends a membership change.
    fn final_block_term(&self) -> Option<Term> {
        let mut links = self.nodes.iter().flat_map(|node| node.chain().iter().skip(1));
        let link = links.find(|link| {
            let is_final_block = link.configuration.as_ref().is_some_and(|members| !members.is_joint());
            is_final_block && self.history.chain.iter().any(|(id, _)| *id == link.id)
        })?;
        Some(link.id.term)
    }
}
