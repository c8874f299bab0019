//! The path of one ledger's blocks through the verifier and a batch into the database.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use quipu_client::ReadOptions;
use quipu_client::linked::Ledger;
use quipu_client::protocol::Consistency;
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::recorded::{ChainContext, RecordedBlock};
use quipu_ledger::shard::{RING_PREFIX, Ring};
use quipu_ledger::system::system_namespace;

use super::{FollowError, Mirror};
use crate::{Batch, MirrorError, Position, Verifier, VerifyError};

/// How long a batch collects blocks.
const BATCH_TIME: Duration = Duration::from_millis(200);
/// The pause after another mirror has committed a batch first. It keeps a standby from repeating all of that work.
const STANDBY_PAUSE: Duration = Duration::from_millis(500);
/// The time limit and the size limit of a node's list of rings.
const RINGS_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_RINGS: usize = 1000;

/// After any call, [`Self::next`] may have moved in either direction. After a database error, call [`Self::reload`].
pub(super) struct Writer<'m> {
    mirror: &'m Mirror,
    ledger: Ledger,
    verifier: Verifier,
    /// The verified, final blocks that follow `committing`, and when the first was added.
    batch: Batch,
    batch_started: Instant,
    committing: Option<BoxFuture<'static, (Result<bool, MirrorError>, Batch)>>,
    /// The name of the current source, and the last block that an earlier one supplied.
    source: (String, Height),
}

impl<'m> Writer<'m> {
    pub(super) async fn open(mirror: &'m Mirror, ledger: Ledger) -> Result<Self, FollowError> {
        let position = match read_position(mirror, &ledger, mirror.shards()).await {
            // The ledger may have become a shard after the database was last written.
            Err(MirrorError::OtherNetwork { .. }) => {
                read_position(mirror, &ledger, reported_shards(&ledger).await).await
            }
            position => position,
        };
        let (batch, verified) = first_batch(&ledger, position?);
        Ok(Self {
            mirror,
            ledger,
            verifier: Verifier::new(verified),
            batch,
            batch_started: Instant::now(),
            committing: None,
            source: Default::default(),
        })
    }

    pub(super) const fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub(super) const fn verified(&self) -> &ChainContext {
        self.verifier.verified()
    }

    /// The last block that was accepted, which may not be final yet.
    pub(super) fn tip(&self) -> Height {
        self.verifier.tip().height()
    }

    /// The block that [`Self::push`] expects.
    pub(super) fn next(&self) -> Height {
        self.tip().next()
    }

    /// Continues from the stored position, which another mirror or a restore of the database may have moved.
    pub(super) async fn reload(&mut self) -> Result<(), MirrorError> {
        let position = read_position(self.mirror, &self.ledger, self.mirror.shards()).await?;
        self.publish(position.clone()).await?;
        let (batch, verified) = first_batch(&self.ledger, position);
        if verified.tip().id() != self.verified().tip().id() {
            self.verifier = Verifier::new(verified);
        }
        self.batch = batch;
        self.batch_started = Instant::now();
        Ok(())
    }

    pub(super) fn set_source(&mut self, name: &str) {
        self.source = (name.to_owned(), self.tip());
    }

    pub(super) fn discard_pending(&mut self) {
        self.verifier = Verifier::new(self.verified().clone());
        self.source.1 = Height::ZERO;
    }

    pub(super) async fn push(&mut self, recorded: RecordedBlock) -> Result<(), FollowError> {
        let checked = self.verifier.push(recorded);
        self.advance(checked).await
    }

    /// Ignores the certificate of a block that has not arrived yet.
    pub(super) async fn certify(&mut self, certificate: Option<Certificate>) -> Result<(), FollowError> {
        let usable = certificate.filter(|certificate| certificate.height <= self.tip());
        let checked = usable.map_or(Ok(()), |certificate| self.verifier.certify(&certificate));
        self.advance(checked).await
    }

    /// Commits all verified blocks.
    pub(super) async fn flush(&mut self) -> Result<(), MirrorError> {
        self.start_commit().await?;
        self.finish_commit().await.map(drop)
    }

