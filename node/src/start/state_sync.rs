//! Keeps how a node that is new or far behind is brought up before it takes part: by a snapshot of the state, and the
//! blocks that it cannot begin without.
//!
//! Invariants: the node's own store stays as it is until the new one is whole, and then changes in one step; whatever
//! ends the process, the next start goes on from what is there. No other node alone can hold it up for long, or fill
//! its disk. Where it does not succeed, the node begins as it is and gets every block. Leaves judging what comes to
//! `quipu_ledger::snapshot`, and whom to ask to `suppliers`.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quipu_client::protocol::{ArrivalStep, Arriving, CloseCode, Supply, SupplyCall};
use quipu_client::transport::quic;
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_ledger::limits::CHUNK_BYTES;
use quipu_ledger::snapshot::{Arrival, ArrivalError, Assembled, Deceit, Wanted};
use quipu_ledger::store::{Store, StoreOptions, Workers};
use quipu_ledger::sync::SignedManifest;
use tokio::sync::oneshot;

use super::identity::Place;
use super::{Prepared, StartError, identity, syncing_service};
use crate::config::DATA_DIR;
use crate::config::node_dir::INCARNATION_FILE;
use crate::evidence;
use crate::sync::peer_set::{Outside, Suppliers};
use crate::telemetry::status::SharedStatus;

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "an overflow is a failed test")]
mod tests;

/// Folder of what has arrived, in the node's directory.
pub(super) const ARRIVAL_DIR: &str = "arrival";
/// Where nobody says for so long how far the chain is, the node begins as it is.
const SILENCE: Duration = Duration::from_secs(10);
/// Where nothing comes for so long, the node begins without.
const PATIENCE: Duration = Duration::from_secs(60);
/// And for so long where somebody says that it is taking an image.
const LONG_PATIENCE: Duration = Duration::from_secs(900);
/// Where an image was promised and nothing more comes of it for so long, another one is wanted.
const STALE: Duration = Duration::from_secs(20);
/// How long it waits before it asks again for what is not there yet.
const PAUSE: Duration = Duration::from_millis(100);
/// How long it waits for its address at the most.
const RELEASE: Duration = Duration::from_secs(5);
/// How often the log says how far it is.
const TELL: Duration = Duration::from_secs(10);

/// Gives the store that the node begins with: `store`, or another one that is further.
///
/// # Errors
/// Where the certified chain contradicts what the node knows to be committed, or its files fail.
pub(super) async fn run(prepared: &Prepared, place: &Place, store: Store) -> Result<Store, StartError> {
    let dir = prepared.dir.join(ARRIVAL_DIR);
    // Whoever knows its place from its own chain was here before, and asks nobody where the others are.
    if !is_possible(prepared) || (place.told.is_none() && !dir.exists()) {
        return Ok(store);
    }
    let failed = |message: String| StartError::Store {
        data: store.dir().to_owned(),
        message,
    };
    let own = identity::standing(&store, store.tip().height).map_err(|error| failed(error.to_string()))?;
    let known = place.told.as_ref().unwrap_or(&own);
    let status = Arc::new(syncing_service::status(prepared, place, &store));
    let answers = syncing_service::answer(prepared, place, &own, Arc::clone(&status))?;
    let stop = StopOnDrop(Arc::default());
    let job = Job {
        dir: dir.clone(),
        data: prepared.dir.join(DATA_DIR),
        settings: prepared.config.store(),
        threads: prepared.config.execution.threads,
        behind: prepared.config.history.snapshot_blocks,
        certified: known.membership.parameters.certificates,
        status,
        stop: Arc::clone(&stop.0),
        floor: prepared.config.min_free(),
    };
    let (membership, slot, key) = (
        Arc::clone(&known.membership),
        place.node.slot,
        place.keys.in_use().clone(),
    );
    let contacts = prepared.config.contacts.clone();
    let (done, ended) = oneshot::channel();
    let begun = thread::Builder::new().name("arrival".to_owned()).spawn(move || {
        let brought = match Suppliers::with_contacts(&membership, &contacts, slot, &key) {
            Ok(suppliers) => job.run(store, suppliers),
            Err(_) => Ok(Some(store)),
        };
        let _nobody_waits = done.send(brought);
    });
    begun.map_err(|source| StartError::File {
        path: prepared.dir.clone(),
        source,
    })?;
    let store = ended.await.map_err(|_| {
        StartError::Halted("the thread that brings the node up has ended without a word; see the log".to_owned())
    });
    answers.close(CloseCode::Stopping).await;
    released(prepared.config.listen).await;
    let data = prepared.dir.join(DATA_DIR);
    match store? {
        Ok(Some(store)) => return Ok(store),
        Ok(None) => {}
        Err(error @ ArrivalError::Conflict(_)) => {
            let message = error.to_string();
            return Err(StartError::Store { data, message });
        }
        // What failed lies beside the node's own store, which is whole. It may have filled the disk.
        Err(error) => {
            tracing::error!(%error, "the snapshot failed: the node begins without, and gets blocks");
            empty(&dir);
        }
    }
    super::open_store(prepared, &data)
}

