//! The repair thread. In each pass it checks every local copy and the other copies of that segment, uploads missing
//! ones, and deletes its own once other peers should hold the segment and do.
//!
//! A pass remembers nothing from the previous one, so joins, departures, losses and damage need no separate handling.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use std::{io, thread};

use parking_lot::{Condvar, Mutex};
use quipu_archive::{ArchiveError, Segment, SegmentReader};
use quipu_chord::COPIES;
use quipu_crypto::id::Height;

use super::store::Fault;
use super::{PeerError, Shared};
use crate::choice::random;
use crate::claims::HeldCopy;
use crate::protocol::{Damage, Held};
use crate::spread::{LocalCopy, OpenCopy, Placement, rewound};
use crate::verify::VerifyError;

/// The number of intervals between two passes, and that number while a segment lacks copies.
const PAUSE_INTERVALS: u32 = 60;
const SHORT_PAUSE_INTERVALS: u32 = 5;
/// The pause is also at least this many times as long as the pass, up to [`MAX_PAUSE`].
const PAUSE_FACTOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_secs(24 * 3600);
/// The number of intervals for which the ring may settle after a change, before a pass begins.
const SETTLE_INTERVALS: u32 = 2;
/// A leaving peer gives up after this many passes in a row without a hand-over.
const MAX_FRUITLESS_PASSES: u32 = 5;

/// What other threads ask of the repair thread.
#[derive(Default)]
pub(super) struct RepairQueue {
    requests: Mutex<Requests>,
    changed: Condvar,
}

#[derive(Default)]
struct Requests {
    wants_pass: bool,
    /// The local copies to check in full.
    checks: BTreeSet<Height>,
}

impl RepairQueue {
    pub(super) fn request_pass(&self) {
        self.requests.lock().wants_pass = true;
        self.changed.notify_one();
    }

    pub(super) fn request_check(&self, first: Height) {
        self.requests.lock().checks.insert(first);
        self.changed.notify_one();
    }

    /// Waits for a check to make. Returns `None` when a pass is due.
    fn next_check(&self, started: Instant, pause: Duration) -> Option<Height> {
        let mut requests = self.requests.lock();
        while !requests.wants_pass && started.elapsed() < pause {
            if let Some(first) = requests.checks.pop_first() {
                return Some(first);
            }
            self.changed.wait_for(&mut requests, pause.saturating_sub(started.elapsed()));
        }
        None
    }
}

/// What a pass has left undone.
#[derive(Default)]
struct Shortfall {
    segments: u64,
    reason: Option<String>,
}

/// Repairs for ever, or until a leaving peer has no segments.
pub(super) fn run(shared: &Shared) -> Result<(), PeerError> {
    let mut fruitless = 0_u32;
    loop {
        thread::sleep(shared.interval.saturating_mul(SETTLE_INTERVALS));
        shared.repairs.requests.lock().wants_pass = false;
        let started = Instant::now();
        let before = shared.store.firsts().len();
        let shortfall = pass(shared);
        let was_short = shared.under_replicated.swap(shortfall.segments, Ordering::Relaxed);
        let reason = shortfall.reason.unwrap_or_else(|| "no further peer has answered".to_owned());
        if shortfall.segments > was_short && !shared.is_leaving {
            tracing::warn!(segments = shortfall.segments, reason, "segments have too few copies");
        }
        if shared.is_leaving {
            let segments = shared.store.firsts().len();
            fruitless = if segments < before { 0 } else { fruitless.saturating_add(1) };
            match segments {
                0 => return Ok(()),
                _ if fruitless >= MAX_FRUITLESS_PASSES => return Err(PeerError::NotHandedOver { segments, reason }),
                _ => continue,
            }
        }
        let intervals = if shortfall.segments > 0 { SHORT_PAUSE_INTERVALS } else { PAUSE_INTERVALS };
        let pause = started.elapsed().saturating_mul(PAUSE_FACTOR).min(MAX_PAUSE);
        let ended = Instant::now();
        let pause = pause.max(shared.interval.saturating_mul(intervals));
        while let Some(first) = shared.repairs.next_check(ended, pause) {
            check_in_full(shared, first);
        }
    }
}

