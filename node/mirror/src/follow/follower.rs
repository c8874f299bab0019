//! Following one ledger: choosing a source for the next blocks, and deciding which failures to retry.
//!
//! A *round* reads the stored position, surveys the nodes, and copies from the best one until the mirror has caught up
//! and a second has passed. If that node fails, it tries the others, and then the archives. If it is slow, the next
//! round prefers another one.
//!
//! The *position* is the last block in the database. A *survey* asks every node for its last block, and a node is
//! *current* if its answer was linearizable. A block is *pending* until the verifier accepts it as final.

use std::time::{Duration, Instant};

use quipu_archive::{Archive, ArchiveError, ArchiveReader, SegmentReader};
use quipu_client::linked::Ledgers;
use quipu_client::protocol::{Consistency, Unavailable};
use quipu_client::{ReadError, SeedNode};
use quipu_crypto::id::{Height, NetworkId};
use tokio::time::sleep;

use super::nodes::{Head, Node, Nodes, half_of_voters};
use super::writer::Writer;
use super::{FollowError, Mirror};
use crate::verifier::has_certificates;
use crate::{MirrorError, VerifyError};

/// The number of blocks that are read ahead from an archive. Each has at most 1 MiB.
const PIPELINE_BLOCKS: usize = 32;
/// How long the mirror takes new blocks from one node before it surveys all nodes again.
const ROUND_TIME: Duration = Duration::from_secs(1);
/// How long the mirror waits in all for one node's blocks before another node gets a turn.
const TURN_TIME: Duration = Duration::from_secs(5);
/// The interval between requests for new blocks, and for the certificate of pending ones.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Every commit writes the membership block again, as part of the position. A following mirror pauses after a commit,
/// so that it writes at most this many of those bytes in a millisecond, but for no longer than [`MAX_COMMIT_PAUSE`].
const MEMBERSHIP_BYTES_PER_MS: usize = 1000;
const MAX_COMMIT_PAUSE: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// While the database fails, the pause doubles up to this.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(5);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

struct Follower<'m> {
    mirror: &'m Mirror,
    network: NetworkId,
    writer: Writer<'m>,
    contacts: &'m [SeedNode],
}

/// How copying from a node has ended, if without an error.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    Complete,
    /// Blocks are left after [`TURN_TIME`].
    Expired,
}

/// Copies one ledger up to its newest block, or for ever.
pub(super) async fn run(mirror: &Mirror, ledgers: &Ledgers, network: NetworkId) -> Result<(), FollowError> {
    let options = &mirror.options;
    let is_first = network == ledgers.first().network();
    let mut follower = None;
    let mut nodes = Nodes::default();
    let mut pause = RETRY_PAUSE;
    let mut progress_at = Instant::now();
    let mut warned_at = None::<Instant>;
    let mut is_retry = false;
    let result = loop {
        let before = mirror.status(network).block;
        let round = async {
            let follower = match &mut follower {
                Some(follower) => follower,
                none => none.insert(Follower::open(mirror, ledgers, network).await?),
            };
            follower.round(&mut nodes, is_retry).await
        };
        let result = round.await;
        let has_advanced = mirror.status(network).block != before;
        if has_advanced || result.is_ok() {
            progress_at = Instant::now();
            mirror.status(network).is_missing = false;
            pause = RETRY_PAUSE;
        }
        // A failure of the sources is certain only in a retry, which looks for new nodes and waits for all of them.
        let is_certain = std::mem::replace(&mut is_retry, result.is_err()) && !has_advanced;
        let error = match result {
            Ok(Turn::Complete) if !options.follow => break Ok(()),
            Ok(_) => continue,
            Err(error) => error,
        };
        let is_database = matches!(error, FollowError::Database(_));
        mirror.status(network).on_error(is_database);
        let is_overdue = progress_at.elapsed() >= options.timeout;
        let is_missing = is_certain && error.is_source_unavailable() && mirror.is_removed(network);
        let gives_up = match &error {
            FollowError::Database(MirrorError::Unavailable(_)) => is_overdue && !options.follow,
            FollowError::NotWhole { silent, .. } => is_certain && (*silent == 0 || is_overdue),
            // A new shard is in the ring before it has inherited the members.
            _ if error.is_refusal() => is_certain && (is_first || !options.follow),
            _ if error.is_source_unavailable() => is_certain && (is_overdue || is_missing) && !options.follow,
            _ => true,
        };
        if gives_up {
            break Err(error);
        } else if is_missing {
            mirror.report_missing(network, &error);
        } else if (is_certain || is_database) && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            warned_at = Some(Instant::now());
            mirror.warn(network, format_args!("retrying: {error}"));
        }
        let left = options.timeout.checked_sub(progress_at.elapsed()).filter(|_| !options.follow);
        sleep(pause.min(left.unwrap_or(pause))).await;
        pause = if is_database { pause.saturating_mul(2).min(MAX_RETRY_PAUSE) } else { RETRY_PAUSE };
    };
    nodes.close().await;
    result
}

