//! The replica's use of time: exchanging clock readings with peers, staying out of leadership while the local clock is
//! wrong, and choosing the time of a block. See `docs/consensus.md`, "Block time".

use quipu_client::protocol::ClockStatus;
use quipu_consensus::input::{Input, SessionId, Tick};
use quipu_crypto::id::{Slot, TimeMs};
use quipu_ledger::block::{Header, Items};
use quipu_ledger::limits::MAX_TIME_AHEAD_MS;
use quipu_ledger::membership::MembershipRecord;

use super::{Action, Moment, Replica, frame};
use crate::limits::CLOCK_INTERVAL_MS;
use crate::protocol::peer::PeerFrame;

/// How far a sole voter advances block time in a block that has no client transaction or request to confirm its clock,
/// in milliseconds. See [`Replica::time_for`].
const UNWITNESSED_STEP_MS: u64 = 1_000;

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
    pub(super) fn clock_reported(&mut self, peer: Slot, time: TimeMs, now: Tick) {
        let membership = self.chain.tip().membership();
        let mut voters = membership.voters().chain(&membership.outgoing);
        if voters.any(|voter| voter.slot == peer) {
            self.clocks.heard(peer, time, now);
        } else {
            self.clocks.lost(peer);
        }
    }

    /// Runs at every tick. Tells the engine whether it may campaign, transfers leadership if the clock is wrong, and
    /// reports the clock to the peers when that is due.
    pub(super) fn check_clock(&mut self, moment: &mut Moment<'_>, out: &mut Vec<Action>) {
        // A node that lacks one of its listed keys could not build an opening block, because its own vote would not
        // count in both voter sets.
        let membership = self.chain.tip().membership();
        let signs = self.keys.suffice(self.slot, membership);
        let may_campaign = !self.stopping && signs && self.clocks.may_lead(membership.voters().count());
        if may_campaign != self.may_campaign {
            self.may_campaign = may_campaign;
            self.feed(moment, Input::MayCampaign(may_campaign), out);
        }
        if self.clocks.hand_over_is_due(moment.now) && self.leads() {
            self.hand_over(moment, out);
        }
        if moment.now.since(self.clock_sent) >= CLOCK_INTERVAL_MS {
            self.clock_sent = moment.now;
            for (peer, session) in &self.sessions {
                self.tell_standing(moment, *peer, *session, out);
            }
        }
    }

    /// Sends a peer this node's clock and its newest certificate.
    pub(super) fn tell_standing(&self, moment: &Moment<'_>, to: Slot, session: SessionId, out: &mut Vec<Action>) {
        let time = self.clocks.to_report(moment.now);
        out.push(frame(to, session, &PeerFrame::Clock { time }));
        self.tell_certificate(to, session, out);
    }

    /// Returns the time for a block with transactions that is built now.
    pub(super) fn block_time(&self, moment: &Moment<'_>) -> TimeMs {
        self.clocks.for_block(moment.now).max(self.chain.tip().header().time)
    }

    /// Returns the time for a block with these items.
    ///
    /// A sole voter has no peer to check its clock against, and may have booted with a wrong one. Only clients can
    /// confirm it: a transaction or a request that has not expired shows that the clock is not far ahead. A block
    /// without either therefore moves the chain's time only a little past its parent, or past an expiry that a client
    /// is waiting for.
    pub(super) fn time_for(&self, moment: &Moment<'_>, items: &Items) -> TimeMs {
        let time = self.block_time(moment);
        let has_witness = match items {
            Items::Transactions(transactions) => !transactions.is_empty(),
            Items::Membership(record) => matches!(**record, MembershipRecord::Joint { .. }),
            Items::Votes(_) => false,
        };
        let tip = self.chain.tip();
        if has_witness || tip.membership().voters().nth(1).is_some() {
            return time;
        }
        let known = self.leading.awaited_time(time).max(Some(tip.header().time));
        time.min(known.unwrap_or(time).plus(UNWITNESSED_STEP_MS))
    }

    /// Whether a follower must refuse an uncommitted block for now, because its time is in the future. This holds for
    /// blocks of earlier terms too, or the next election would make such a block final. A block that repeats the time
    /// of the tip does not move the chain's time, so a chain that is already ahead can go on.
    pub(super) fn is_from_the_future(&self, moment: &Moment<'_>, header: &Header) -> bool {
        let is_ahead = header.time.since(self.time(moment.now)) > MAX_TIME_AHEAD_MS;
        is_ahead && header.time != self.chain.tip().header().time
    }
}