    /// Writes the blocks that have become final, and then reports the verifier's verdict.
    async fn advance(&mut self, checked: Result<(), VerifyError>) -> Result<(), FollowError> {
        while let Some((recorded, after)) = self.verifier.release() {
            let is_due = !self.batch.has_room_for(&recorded) || self.batch_started.elapsed() >= BATCH_TIME;
            if is_due && !self.start_commit().await? {
                continue;
            }
            if self.batch.is_empty() {
                self.batch_started = Instant::now();
            }
            self.batch.push(&recorded, after);
        }
        // An earlier source's pending blocks may be false, or lost in a forced recovery. Fetch them from this one.
        if checked.is_err() && self.source.1 > self.verified().height() {
            self.discard_pending();
            return Ok(());
        }
        checked.map_err(|error| FollowError::Verify(self.source.0.clone(), error))
    }

    /// Hands the batch to the database, once the previous one is committed. Returns false if that one was not.
    async fn start_commit(&mut self) -> Result<bool, MirrorError> {
        let is_written = self.finish_commit().await?;
        if is_written && !self.batch.is_empty() {
            let next = Batch::new(self.batch.end().clone());
            let batch = std::mem::replace(&mut self.batch, next);
            self.committing = Some(Box::pin(self.mirror.in_database(|database| (database.commit(&batch), batch))));
        }
        Ok(is_written)
    }

    /// Waits for the running commit. If the stored position had moved, reloads it and returns false.
    async fn finish_commit(&mut self) -> Result<bool, MirrorError> {
        let Some(committing) = self.committing.take() else {
            return Ok(true);
        };
        let (result, batch) = committing.await;
        let is_written = result?;
        let network = self.ledger.network();
        if is_written && !batch.changes.omissions.is_empty() && self.mirror.status(network).json_omissions == 0 {
            self.mirror.warn(network, "value_json cannot hold some JSON values; the table json_omissions lists them");
        }
        self.mirror.status(network).on_commit(&batch, is_written);
        if is_written {
            self.publish(batch.end().clone()).await?;
        } else {
            tokio::time::sleep(STANDBY_PAUSE).await;
            self.reload().await?;
        }
        Ok(is_written)
    }

    /// Passes a stored position and its rings on to the mirror.
    async fn publish(&self, position: Position) -> Result<(), MirrorError> {
        let network = position.network();
        let context = position.context();
        position.name().clone_into(&mut self.mirror.status(network).name);
        self.mirror.status(network).on_position(context.map(|context| context.tip().id()));
        if context.is_some_and(|context| context.governance().is_shard()) {
            let rings = self.mirror.in_database(move |database| database.rings(&position));
            self.mirror.add_rings(rings.await?);
        }
        Ok(())
    }
}

async fn read_position(mirror: &Mirror, ledger: &Ledger, shards: Vec<NetworkId>) -> Result<Position, MirrorError> {
    let name = ledger.genesis.name().to_owned();
    let network = ledger.network();
    mirror.in_database(move |database| database.position(&name, network, &shards)).await
}

/// The other shards of the ledger's namespaces according to one of its nodes, if any answers. The list is unverified,
/// so it never causes a shard to be copied.
async fn reported_shards(ledger: &Ledger) -> Vec<NetworkId> {
    let system = system_namespace();
    let mut options = ReadOptions::default();
    options.limit = MAX_RINGS;
    options.consistency = Consistency::Local;
    let listing = ledger.client.scan(&system, RING_PREFIX.as_bytes(), &options, RINGS_TIMEOUT).await;
    let entries = listing.into_iter().flat_map(|listing| listing.items);
    let rings = entries.filter_map(|entry| Ring::decode(&entry.value).ok());
    rings.flat_map(|ring| [ring.ledgers, ring.former].concat()).collect()
}

/// The batch that continues from `position`, and the context at its end. Block 0 comes from the trusted genesis.
fn first_batch(ledger: &Ledger, position: Position) -> (Batch, ChainContext) {
    let stored = position.context().cloned();
    let mut batch = Batch::new(position);
    let context = stored.unwrap_or_else(|| {
        let genesis = RecordedBlock::new(ledger.genesis.block(), Vec::new()).expect("block 0 has no transactions");
        let context = ChainContext::after(None, &genesis).expect("a validated genesis gives a valid block 0");
        batch.push(&genesis, context.clone());
        context
    });
    (batch, context)
}