impl<'m> Follower<'m> {
    async fn open(mirror: &'m Mirror, ledgers: &Ledgers, network: NetworkId) -> Result<Self, FollowError> {
        let ledger = ledgers.get(network).await.map_err(|error| FollowError::Shard(Box::new(error)))?;
        let is_first = network == ledgers.first().network();
        if is_first {
            ledger.genesis.name().clone_into(&mut mirror.status(network).name);
        }
        let writer = Writer::open(mirror, ledger).await?;
        if !has_certificates(writer.verified()) {
            mirror.status(network).has_certificates = false;
            mirror.warn(
                network,
                "the network has no certificates, so only the leader's signature vouches for blocks and outcomes",
            );
        }
        Ok(Self { mirror, network, writer, contacts: if is_first { &mirror.options.contacts } else { &[] } })
    }

    async fn round(&mut self, nodes: &mut Nodes, is_retry: bool) -> Result<Turn, FollowError> {
        self.writer.reload().await?;
        if is_retry {
            nodes.discover(self.writer.ledger()).await;
        }
        nodes.update(self.writer.ledger(), self.writer.verified().tip().membership(), self.contacts)?;
        let (heads, mut result) = match nodes.survey(is_retry).await {
            Ok(mut heads) => {
                self.check_heights(&mut heads, is_retry)?;
                let result = self.copy_from_any(&heads, nodes).await;
                (heads, result)
            }
            Err(error) => (Vec::new(), Err(error.into())),
        };
        for archive in &self.mirror.options.archives {
            let lacks_source = matches!(result, Err(FollowError::NotWhole { .. } | FollowError::Nodes(_)));
            if lacks_source && archive.network() == self.network {
                let copied = self.copy_from_archive(archive).await;
                self.flush_after(copied).await?;
                if !heads.is_empty() {
                    result = self.copy_from_any(&heads, nodes).await;
                }
            }
        }
        result
    }

