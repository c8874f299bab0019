//! The states that a search looks for: violations, and milestones which show that it reaches the hard cases.

use super::block::{Block, Kind, Nodes};
use super::rules::{Network, Node, Record, State};

/// A named condition on a state.
pub(super) type Condition = (&'static str, fn(&Network, &State) -> bool);

pub(super) const ALL: &[&[Condition]] =
    &[VIOLATIONS, LEADER_CHANGES, EQUIVOCATIONS, CHANGES, &[SECOND_CHANGE], INTERRUPTED_CHANGES];

pub(super) const FORK: Condition = ("two commit certificates conflict", |network, state| {
    any_conflict(state, |record| network.is_committed(record), |_, _| true)
});
pub(super) const LOST_LOCK: Condition = ("a signer's lock leaves a committed block", |network, state| {
    any_block(state, |block, record| {
        network.is_committed(record) && any_node(state, record.commits, |node| !node.lock.extends(block))
    })
});
/// Wider than the evidence *two stored*, which also needs equal heights.
pub(super) const ACCUSED: Condition = ("an honest voter signs two branches in one term and phase", |_, state| {
    any_conflict(
        state,
        |_| true,
        |first, second| {
            first.term() == second.term() && {
                let first = &state.blocks[&first];
                let second = &state.blocks[&second];
                first.prepares & second.prepares != 0 || first.commits & second.commits != 0
            }
        },
    )
});
pub(super) const STALE_READ: Condition =
    ("a read is stale", |network, state| any_block(state, |block, _| network.serves_stale_read(state, block)));
pub(super) const VIOLATIONS: &[Condition] = &[FORK, LOST_LOCK, ACCUSED, STALE_READ];

/// Milestones of a search with more than one term.
pub(super) const LEADER_CHANGES: &[Condition] = &[
    ("the last term commits on top of an earlier commit", |network, state| {
        any_block(state, |block, record| {
            usize::from(block.term()) == network.blocks.len()
                && block.is_opening()
                && network.is_committed(record)
                && network.is_committed(&state.blocks[&block.parent()])
        })
    }),
    ("two prepare certificates conflict", |network, state| {
        any_conflict(state, |record| network.is_prepared(record), |_, _| true)
    }),
    ("an opening block lowers a lock", |_, state| {
        any_block(state, |block, record| {
            record.votes.iter().any(|&voters| any_node(state, voters, |node| block.outranks(node.lock)))
        })
    }),
];

/// Milestones of a search in which a later term has two blocks.
pub(super) const EQUIVOCATIONS: &[Condition] = &[
    TRUNCATION,
    ("a term opens on two parents", |_, state| {
        any_conflict(
            state,
            |_| true,
            |first, second| {
                first.term() == second.term()
                    && first.is_opening()
                    && second.is_opening()
                    && first.parent() != second.parent()
            },
        )
    }),
];
pub(super) const TRUNCATION: Condition =
    ("a node truncates a block of its term", |_, state| state.nodes.iter().any(|node| node.truncated));

/// Milestones of a membership change.
pub(super) const CHANGES: &[Condition] = &[
    ("a final block commits", |network, state| {
        any_block(state, |block, record| block.kind() == Kind::Final && network.is_committed(record))
    }),
    ("a joint block follows an uncommitted opening block", |network, state| {
        has_early_joint_block(network, state, Block::is_opening)
    }),
];
pub(super) const SECOND_CHANGE: Condition = ("a joint block follows an uncommitted final block", |network, state| {
    has_early_joint_block(network, state, |parent| parent.kind() == Kind::Final)
});

/// Milestones of a membership change that a new term interrupts.
pub(super) const INTERRUPTED_CHANGES: &[Condition] = &[
    ("a prepared joint block is abandoned", |network, state| {
        is_abandoned(network, state, |kind| matches!(kind, Kind::Joint(_)))
    }),
    ("a prepared final block is abandoned", |network, state| is_abandoned(network, state, |kind| kind == Kind::Final)),
    ("a term opens on an uncommitted final block", |network, state| {
        any_block(state, |block, _| {
            block.is_opening()
                && block.parent().kind() == Kind::Final
                && !network.is_committed(&state.blocks[&block.parent()])
        })
    }),
];

fn has_early_joint_block(network: &Network, state: &State, is_parent: fn(Block) -> bool) -> bool {
    any_block(state, |block, record| {
        matches!(block.kind(), Kind::Joint(_))
            && is_parent(block.parent())
            && network.is_prepared(record)
            && !network.is_committed(&state.blocks[&block.parent()])
    })
}

fn is_abandoned(network: &Network, state: &State, is_kind: fn(Kind) -> bool) -> bool {
    any_block(state, |block, record| {
        is_kind(block.kind())
            && network.is_prepared(record)
            && any_block(state, |other, record| other.conflicts(block) && network.is_committed(record))
    })
}

fn any_block(state: &State, holds: impl Fn(Block, &Record) -> bool) -> bool {
    state.blocks.iter().any(|(&block, record)| holds(block, record))
}

fn any_node(state: &State, among: Nodes, holds: impl Fn(&Node) -> bool) -> bool {
    (0..state.nodes.len()).any(|index| among >> index & 1 == 1 && holds(&state.nodes[index]))
}

/// Whether two conflicting blocks satisfy `each` on their own, and `both` together.
fn any_conflict(state: &State, each: impl Fn(&Record) -> bool, both: impl Fn(Block, Block) -> bool) -> bool {
    any_block(state, |first, record| {
        each(record)
            && state
                .blocks
                .range(..first)
                .any(|(&second, record)| first.conflicts(second) && each(record) && both(first, second))
    })
}
