//! Checks of membership changes.
//!
//! - Only one change is uncommitted at a time, and a node uses the last configuration in its log (I11).
//! - Quorums of consecutive configurations intersect (I12).
//! - A leader that has removed itself proposes nothing more (M-7).
//!
//! Rule numbers such as M-7 refer to `docs/consensus.md`.

use std::collections::BTreeSet;

use quipu_crypto::id::{Height, Slot};

use super::{InvariantResult, Oracle, SimNodeView, violation};
use crate::block::Configuration;
use crate::engine::{EngineStatus, Role};
use crate::quorum;
use crate::simulator::process::ChainLink;

impl Oracle {
    /// The configuration in effect at the tip of `node`'s log.
    #[must_use]
    pub fn last_configuration<'a>(&'a self, node: SimNodeView<'a>) -> &'a Configuration {
        self.configuration_at(node, Height::MAX)
    }

    /// The last committed configuration.
    #[must_use]
    pub fn final_configuration(&self) -> &Configuration {
        if !self.membership_changed {
            return &self.genesis_configuration;
        }
        let mut final_chain = self.committed.iter().rev();
        let last = final_chain.find_map(|(link, _)| link.configuration.as_ref());
        last.unwrap_or(&self.genesis_configuration)
    }

    /// The configurations under which `height` may commit: the one in effect there, and all later ones in the log.
    pub(super) fn configurations_from<'a>(
        &'a self,
        node: SimNodeView<'a>,
        height: Height,
    ) -> impl Iterator<Item = &'a Configuration> {
        let after = usize::try_from(height.get()).unwrap_or(usize::MAX).saturating_add(1);
        let changed = self.membership_changed;
        let later = node.chain.iter().skip(if changed { after } else { usize::MAX });
        std::iter::once(self.configuration_at(node, height)).chain(later.filter_map(|link| link.configuration.as_ref()))
    }

    /// Checks I11 and I12 for the membership block that `slot` has appended at `index` of `chain`.
    pub(super) fn check_membership_block(&self, slot: Slot, chain: &[ChainLink], index: usize) -> InvariantResult {
        let Some(link) = chain.get(index) else { return Ok(()) };
        let mut below = chain.iter().take(index).rev();
        let before = below.find(|link| link.configuration.is_some());
        let uncommitted = before.filter(|before| before.id.height > self.final_height());
        if let Some(before) = uncommitted {
            let one = before.id;
            let two = link.id;
            return violation("I11", format!("{slot} appended membership block {two} before {one} was committed"));
        }
        let members = before.and_then(|before| before.configuration.as_ref());
        let members = members.unwrap_or(&self.genesis_configuration);
        if let Some(next) = link.configuration.as_ref().filter(|next| !do_quorums_intersect(members, next)) {
            return violation("I12", format!("{slot}: quorums of {next:?} and {members:?} can be disjoint"));
        }
        Ok(())
    }

    /// Checks that a node uses the last configuration in its log (I11), and that a removed leader proposes nothing
    /// (M-7).
    pub(super) fn check_current_membership(&self, node: SimNodeView<'_>, status: &EngineStatus) -> InvariantResult {
        if !self.membership_changed {
            return Ok(());
        }
        let mut chain = node.chain.iter().rev();
        let last = chain.find(|link| link.configuration.is_some());
        let height = last.map_or(Height::ZERO, |link| link.id.height);
        if status.membership != height {
            let reported = status.membership;
            return violation("I11", format!("{} uses membership {reported}, but its log has {height}", node.slot));
        }
        let members = last.and_then(|link| link.configuration.as_ref());
        let is_removed = members.is_some_and(|members| !members.is_voter(node.slot));
        let has_proposed = status.tip.term == status.term && status.tip.height > height;
        if status.role == Role::Leader && has_proposed && is_removed {
            return violation("M-7", format!("{} proposed {} after removing itself", node.slot, status.tip));
        }
        Ok(())
    }
}

/// Whether all quorums of the two configurations intersect: no set of voters is a quorum of one while its complement is
/// a quorum of the other.
fn do_quorums_intersect(one: &Configuration, other: &Configuration) -> bool {
    let sets = [&one.voters, &one.outgoing, &other.voters, &other.outgoing];
    let all: BTreeSet<Slot> = sets.into_iter().flatten().copied().collect();
    let all: Vec<Slot> = all.into_iter().collect();
    let subsets = 1_u32.checked_shl(u32::try_from(all.len()).unwrap_or(u32::MAX)).unwrap_or(0);
    (0..subsets).all(|subset| {
        let inside = |slot: Slot| all.binary_search(&slot).is_ok_and(|index| subset >> index & 1 == 1);
        !(quorum::is_quorum(one, inside) && quorum::is_quorum(other, |slot| !inside(slot)))
    })
}