    /// The position was read before the survey, so a current node that is below it lies or has another chain. The
    /// latter ends the database's use, so it takes a retry, and is not believed against the other voters.
    fn check_heights(&self, heads: &mut [Head<'_>], is_retry: bool) -> Result<(), FollowError> {
        let is_below = |head: &Head<'_>| head.height < self.writer.verified().height();
        let current = heads.iter().filter(|head| head.is_current);
        if let Some(best) = current.max_by_key(|head| head.height) {
            let is_disputed = half_of_voters(heads, |head| !is_below(head)) && !half_of_voters(heads, is_below);
            if !is_below(best) {
                self.mirror.status(self.network).on_report(best.height, Instant::now());
            } else if is_retry && !is_disputed {
                return Err(self.other_chain(best.node));
            }
        }
        for head in heads {
            head.is_current &= !is_below(head);
        }
        Ok(())
    }

    /// Tries one node after another. A node cannot complete the round while half of the voters report more blocks.
    async fn copy_from_any(&mut self, heads: &[Head<'_>], nodes: &Nodes) -> Result<Turn, FollowError> {
        let mut failure = None;
        let mut silent = nodes.len();
        for head in heads {
            let copied = self.copy_from_node(head).await;
            let copied = self.flush_after(copied).await;
            let has_more = |other: &Head<'_>| other.goal(self.mirror.options.follow) > self.writer.verified().height();
            match copied {
                Ok(Turn::Complete) if !head.is_current || half_of_voters(heads, has_more) => {}
                Ok(turn) => {
                    nodes.on_delivery(head.node);
                    return Ok(turn);
                }
                // A node that a forced recovery has excluded may still serve the old chain.
                Err(FollowError::Verify(_, VerifyError::OtherChain(_))) if !head.is_current => {}
                Err(FollowError::Nodes(ReadError::Unavailable(Unavailable::NotKnownHere { .. }))) => {
                    silent = silent.saturating_sub(1);
                }
                Err(error) if error.is_source_unavailable() => {
                    head.node.avoid();
                    self.writer.discard_pending();
                    failure = failure.or(Some(error));
                }
                Err(error) => return Err(error),
            }
        }
        if silent < nodes.len() {
            let height = self.writer.next();
            return Err(FollowError::NotWhole { height, silent });
        }
        Err(failure.unwrap_or(ReadError::from(Unavailable::NoLeader).into()))
    }

    /// Copies what the node has reported. If the node is current, also waits until that is certified.
    async fn copy_from_node(&mut self, head: &Head<'_>) -> Result<Turn, FollowError> {
        let node = head.node;
        let verified = self.writer.verified().tip().id();
        let follows = self.mirror.options.follow;
        self.writer.set_source(node.name());
        let goal = head.goal(follows);
        // If a further block is fetched, its link shows whether the chains are the same.
        if (goal..=head.height).contains(&verified.height)
            && let Some(last) = node.next_block(&mut node.blocks(verified.height..=verified.height)).await?
            && last.block().id() != verified
        {
            return Err(self.other_chain(node));
        }
        let mut turn = self.fetch(node, goal).await?;
        let started = Instant::now();
        let mut last_verified = verified.height;
        while head.is_current && turn == Turn::Complete {
            let verified = self.writer.verified().height();
            let remaining = ROUND_TIME.saturating_sub(started.elapsed());
            if verified >= goal && (!follows || remaining.is_zero()) {
                break;
            } else if remaining.is_zero() {
                return Err(FollowError::Verify(node.name().to_owned(), VerifyError::NotCertified(verified.next())));
            }
            // Waiting for a certificate is not slowed down, so a lone write arrives as early with any membership.
            let has_committed = std::mem::replace(&mut last_verified, verified) < verified;
            let membership_bytes = self.writer.verified().membership_block().size();
            sleep(if follows && has_committed { pause_after_commit(membership_bytes) } else { POLL_INTERVAL }).await;
            if verified < self.writer.tip() || node.await_block(verified, remaining).await {
                let last = node.height(Consistency::Local).await?;
                self.mirror.status(self.network).on_report(last, Instant::now());
                turn = self.fetch(node, last).await?;
            }
        }
        Ok(turn)
    }

    /// Fetches the blocks up to `last` and the newest certificate, and commits what is final.
    async fn fetch(&mut self, node: &Node, last: Height) -> Result<Turn, FollowError> {
        let mut waited = Duration::ZERO;
        while self.writer.next() <= last {
            let mut expected = self.writer.next();
            let mut blocks = node.blocks(expected..=last);
            while let asked_at = Instant::now()
                && expected == self.writer.next()
                && let Some(recorded) = node.next_block(&mut blocks).await?
            {
                expected = expected.next();
                waited = waited.saturating_add(asked_at.elapsed());
                self.writer.push(recorded).await?;
                if waited >= TURN_TIME {
                    node.avoid();
                    return Ok(Turn::Expired);
                }
            }
        }
        // No block carries the last certificate of an idle chain.
        if self.writer.verified().height() < self.writer.tip() {
            self.writer.certify(node.certificate(self.writer.tip()).await?).await?;
        }
        self.writer.flush().await?;
        Ok(Turn::Complete)
    }

    /// Copies up to the archive's end or its first gap. The last blocks may stay pending until a node continues them.
    async fn copy_from_archive(&mut self, archive: &Archive) -> Result<(), FollowError> {
        self.writer.set_source(&format!("the archive {archive}"));
        let archive = archive.clone();
        let from = self.writer.next();
        let (sender, mut blocks) = tokio::sync::mpsc::channel(PIPELINE_BLOCKS);
        let reading = tokio::task::spawn_blocking(move || {
            let mut reader = ArchiveReader::new(&archive, from)?;
            while reader.listing().last() >= Some(from) && !sender.is_closed() {
                let recorded = match reader.next_block() {
                    Err(ArchiveError::Damaged(finding)) if reader.listing().gaps.contains(&finding) => None,
                    read => read?,
                };
                let Some(recorded) = recorded else { break };
                let certificate = reader.current().and_then(SegmentReader::certificate).cloned();
                let _closed = sender.blocking_send((recorded, certificate));
            }
            Ok::<_, ArchiveError>(())
        });
        while let Some((recorded, certificate)) = blocks.recv().await
            && recorded.height() <= self.writer.next()
        {
            if recorded.height() == self.writer.next() {
                self.writer.push(recorded).await?;
                self.writer.certify(certificate).await?;
            }
        }
        drop(blocks);
        Ok(reading.await.expect("the archive's reader does not panic")?)
    }

    /// Commits the blocks that were verified before a source ended or failed.
    async fn flush_after<T>(&mut self, copied: Result<T, FollowError>) -> Result<T, FollowError> {
        if !matches!(copied, Err(FollowError::Database(_))) {
            self.writer.flush().await?;
        }
        copied
    }

    fn other_chain(&self, node: &Node) -> FollowError {
        FollowError::Verify(node.name().to_owned(), VerifyError::OtherChain(self.writer.verified().height()))
    }
}

/// The pause before the next request for blocks, if the membership block in force has this size.
fn pause_after_commit(membership_bytes: usize) -> Duration {
    let millis = u64::try_from(membership_bytes.div_euclid(MEMBERSHIP_BYTES_PER_MS)).unwrap_or(u64::MAX);
    Duration::from_millis(millis).clamp(POLL_INTERVAL, MAX_COMMIT_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_membership_makes_commits_less_frequent() {
        let pauses = [1_000, 25_000, 120_000, 1_000_000].map(|bytes| pause_after_commit(bytes).as_millis());
        assert_eq!(pauses, [25, 25, 120, 200]);
    }
}
