//! A simulated node's wall clock, which follows the true time apart from the seed's clock faults.

use quipu_consensus::input::Tick;
use quipu_crypto::id::{Slot, TimeMs};

use super::host::Setup;
use crate::genesis::BEGIN_MS;

/// With clock jumps, a clock is wrong for the last `JUMP_MS` of every `JUMP_PERIOD_MS`.
const JUMP_PERIOD_MS: u64 = 5_000;
const JUMP_MS: u64 = 3_000;
const DAY_MS: u64 = 86_400_000;

#[derive(Debug, Default)]
pub(crate) struct WallClock {
    reading: TimeMs,
    /// When the current jump began, by the node's monotonic clock.
    jumped_at: Option<Tick>,
}

impl WallClock {
    /// Reads the clock of the node in `slot`, whose monotonic clock shows `tick`.
    pub(crate) fn update(&mut self, setup: &Setup, slot: Slot, tick: Tick) {
        let clients = setup.clients.borrow();
        let mut now = BEGIN_MS + clients.now;
        if !clients.healed && clients.slots.len() > 2 && clients.slots.first() == Some(&slot) {
            now = now.saturating_add_signed(setup.dose.wrong_ms);
        }
        let (turn, elapsed) = (clients.now / JUMP_PERIOD_MS, clients.now % JUMP_PERIOD_MS);
        let has_turn = clients.slots[turn as usize % clients.slots.len()] == slot;
        let is_jumping = setup.dose.clock_jumps && !clients.healed && has_turn && elapsed >= JUMP_PERIOD_MS - JUMP_MS;
        self.jumped_at = is_jumping.then(|| self.jumped_at.unwrap_or(tick));
        // The monotonic clock can jump too. A sole voter could then not tell a short jump from a lasting correction.
        let is_alone = clients.slots.len() == 1 || clients.record.sole_voter.is_some();
        if self.jumped_at.is_some_and(|at| !is_alone || tick.since(at) < JUMP_MS) {
            now += DAY_MS;
        }
        let off = u64::from(slot.get()) * 7_919 % (setup.dose.wall_ms + 1);
        self.reading = TimeMs(if slot.get().is_multiple_of(2) {
            now + off
        } else {
            now - off
        });
    }

    pub(crate) const fn now(&self) -> TimeMs {
        self.reading
    }
}