/// What has listened lets go of its address a moment after it is closed; the node is about to listen there itself.
async fn released(address: SocketAddr) {
    let begun = Instant::now();
    while quic::bind(address).is_err() && begun.elapsed() < RELEASE {
        tokio::time::sleep(PAUSE).await;
    }
}

/// Removes what has arrived. The folder itself stays: it says that a snapshot was tried.
fn empty(dir: &Path) {
    if let Err(error) = std::fs::remove_dir_all(dir).and_then(|()| std::fs::create_dir(dir)) {
        tracing::warn!(dir = %dir.display(), %error, "what is left of it cannot be removed");
    }
}

/// Whether the configuration allows snapshots, and the new store could take the place of the old one: a folder on which
/// a file system of its own is mounted, or a link, does not change its name.
pub(super) fn is_possible(prepared: &Prepared) -> bool {
    let device = |path: &Path| {
        let found = std::fs::symlink_metadata(path).ok();
        found.filter(std::fs::Metadata::is_dir).map(|found| found.dev())
    };
    let data = device(&prepared.dir.join(DATA_DIR));
    prepared.config.history.snapshot_blocks > 0 && data.is_some() && data == device(&prepared.dir.join("."))
}

/// Tells the thread that nobody waits for it any more.
struct StopOnDrop(Arc<AtomicBool>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// What the thread works with.
struct Job {
    dir: PathBuf,
    data: PathBuf,
    settings: StoreOptions,
    threads: usize,
    /// So many blocks behind, a snapshot is worth it.
    behind: u64,
    /// Whether the network makes certificates.
    certified: bool,
    status: Arc<SharedStatus>,
    stop: Arc<AtomicBool>,
    /// Bytes that stay free on the disk.
    floor: u64,
}

/// How long it has taken, and may take.
struct Pace {
    /// When the log was told how far it is, when something came last, and when something was promised last.
    told: Instant,
    moved: Instant,
    promised: Instant,
    /// How long nothing may come.
    patience: Duration,
}

impl Pace {
    const fn begin(now: Instant) -> Self {
        Self {
            told: now,
            moved: now,
            promised: now,
            patience: PATIENCE,
        }
    }
}

/// What came of a question.
enum Came {
    /// A piece of what is wanted.
    Piece,
    /// A manifest, which is no more than a promise.
    Promise,
    /// The word that it takes a while.
    Later,
    Nothing,
}

impl Job {
    /// Gives the store as it was, or none where another one has taken its place.
    fn run<O: Outside>(self, own: Store, mut suppliers: Suppliers<O>) -> Result<Option<Store>, ArrivalError> {
        let executed = own.view()?.height();
        let Some(newest) = self.newest(&suppliers) else {
            if !self.stop.load(Ordering::Relaxed) {
                tracing::warn!("no node says how far the chain is: this one begins as it is");
                let _none_there = std::fs::remove_dir_all(&self.dir);
            }
            return Ok(Some(own));
        };
        let far = newest.since(executed) >= self.behind;
        if !far && (newest <= executed || !suppliers.is_pruned(executed.next())) {
            let _none_there = std::fs::remove_dir_all(&self.dir);
            return Ok(Some(own));
        }
        if !self.certified {
            tracing::warn!("the network makes no certificates, so there are no snapshots: the node gets every block");
            return Ok(Some(own));
        }
        tracing::info!(%executed, %newest, "the node is far behind: it takes a snapshot of the state");
        // Not before: the thread of the connections would inherit it, and miss its deadlines on a busy machine.
        crate::priority::be_least_urgent();
        let arrival = Arrival::open(&self.dir, &own, &self.settings)?;
        let Some(arrival) = self.fetch(arrival, &own, &mut suppliers)? else {
            return Ok(Some(own));
        };
        let tip = arrival.tip();
        arrival.install(own, &self.data, &[INCARNATION_FILE])?;
        tracing::info!(%tip, "the snapshot is whole, and the state is the one that the network has certified");
        suppliers.close();
        Ok(None)
    }

    /// How far the others say that the chain is. Silence does not mean that nobody is ahead, so they are asked again.
    fn newest<O: Outside>(&self, suppliers: &Suppliers<O>) -> Option<Height> {
        let outside = suppliers.outside();
        let begun = outside.now();
        loop {
            // Whoever is new as well knows no more than this node.
            let newest = suppliers.newest().filter(|newest| *newest > Height::ZERO);
            let waited = outside.now().saturating_duration_since(begun);
            if newest.is_some() || waited >= SILENCE || self.stop.load(Ordering::Relaxed) {
                return newest;
            }
            outside.rest(PAUSE);
        }
    }

    /// Fetches everything and puts it together; none where nobody supplies it, or nobody waits for it any more.
    fn fetch<O: Outside>(
        &self,
        mut arrival: Arrival,
        own: &Store,
        suppliers: &mut Suppliers<O>,
    ) -> Result<Option<Arrival>, ArrivalError> {
        let mut pace = Pace::begin(suppliers.outside().now());
        let mut giver = None;
        loop {
            if self.stop.load(Ordering::Relaxed) {
                return Ok(None);
            }
            let now = suppliers.outside().now();
            let Some(next) = suppliers
                .turn()
                .filter(|_| now.saturating_duration_since(pace.moved) < pace.patience)
            else {
                tracing::error!("no node supplies the rest of the snapshot: this one begins without, and gets blocks");
                return Ok(None);
            };
            if giver.replace(next) != Some(next) {
                // Who takes over does not answer for what another one has sent, and nobody has judged yet.
                arrival.forget_pending();
            }
            let wanted = arrival.wanted()?;
            self.tell(&arrival, &wanted, &mut pace.told, now);
            if self.gives_up_image(&mut arrival, &wanted, suppliers, &mut pace)? {
                continue;
            }
            if wanted == Wanted::Nothing {
                let workers = Workers::new(self.threads)?;
                arrival = match arrival.assemble(own, &self.settings, workers)? {
                    Assembled::Whole(arrival) => return Ok(Some(arrival)),
                    Assembled::Deceived(arrival, signed, deceit) => {
                        suppliers.blame(&deceit, signed.signer);
                        if matches!(deceit, Deceit::State(_)) {
                            self.keep_evidence(&signed, suppliers);
                        }
                        arrival
                    }
                };
                continue;
            }
            let came = ask(&mut arrival, wanted, next, suppliers);
            let now = suppliers.outside().now();
            match came {
                Ok(Came::Piece) => (pace.moved, pace.patience) = (now, PATIENCE),
                Ok(Came::Promise) => pace.promised = now,
                Ok(Came::Later) => {
                    (pace.promised, pace.patience) = (now, LONG_PATIENCE);
                    suppliers.outside().rest(PAUSE);
                }
                Ok(Came::Nothing) => suppliers.outside().rest(PAUSE),
                Err(ArrivalError::Deceit(deceit)) => suppliers.blame(&deceit, next),
                Err(error) => return Err(error),
            }
        }
    }

    /// Whoever has the chain can see that the image is false, and whose word it is.
    fn keep_evidence<O: Outside>(&self, signed: &SignedManifest, suppliers: &Suppliers<O>) {
        let kept = self.data.parent().zip(suppliers.slot(&signed.signer));
        let kept = kept.map_or(Ok(()), |(dir, slot)| evidence::keep_image(dir, slot, signed));
        if let Err(error) = kept {
            tracing::error!(%error, "evidence could not be kept");
        }
    }

    /// Whoever signed a manifest may have promised anything: where its image cannot be had, that of another is wanted.
    fn gives_up_image<O: Outside>(
        &self,
        arrival: &mut Arrival,
        wanted: &Wanted,
        suppliers: &mut Suppliers<O>,
        pace: &mut Pace,
    ) -> Result<bool, ArrivalError> {
        let Some(signer) = arrival.manifest().map(|signed| signed.signer) else {
            return Ok(false);
        };
        let now = suppliers.outside().now();
        let waited = now.saturating_duration_since(pace.moved.max(pace.promised));
        if matches!(wanted, Wanted::Chunk(_)) && !self.has_room(arrival, suppliers.outside())? {
            suppliers.leave_out(signer, "there is no room for it on the disk");
            arrival.forget_manifest()?;
            arrival.forget_other_chunks()?;
        } else if *wanted != Wanted::Nothing && waited >= STALE {
            suppliers.leave_out(signer, "nothing more comes of it");
            arrival.forget_manifest()?;
        } else {
            return Ok(false);
        }
        pace.moved = now;
        Ok(true)
    }

    /// Whether there is room for the chunks that are yet to come, and for the state that is made of all of them. Where
    /// there is not, those of earlier images make room.
    fn has_room(&self, arrival: &Arrival, outside: &impl Outside) -> Result<bool, ArrivalError> {
        let (chunks, missing) = arrival.chunks();
        let bytes = chunks.saturating_add(missing).saturating_mul(CHUNK_BYTES);
        let room = u64::try_from(bytes).unwrap_or(u64::MAX).saturating_add(self.floor);
        if outside.free_space(arrival)? >= room {
            return Ok(true);
        }
        arrival.forget_other_chunks()?;
        Ok(outside.free_space(arrival)? >= room)
    }

    /// Shows how far it is, to whoever asks and now and then in the log.
    fn tell(&self, arrival: &Arrival, wanted: &Wanted, told: &mut Instant, now: Instant) {
        let (chunks, missing) = arrival.chunks();
        let image = arrival.manifest().map_or(Height::ZERO, |signed| signed.manifest.height);
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        let (step, done, total) = match wanted {
            Wanted::Manifest => (ArrivalStep::State, 0, 0),
            Wanted::Chunk(_) => (ArrivalStep::State, count(chunks.saturating_sub(missing)), count(chunks)),
            Wanted::Headers(first) => (ArrivalStep::Headers, first.get(), image.get().max(first.get())),
            Wanted::Blocks(_, last) => (ArrivalStep::Blocks, arrival.tip().height.since(*last), image.get()),
            Wanted::Nothing => (ArrivalStep::Execution, 0, 0),
        };
        self.status
            .set(|node| node.arriving = Some(Arriving { step, done, total }));
        if now.saturating_duration_since(*told) >= TELL {
            *told = now;
            tracing::info!(step = step.name(), done, total, "the node is being brought up");
        }
    }
}

/// Asks `giver`, whose turn it is, for the next piece.
fn ask<O: Outside>(
    arrival: &mut Arrival,
    wanted: Wanted,
    giver: PublicKey,
    suppliers: &mut Suppliers<O>,
) -> Result<Came, ArrivalError> {
    let call = match wanted {
        Wanted::Nothing => return Ok(Came::Nothing),
        Wanted::Manifest => SupplyCall::Image,
        Wanted::Chunk(hash) => SupplyCall::Chunk { hash },
        Wanted::Headers(first) => SupplyCall::Headers { first },
        Wanted::Blocks(first, last) => SupplyCall::Blocks { first, last },
    };
    match (suppliers.ask(call), wanted) {
        (Some(Supply::Image(signed)), Wanted::Manifest) => {
            arrival.add_manifest(*signed, &giver)?;
            return Ok(Came::Promise);
        }
        (Some(Supply::Chunk(Some(bytes))), Wanted::Chunk(hash)) => arrival.add_chunk(hash, &bytes)?,
        (Some(Supply::Headers(Some(run))), Wanted::Headers(_)) => arrival.add_headers(*run)?,
        (Some(Supply::Blocks(past)), Wanted::Blocks(..)) if !past.is_empty() => arrival.add_blocks(past)?,
        (Some(Supply::Later), Wanted::Manifest | Wanted::Chunk(_)) => return Ok(Came::Later),
        (Some(Supply::Chunk(None)), Wanted::Chunk(_)) => {
            // It has another image by now, which is wanted then: the chunks that both have in common are here. One that
            // has not got what it has promised itself may do so again and again.
            if arrival.manifest().map(|signed| signed.signer) == Some(giver) {
                suppliers.pass();
            }
            arrival.forget_manifest()?;
            return Ok(Came::Nothing);
        }
        (Some(_), _) => {
            suppliers.pass();
            return Ok(Came::Nothing);
        }
        (None, _) => return Ok(Came::Nothing),
    }
    Ok(Came::Piece)
}
