//! A simulated node's wall clock, which follows the true time apart from the seed's clock faults.

use quipu_consensus::input::Tick;
use quipu_crypto::id::{Slot, TimeMs};
use quipu_ledger::block::Block;

use super::host::Setup;
use crate::tests::genesis::BEGIN_MS;

/// With clock jumps, a clock is wrong for the last `JUMP_MS` of every `JUMP_PERIOD_MS`.
const JUMP_PERIOD_MS: u64 = 5_000;
const JUMP_MS: u64 = 3_000;
const DAY_MS: u64 = 86_400_000;

#[derive(Debug, Default)]
pub(super) struct WallClock {
    reading: TimeMs,
    /// When the current jump began, by the node's monotonic clock.
    jumped_at: Option<Tick>,
    /// The monotonic and the true time of the last reading.
    last_read: Option<(Tick, u64)>,
    /// The period in which the monotonic clock last jumped.
    leapt_in: Option<u64>,
}

impl WallClock {
    /// Reads the clock of the node in `slot`, whose monotonic clock shows `tick`.
    pub(super) fn update(&mut self, setup: &Setup, slot: Slot, tick: Tick) {
        let clients = setup.clients.borrow();
        let mut now = BEGIN_MS + clients.now;
        let is_corrected = clients.healed || clients.is_clock_corrected;
        if !is_corrected && clients.slots.len() > 2 && clients.slots.first() == Some(&slot) {
            now = now.saturating_add_signed(setup.dose.wrong_ms);
        }
        let turn = clients.now / JUMP_PERIOD_MS;
        let elapsed = clients.now % JUMP_PERIOD_MS;
        let has_turn = clients.slots[turn as usize % clients.slots.len()] == slot;
        let is_jumping = setup.dose.clock_jumps && !clients.healed && has_turn && elapsed >= JUMP_PERIOD_MS - JUMP_MS;
        self.jumped_at = is_jumping.then(|| self.jumped_at.unwrap_or(tick));
        // The monotonic clock can jump too. A sole voter would then have no right clock left, and no peer to ask.
        let is_alone = clients.slots.len() == 1 || clients.record.sole_voter.is_some();
        let last_read = self.last_read.replace((tick, clients.now));
        if last_read.is_some_and(|(then, ms)| tick.since(then) > clients.now - ms + 1_000) {
            self.leapt_in = Some(turn);
        }
        let has_a_right_clock = |at| tick.since(at) < JUMP_MS && self.leapt_in != Some(turn);
        if self.jumped_at.is_some_and(|at| !is_alone || has_a_right_clock(at)) {
            now += DAY_MS;
        }
        let off = u64::from(slot.get()) * 7_919 % (setup.dose.wall_ms + 1);
        self.reading = TimeMs(if slot.get().is_multiple_of(2) { now + off } else { now - off });
    }

    pub(super) const fn now(&self) -> TimeMs {
        self.reading
    }
}

/// Corrects a fast clock if its node, the only voter so far, appends a `block` that begins a change of voters.
///
/// A sole voter can move the chain's time ahead. A second voter then cannot tell which of the two clocks is wrong, so
/// `docs/deployment.md` tells operators to correct the clock first.
pub(super) fn correct_before_a_second_voter(setup: &Setup, block: &Block) {
    let mut clients = setup.clients.borrow_mut();
    if let Some([voter]) = block.membership().map(|membership| membership.outgoing.as_slice()) {
        clients.is_clock_corrected |= setup.dose.wrong_ms > 0 && clients.slots.first() == Some(&voter.slot);
    }
}
