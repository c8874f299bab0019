//! The replica's use of time: exchanging clock readings with peers, staying out of leadership while the local clock is
//! wrong, and choosing the time of a block. See `docs/consensus.md`, "Block time".

use quipu_client::protocol::ClockStatus;
use quipu_consensus::input::{Input as EngineInput, SessionId, Tick};
use quipu_crypto::id::{Slot, TimeMs};
use quipu_ledger::block::Items;
use quipu_ledger::membership::MembershipRecord;

use super::step_down::TransferCause;
use super::{Output, Replica, StepContext, send_control_frame};
use crate::limits::CLOCK_INTERVAL_MS;
use crate::protocol::peer::PeerFrame;

/// How far a sole voter advances block time in a block that has no client transaction or request to confirm its clock,
/// in milliseconds. See [`Replica::time_for`].
const UNCONFIRMED_TIME_STEP_MS: u64 = 1_000;

/// Whether a block with these items has a transaction or a membership request.
pub(super) fn has_expiring_items(items: &Items) -> bool {
    match items {
        Items::Transactions(transactions) => !transactions.is_empty(),
        Items::Membership(record) => matches!(**record, MembershipRecord::Joint { .. }),
        Items::Votes(_) => false,
    }
}

impl Replica {
    /// How this node's clock compares with those of the other voters.
    #[must_use]
    pub fn clock(&self) -> ClockStatus {
        self.clocks.status()
    }

    /// The best estimate of the true time at `now`, which is right even if this node's clock alone is wrong.
    #[must_use]
    pub fn time(&self, now: Tick) -> TimeMs {
        self.clocks.estimate(now)
    }

    /// Records a peer's clock. Only voters count: a learner's wrong clock must not keep a voter from leading.
    pub(super) fn on_peer_clock(&mut self, peer: Slot, time: TimeMs, now: Tick) {
        let membership = self.chain.tip().membership();
        if self.is_bft() {
            self.clocks.liars = self.quorum_rule().tolerated(membership.voters().count());
        }
        let mut voters = membership.voters().chain(&membership.outgoing);
        if voters.any(|voter| voter.slot == peer) {
            self.clocks.record_peer(peer, time, now);
        } else {
            // The peer may have been a voter when it last reported.
            self.clocks.remove_peer(peer);
        }
    }

    /// Runs at every tick. Tells the engine whether it may campaign, transfers leadership if the clock is wrong, and
    /// reports the clock to the peers when that is due.
    pub(super) fn check_clock(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        // A node that lacks one of its listed keys could not build an opening block, because its own vote would not
        // count in both voter sets.
        let membership = self.chain.tip().membership();
        let has_all_keys = self.keys.has_all_keys(self.slot, membership);
        let may_campaign = !self.stopping && has_all_keys && self.clocks.can_lead(membership.voters().count());
        if may_campaign != self.may_campaign {
            self.may_campaign = may_campaign;
            self.step_engine(context, EngineInput::MayCampaign(may_campaign), out);
        }
        // `is_transfer_due` comes first because it must run on followers too: it tracks how long the clock is wrong.
        if self.clocks.is_transfer_due(context.now) && self.leads() {
            self.transfer_leadership(context, TransferCause::WrongClock, out);
        }
        if context.now.since(self.clock_sent) >= CLOCK_INTERVAL_MS {
            self.clock_sent = context.now;
            for (peer, session) in &self.sessions {
                self.send_clock_and_certificate(context, *peer, *session, out);
            }
        }
    }

    /// Sends a peer this node's clock and its newest certificate.
    pub(super) fn send_clock_and_certificate(
        &self,
        context: &StepContext<'_>,
        to: Slot,
        session: SessionId,
        out: &mut Vec<Output>,
    ) {
        let time = self.clocks.to_report(context.now);
        out.push(send_control_frame(to, session, &PeerFrame::Clock { time }));
        self.send_certificate(to, session, out);
    }

    /// Returns the time for a block with transactions that is built now.
    pub(super) fn block_time(&self, context: &StepContext<'_>) -> TimeMs {
        // A block is invalid if its time is before its parent's, which another node's clock may have set.
        self.clocks.for_block(context.now).max(self.chain.tip().header().time)
    }

    /// Returns the time for a block with these items.
    ///
    /// A sole voter has no peer to check its clock against, and may have booted with a wrong one. Only clients can
    /// confirm it: a transaction or a request that has not expired shows that the clock is not far ahead. A block
    /// without either therefore moves the chain's time only a little past its parent, or past an expiry that a client
    /// is waiting for.
    pub(super) fn time_for(&self, context: &StepContext<'_>, items: &Items) -> TimeMs {
        let time = self.block_time(context);
        let tip = self.chain.tip();
        if has_expiring_items(items) || tip.membership().voters().nth(1).is_some() {
            return time;
        }
        let confirmed_time = self.proposer.awaited_time(time).max(Some(tip.header().time));
        time.min(confirmed_time.unwrap_or(time).plus(UNCONFIRMED_TIME_STEP_MS))
    }
}
