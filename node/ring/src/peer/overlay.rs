//! Runs the Chord state machine: sends its queries, introduces peers to it, and reacts when its neighbours change.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use quipu_chord::{Chord, Query, Request, Response};
use tokio::sync::Notify;

use super::{PeerError, Shared};
use crate::contact::PeerContact;
use crate::protocol::Sender;
use crate::ring::Ring;

/// The number of intervals between introductions once the peer has neighbours. They merge the rings that a partition
/// has left.
const INTRODUCTION_INTERVALS: u32 = 30;

/// The number of intervals after which a failed write of the neighbours is repeated.
const SAVE_RETRY_INTERVALS: u32 = 5;
/// The number of intervals without a predecessor after which the peer is probably unreachable.
const UNREACHABLE_INTERVALS: u32 = 15;

pub(super) struct Overlay {
    chord: Mutex<Chord<PeerContact>>,
    started_at: Instant,
    /// Signalled after each input to `chord`.
    changed: Notify,
}

impl Overlay {
    pub(super) fn new(own: PeerContact, interval: Duration) -> Self {
        Self {
            chord: Mutex::new(Chord::new(own, millis(interval))),
            started_at: Instant::now(),
            changed: Notify::new(),
        }
    }

    pub(super) fn successors(&self) -> Vec<PeerContact> {
        self.chord.lock().successors().to_vec()
    }

    pub(super) fn answer(&self, from: Option<&PeerContact>, request: Request) -> Response<PeerContact> {
        self.step(|chord, _| chord.answer(from, request))
    }

    fn step<T>(&self, input: impl FnOnce(&mut Chord<PeerContact>, u64) -> T) -> T {
        let output = input(&mut self.chord.lock(), millis(self.started_at.elapsed()));
        self.changed.notify_one();
        output
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Fails if another running peer has this peer's key and index, because each would replace the other on the ring.
pub(super) fn check_position_is_free(ring: &Ring, own: &PeerContact) -> Result<(), PeerError> {
    let next = ring.walk(own.position()).and_then(|mut walk| walk.next());
    match next.ok().flatten() {
        Some(other) if other.position() == own.position() && other.address() != own.address() => {
            let index = own.index();
            let text = format!("the peer at {other} runs with the same key and index {index}; give another --index");
            Err(PeerError::Settings(text))
        }
        _ => Ok(()),
    }
}

/// Polls the state machine for ever.
pub(super) async fn drive(shared: Arc<Shared>) {
    let overlay = &shared.overlay;
    let mut neighbours = Vec::new();
    let mut save_at = None;
    loop {
        let (queries, current) = {
            let mut chord = overlay.chord.lock();
            let queries = chord.poll(millis(overlay.started_at.elapsed()));
            let mut current = chord.successors().to_vec();
            current.extend(chord.predecessor().filter(|before| !chord.successors().contains(before)).cloned());
            (queries, current)
        };
        for query in queries {
            let shared = Arc::clone(&shared);
            tokio::spawn(async move {
                let response = send(&shared, &query).await;
                shared.overlay.step(|chord, now| chord.on_response(now, query.id, response));
            });
        }
        if current != neighbours {
            neighbours = current;
            on_new_neighbours(&shared, &neighbours);
            save_at = Some(Instant::now());
        }
        if !neighbours.is_empty() && save_at.is_some_and(|at| at <= Instant::now()) {
            let is_saved = save_neighbours(&shared, neighbours.clone()).await;
            let retry_at = Instant::now().checked_add(shared.interval.saturating_mul(SAVE_RETRY_INTERVALS));
            save_at = retry_at.filter(|_| !is_saved);
        }
        let _or_time_has_passed = tokio::time::timeout(shared.interval, overlay.changed.notified()).await;
    }
}

async fn send(shared: &Shared, query: &Query<PeerContact>) -> Option<Response<PeerContact>> {
    let from = Sender {
        index: shared.own.index(),
        address: shared.own.address().to_owned(),
        segment_blocks: shared.length.get(),
    };
    // The state machine decides itself when to try a failed peer again.
    shared.ring.transport.forget_failure(&query.to);
    shared.ring.ask(&query.to, Some(from), query.request).await
}

fn on_new_neighbours(shared: &Shared, neighbours: &[PeerContact]) {
    let successor = neighbours.first().map(ToString::to_string);
    tracing::info!(successor, neighbours = neighbours.len(), "the neighbours on the ring have changed");
    shared.repairs.request_pass();
}

/// Returns whether the write has succeeded.
async fn save_neighbours(shared: &Arc<Shared>, neighbours: Vec<PeerContact>) -> bool {
    let owner = Arc::clone(shared);
    let saved = tokio::task::spawn_blocking(move || owner.directory.save_neighbours(&neighbours)).await;
    let is_saved = matches!(saved, Ok(Ok(())));
    let was_unsaved = shared.are_neighbours_unsaved.swap(!is_saved, Ordering::Relaxed);
    if !was_unsaved && let Ok(Err(error)) = saved {
        tracing::warn!(%error, "cannot store the neighbours; retrying");
    }
    is_saved
}

/// Introduces the configured peers and the neighbours from before the start, for ever.
pub(super) async fn introduce(shared: Arc<Shared>, addresses: Vec<String>, former: Vec<PeerContact>) {
    let mut has_warned = false;
    for round in (0..INTRODUCTION_INTERVALS).cycle() {
        let is_alone = shared.overlay.successors().is_empty();
        let introduce = |peer| shared.overlay.step(|chord, _| chord.introduce(peer));
        if is_alone {
            former.iter().cloned().for_each(introduce);
        }
        let others = addresses.iter().filter(|address| **address != shared.own.address());
        let introduced = others.filter(|_| is_alone || round == 0).map(async |address| {
            let (peer, _) = shared.ring.describe(address).await?;
            introduce(peer);
            Ok::<(), String>(())
        });
        let errors = Vec::from_iter(join_all(introduced).await.into_iter().filter_map(Result::err));
        if shared.overlay.successors().is_empty() && !errors.is_empty() && !std::mem::replace(&mut has_warned, true) {
            tracing::warn!(errors = errors.join("; "), "cannot join the ring yet; retrying");
        }
        tokio::time::sleep(shared.interval).await;
    }
}

/// Warns each time the peer has been on a ring for a while without any peer calling it.
pub(super) async fn warn_if_unreachable(shared: Arc<Shared>) {
    let mut silent_intervals = 0_u32;
    loop {
        tokio::time::sleep(shared.interval).await;
        let is_silent = {
            let chord = shared.overlay.chord.lock();
            chord.predecessor().is_none() && !chord.successors().is_empty()
        };
        silent_intervals = if is_silent { silent_intervals.saturating_add(1) } else { 0 };
        if silent_intervals == UNREACHABLE_INTERVALS {
            tracing::warn!(address = %shared.own, "this peer reaches the ring, but no peer reaches it; check --address, \
                and that its UDP port is open");
        }
    }
}

/// Tells the neighbours that this peer is stopping, so that they need not wait for a timeout.
pub(super) async fn leave(shared: &Shared) {
    let queries = shared.overlay.chord.lock().leave();
    join_all(queries.iter().map(|query| send(shared, query))).await;
}
