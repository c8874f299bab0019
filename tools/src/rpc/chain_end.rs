//! Chooses where a copy or a check of a running node's chain ends. It uses only requests that every released node answers
//! for any member.
//!
//! While writes continue, a node's last blocks are never certified. So the end is not its last block, but the first
//! certified one that covers what had been acknowledged when the work began.

use std::time::Duration;

use quipu_client::linked::Backoff;
use quipu_client::protocol::Consistency;
use quipu_client::{ReadError, Reader};
use quipu_crypto::id::Height;
use quipu_ledger::block::Header;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::recorded::RecordedBlock;

use crate::output::Output;

/// How long a node without a leader may take to find one and catch up. Then its chain is read as it is.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(3);

/// The last block to read from a node.
#[derive(Clone)]
pub(crate) struct ChainEnd {
    pub(crate) height: Height,
    /// A certificate of that block or an earlier one.
    pub(crate) certificate: Option<Certificate>,
}

/// A request that has failed, and the block that it was about.
pub(crate) struct FetchError {
    pub(crate) error: ReadError,
    pub(crate) height: Option<Height>,
}

impl From<ReadError> for FetchError {
    fn from(error: ReadError) -> Self {
        Self { error, height: None }
    }
}

impl ChainEnd {
    /// The end includes every transaction that was acknowledged before this call, and the certificate that covers them,
    /// unless the network cannot make one within the node's timeout.
    pub(crate) async fn find(node: &Reader, output: Output) -> Result<Self, FetchError> {
        let is_current = catch_up(node).await?;
        let target = header(node, node.status().await?.executed.height).await?;
        let (covering, certified) = await_cover(node, &target).await?;
        let certificate = match certified {
            Height::ZERO => None,
            first if covering.is_some() => await_stored_certificate(node, first).await?,
            first => node.headers(first).await?.map(|batch| batch.certificate),
        };
        let mut height = covering.unwrap_or(target.height);
        if let Some(certificate) = &certificate {
            // A node can have the certificate of a block before it has executed the block.
            let executed = node.await_block(certificate.height.previous().unwrap_or_default()).await?;
            height = height.max(certificate.height.min(executed));
        }
        let certificate = certificate.filter(|certificate| certificate.height <= height);
        if !is_current {
            output.warn("the node cannot confirm that it has the newest blocks; see `quipu network status`");
        } else if covering.is_none() || (certified > Height::ZERO && certificate.is_none()) {
            output.warn("no certificate has come for the node's newest blocks; see `quipu network status`");
        }
        Ok(Self { height, certificate })
    }

    /// The certificate, if it is that of the block at `height`.
    pub(crate) fn certificate_of(&self, height: Height) -> Option<Certificate> {
        self.certificate.as_ref().filter(|certificate| certificate.height == height).cloned()
    }
}

/// Waits until the node has executed everything that any node has acknowledged, and returns whether it has.
async fn catch_up(node: &Reader) -> Result<bool, ReadError> {
    let mut backoff = Backoff::new(node.timeout());
    loop {
        let has_leader = node.status().await?.leader.is_some();
        let patience = if has_leader { backoff.remaining() } else { LEADERLESS_TIMEOUT };
        // A node that is catching up refuses a linearizable read after a while.
        if let Ok(Ok(_)) = tokio::time::timeout(patience, node.height(Consistency::Linearizable)).await {
            return Ok(true);
        }
        if !has_leader || !backoff.wait().await {
            return Ok(false);
        }
    }
}

/// Waits until a certified header commits to the outcomes of all transactions up to `target`, or the timeout passes.
/// In a network without certificates, any executed header counts. Returns the height of that header, if there is one,
/// and the node's certified height.
async fn await_cover(node: &Reader, target: &Header) -> Result<(Option<Height>, Height), FetchError> {
    let header_at =
        async |height| if height == target.height { Ok(target.clone()) } else { header(node, height).await };
    let (membership, mut status) =
        tokio::try_join!(fetch(node, target.membership), async { Ok(node.status().await?) })?;
    let membership = membership.block().membership();
    let has_certificates = membership.is_some_and(|membership| membership.parameters.certificates);
    let mut needed = target.height;
    while needed > target.executed.height && !header_at(needed).await?.has_transactions() {
        needed = needed.previous().unwrap_or_default();
    }
    let mut backoff = Backoff::new(node.timeout());
    loop {
        let certified = status.certified;
        let executed = status.executed.height;
        let newest = if has_certificates { certified.min(executed) } else { executed };
        let is_covered = newest >= target.height && header_at(newest).await?.executed.height >= needed;
        // A node that knows no leader cannot expect another certificate.
        if is_covered || status.leader.is_none() || !backoff.wait().await {
            return Ok((is_covered.then_some(newest), certified));
        }
        status = node.status().await?;
    }
}

/// Waits for the certificate of the block `first` or of a later one, until the timeout passes. A node reports a block as
/// certified before it has stored the certificate, and serves only stored ones.
async fn await_stored_certificate(node: &Reader, first: Height) -> Result<Option<Certificate>, ReadError> {
    let mut backoff = Backoff::new(node.timeout());
    loop {
        let batch = node.headers(first).await?;
        if batch.is_some() || !backoff.wait().await {
            return Ok(batch.map(|batch| batch.certificate));
        }
    }
}

async fn header(node: &Reader, height: Height) -> Result<Header, FetchError> {
    Ok(fetch(node, height).await?.block().header().clone())
}

/// Fetches a block that the node has executed, and waits for a busy node.
pub(crate) async fn fetch(node: &Reader, height: Height) -> Result<RecordedBlock, FetchError> {
    let fetched = node.blocks(height..=height).next().await.unwrap_or(Err(ReadError::Mismatch));
    fetched.map_err(|error| FetchError { error, height: Some(height) })
}
