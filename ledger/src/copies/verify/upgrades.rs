//! Tracking of a chain's protocol level at every level of verification, and the check of a copy's record of it.
//!
//! Verification stops at a valid upgrade that this program does not implement, before it judges anything that follows.
//! Where a block's transactions are not read, the copy's records say where to look, but only valid approvals count.
//! If the block's body is absent, such an upgrade also needs a certified header that commits to the copy's state.

use quipu_crypto::id::Height;

use super::digest;
use super::raw_store::RawStore;
use super::records::{Findings, height_in_meta};
use super::report::{FindingKind, VerifyError};
use super::side_data::executed_height;
use crate::chain::block::{Block, BlockKind};
use crate::chain::rules::{Ancestors, ChainTip};
use crate::chain::state::{StateKey, StoredValue};
use crate::encoding::codec;
use crate::execution::governance::{Governance, Level, level_key, system_namespace};
use crate::storage::store::StoreError;
use crate::storage::store::level::{check_implemented, upgrades_in};
use crate::storage::store::schema::{self, Family, RequiredLevel, height_key, meta};

/// The upgrades in the blocks that have been validated.
pub(super) struct UpgradeTracker {
    /// Has the level, but no policies.
    governance: Governance,
    found: Vec<RequiredLevel>,
    /// The upgrades that the copy's `meta` or state records.
    claimed: Vec<RequiredLevel>,
    /// The first approved upgrade that this program does not implement, and that only the copy's state shows.
    unconfirmed: Option<RequiredLevel>,
}

impl UpgradeTracker {
    pub(super) fn new(genesis: &ChainTip) -> Self {
        Self {
            governance: Governance::genesis(genesis.membership()),
            found: Vec::new(),
            claimed: Vec::new(),
            unconfirmed: None,
        }
    }

    pub(super) fn read_claims(&mut self, copy: &RawStore) {
        let recorded = copy.get(Family::Meta, meta::LEVEL).ok().flatten();
        let recorded = recorded.and_then(|bytes| schema::decode_required_levels(&bytes).ok());
        let in_state = (1..=Level::HIGHEST.0).map(Level).filter_map(|level| {
            let height = level_record(copy, level)?.version.height;
            Some(RequiredLevel { level, height })
        });
        self.claimed = recorded.into_iter().flatten().chain(in_state).collect();
        self.claimed.sort_by_key(|claim| claim.level);
    }

    /// The level after the blocks so far.
    pub(super) const fn level(&self) -> Level {
        self.governance.level()
    }

    /// Whether the chain was upgraded, or the copy says so.
    pub(super) fn is_involved(&self) -> bool {
        !self.found.is_empty() || !self.claimed.is_empty()
    }

    /// Takes in the block that has become the tip. `block` is `None` if only its header was read.
    pub(super) fn advance(
        &mut self,
        tip: &ChainTip,
        block: Option<&Block>,
        copy: Option<&RawStore>,
    ) -> Result<(), VerifyError> {
        if tip.header().kind == BlockKind::Membership {
            self.governance.on_membership(tip.membership());
        }
        let upgrades = match (block, copy) {
            (Some(block), _) => upgrades_in(block, tip.membership(), &self.governance),
            (None, Some(copy)) => self.confirm_claims(tip, copy),
            (None, None) => Vec::new(),
        };
        for upgrade in upgrades {
            check_implemented(upgrade).map_err(VerifyError::upgrade_needed)?;
            if upgrade.level > self.governance.level() {
                self.governance.on_upgrade(upgrade.level);
                self.found.push(upgrade);
            }
        }
        Ok(())
    }

    /// The valid ones among the upgrades that the copy claims for the tip: from its body, or else from the state.
    /// One from the state that this program does not implement is set aside for [`Self::check_unconfirmed`].
    fn confirm_claims(&mut self, tip: &ChainTip, copy: &RawStore) -> Vec<RequiredLevel> {
        let header = tip.header();
        let membership = tip.membership();
        let mut claims = self.claimed.iter().filter(|claim| claim.height == header.height).peekable();
        if let Some(block) = claims.peek().and_then(|claim| read_block(copy, claim.height)) {
            return upgrades_in(&block, membership, &self.governance);
        }
        let is_valid = |claim: &&RequiredLevel| {
            level_record(copy, claim.level).is_some_and(|record| {
                let key = level_key(claim.level);
                let checked = self.governance.check_upgrade_put(&key, &record.value, header, membership);
                record.version.height == claim.height && checked.is_ok()
            })
        };
        let (implemented, others): (Vec<_>, Vec<_>) =
            claims.filter(is_valid).copied().partition(|claim| claim.level <= Level::HIGHEST);
        self.unconfirmed = self.unconfirmed.or(others.first().copied());
        implemented
    }