fn pass(shared: &Shared) -> Shortfall {
    let mut firsts = shared.store.firsts();
    let mut shortfall = Shortfall::default();
    // The holders of a segment then rarely repair it at the same time, and restarts do not starve the last segments.
    let offset = usize::try_from(random()).unwrap_or(0).checked_rem(firsts.len());
    firsts.rotate_left(offset.unwrap_or(0));
    for first in firsts {
        let requested = shared.repairs.requests.lock().checks.pop_first();
        requested.into_iter().for_each(|first| check_in_full(shared, first));
        let reason = match repair(shared, first) {
            Ok(None) => continue,
            Ok(Some(placement)) => placement.failures.into_iter().next(),
            Err(error) => Some(error.to_string()),
        };
        shortfall.segments = shortfall.segments.saturating_add(1);
        shortfall.reason = shortfall.reason.or(reason);
    }
    shortfall
}

/// Repairs one segment. Returns its placement if that is still incomplete.
fn repair(shared: &Shared, first: Height) -> io::Result<Option<Placement>> {
    match shared.store.get(first) {
        Some(copy) if copy.fault.is_some() => {
            withdraw_if_failed(shared, copy.held, shared.store.reinstate(copy.held, read_all));
        }
        Some(copy) => check_own(shared, copy.held, |segment| segment.spot_check(random())),
        None => {}
    }
    let Some(copy) = shared.store.get(first) else {
        return Ok(None);
    };
    let file = copy.fault.is_none().then(|| shared.store.file(copy.held.name));
    let file = file.transpose()?;
    let open = file.as_ref().map(|file| move || rewound(file));
    let placement = shared.ring.spread(&LocalCopy {
        held: copy.held,
        contents: open.as_ref().map(|open| -> OpenCopy<'_> { open }),
        owner: Some((&shared.own, !shared.is_leaving)),
    })?;
    shared.sent.fetch_add(placement.sent, Ordering::Relaxed);
    if placement.was_refused {
        check_in_full(shared, first);
    }
    let is_replaceable = placement.is_surplus && placement.copies.len() >= COPIES;
    if is_replaceable && placement.copies.iter().all(|other| reads_back(shared, other)) {
        shared.store.remove(copy.held)?;
        shared.handed_over.fetch_add(1, Ordering::Relaxed);
        tracing::debug!(name = %copy.held.name, "handed over a segment");
    }
    Ok((!placement.is_complete).then_some(placement))
}

/// Whether another peer serves its whole copy without a fault. The placement has already checked the copy's index.
fn reads_back(shared: &Shared, copy: &HeldCopy) -> bool {
    let read = shared.ring.open_copy(copy).and_then(|segment| segment.map(read_all).transpose());
    let read = read.map_err(VerifyError::from).inspect_err(|error| shared.ring.report_if_invalid(copy, error));
    matches!(read, Ok(Some(())))
}

fn read_all(segment: Segment) -> Result<(), ArchiveError> {
    SegmentReader::new(segment)?.finish().map(drop)
}

fn check_in_full(shared: &Shared, first: Height) {
    if let Some(held) = shared.store.held(first) {
        check_own(shared, held, read_all);
    }
}

/// Stops serving a local copy if it fails `check`.
fn check_own(shared: &Shared, held: Held, check: impl FnOnce(Segment) -> Result<(), ArchiveError>) {
    let segment = shared.store.segment(held);
    withdraw_if_failed(shared, held, segment.and_then(|segment| segment.map(check).transpose()));
}

/// Acts on the check of a local copy. An unreadable copy is withdrawn too, so that one on a bad sector gets replaced.
fn withdraw_if_failed(shared: &Shared, held: Held, checked: Result<Option<()>, ArchiveError>) {
    let (fault, reason) = match checked {
        Ok(Some(())) | Err(ArchiveError::UpgradeNeeded(_)) => return,
        Ok(None) => (Fault::Damaged, "its file has been removed or replaced".to_owned()),
        Err(error) => (Fault::of(&error), VerifyError::from(error).to_string()),
    };
    if shared.store.withdraw(held, fault) {
        match fault {
            Fault::Damaged => shared.reports.record(&Damage::new(&shared.own, held.name, &reason)),
            Fault::Unreadable => tracing::warn!(name = %held.name, reason, "cannot read a segment; check the disk"),
        }
    }
}
