//! Blocks and memberships of the model.

use std::fmt;

/// A set of honest nodes, with one bit for each. The liars belong to every voter set, and have no bit.
pub(super) type Nodes = u8;

/// What a block contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// An opening block if it is the first of its term, and otherwise transactions.
    Plain,
    /// Like `Plain`, with other content, so that the leader can equivocate.
    Rival,
    Final,
    /// The start of a change to these voters, of which there are at least two.
    Joint(Nodes),
}

/// A block, identified by its whole chain as by a hash: one byte for each height, with the term and the kind.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Block(u128);

impl Block {
    pub(super) const GENESIS: Self = Self(0);
    pub(super) const MAX_HEIGHT: u32 = 15;

    pub(super) fn child(self, term: u8, kind: Kind) -> Self {
        let code = match kind {
            Kind::Plain => 0,
            Kind::Rival => 1,
            Kind::Final => 2,
            Kind::Joint(voters) => voters,
        };
        Self(self.0 << 8 | u128::from(term << 4 | code))
    }

    pub(super) fn kind(self) -> Kind {
        match self.0.to_le_bytes()[0] & 0xf {
            0 => Kind::Plain,
            1 => Kind::Rival,
            2 => Kind::Final,
            voters => Kind::Joint(voters),
        }
    }

    pub(super) fn term(self) -> u8 {
        self.0.to_le_bytes()[0] >> 4
    }

    pub(super) fn height(self) -> u32 {
        16 - self.0.leading_zeros() / 8
    }

    pub(super) fn parent(self) -> Self {
        Self(self.0 >> 8)
    }

    pub(super) fn is_opening(self) -> bool {
        self.term() > self.parent().term()
    }

    pub(super) fn outranks(self, other: Self) -> bool {
        (self.term(), self.height()) > (other.term(), other.height())
    }

    /// Whether `other` is this block or an ancestor of it.
    pub(super) fn extends(self, other: Self) -> bool {
        self >= other && self.0 >> (8 * (self.height() - other.height())) == other.0
    }

    pub(super) fn conflicts(self, other: Self) -> bool {
        !self.extends(other) && !other.extends(self)
    }

    /// This block and its ancestors, down to block 0.
    pub(super) fn chain(self) -> impl DoubleEndedIterator<Item = Self> {
        (0..self.height() + 1).map(move |depth| Self(self.0 >> (8 * depth)))
    }
}

impl fmt::Debug for Block {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "genesis")?;
        let mut blocks = self.chain().rev().skip(1);
        blocks.try_for_each(|block| write!(formatter, "/{}:{:?}", block.term(), block.kind()))
    }
}

/// The voters in force at a block. The two sets are equal unless the membership is joint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Membership {
    pub(super) incoming: Nodes,
    pub(super) outgoing: Nodes,
}

impl Membership {
    pub(super) fn of(voters: Nodes) -> Self {
        Self { incoming: voters, outgoing: voters }
    }

    pub(super) fn is_joint(self) -> bool {
        self.incoming != self.outgoing
    }

    /// The membership in force at a child of this kind.
    pub(super) fn after(self, kind: Kind) -> Self {
        match kind {
            Kind::Plain | Kind::Rival => self,
            Kind::Joint(incoming) => Self { incoming, ..self },
            Kind::Final => Self::of(self.incoming),
        }
    }
}