    /// Fails with "upgrade needed" if a header up to `certified` commits to a state with the unconfirmed upgrade.
    /// Otherwise returns a note for the report, if there is such an upgrade.
    pub(super) fn check_unconfirmed(
        &self,
        copy: &RawStore,
        chain: &dyn Ancestors,
        tip: &ChainTip,
        certified: Option<Height>,
    ) -> Result<Option<String>, VerifyError> {
        let Some(upgrade @ RequiredLevel { level, height }) = self.unconfirmed else {
            return Ok(None);
        };
        if let Ok(Ok(digest)) =
            digest::compute(tip.header(), copy.records(Family::State).map(|record| Ok(record?)), None)
        {
            let heights = (height.get()..=certified.unwrap_or_default().get()).rev();
            let mut headers = heights.filter_map(|at| chain.header(Height(at)));
            if headers.any(|(_, header)| header.executed.state_digest == digest) {
                return Err(VerifyError::upgrade_needed(StoreError::upgrade_needed(upgrade)));
            }
        }
        Ok(Some(format!(
            "the copy's claim that block {height} raises the chain to protocol level {level}, which this version does \
             not implement: the block's body is absent, and no certified header commits to the copy's state"
        )))
    }

    /// Checks the copy's records of the level, once its whole chain is validated. Returns a note for the report if the
    /// copy lacks computed records.
    pub(super) fn check_records(&self, copy: &RawStore, findings: &mut Findings) -> Option<String> {
        if self.unconfirmed.is_some() {
            return None;
        }
        let is_upgraded = !self.found.is_empty();
        let mut report = |kind: FindingKind, key: &[u8], what: &str| {
            findings.push(kind.at_key(format!("meta/{}", key.escape_ascii()), format!("the record {what}")));
        };
        // The check of all of `meta` reports a record that cannot be read.
        match copy.get(Family::Meta, meta::LEVEL).ok()? {
            None if is_upgraded => report(FindingKind::MissingRecord, meta::LEVEL, "is missing"),
            Some(found) if !is_upgraded || found != codec::encode(&self.found) => {
                let what = "does not match the upgrades in the chain";
                report(FindingKind::ChangedRecord, meta::LEVEL, what);
            }
            None | Some(_) => {}
        }
        if is_upgraded && !schema::is_upgraded(copy.format) {
            report(FindingKind::ChangedRecord, meta::FORMAT, "is not that of an upgraded chain");
        }
        let from = height_in_meta(copy, meta::COMPUTED_FROM)?;
        let executed = executed_height(copy).unwrap_or_default();
        let is_after_upgrade = self.found.first().is_some_and(|first| first.height < from);
        if !is_after_upgrade || from > executed.next() {
            let what = "is not a height at which a node can have begun to execute an upgraded chain";
            report(FindingKind::ChangedRecord, meta::COMPUTED_FROM, what);
        }
        Some(format!(
            "details of refusals and the history of computed keys below block {from}: the node began with a snapshot, \
             and does not serve them"
        ))
    }
}

/// The first height from which the copy claims to have details and the history of computed keys.
pub(super) fn computed_from(copy: &RawStore) -> Height {
    height_in_meta(copy, meta::COMPUTED_FROM).unwrap_or_default()
}

fn level_record(copy: &RawStore, level: Level) -> Option<StoredValue> {
    let key = StateKey::new(&system_namespace(), &level_key(level));
    schema::decode_state_value(&copy.get(Family::State, key.as_bytes()).ok()??).ok()
}

fn read_block(copy: &RawStore, height: Height) -> Option<Block> {
    let key = height_key(height);
    let record = schema::decode_header_record(&copy.get(Family::Headers, &key).ok()??).ok()?;
    Block::from_parts(record.header, record.signature, copy.get(Family::Bodies, &key).ok()??).ok()
}
