//! Forced recovery after a permanent loss of quorum: inspecting a surviving node, building the request that the
//! organisations sign, and appending the recovery block.
//!
//! Recovery is refused while a quorum is reachable. The recovery block must pass all of a verifier's rules before it is
//! written. The block, its term and the commit height are stored in one synced write, so the node next starts as the
//! only voter of a valid chain. Until that write, nothing in the node's directory changes. Collecting the signatures is
//! left to the command line.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quipu_client::change_request::RequestFile;
use quipu_client::protocol::NodeStatus;
use quipu_client::{Client, ClientSettings, Endpoint, SeedNode};
use quipu_consensus::message::Watermark;
use quipu_crypto::id::{BlockId, Height, Slot};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_ledger::block::{Block, Body, Items};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::membership::{Membership, Node};
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::recovery::{RECOVERY_TERM_JUMP, RecoveryRequest, RecoverySummary, SignedRecovery};
use quipu_ledger::rules::{self, BlockValidationError, ChainTip};
use quipu_ledger::store::schema::VoteRecord;
use quipu_ledger::store::{LogChange, OpenError, Store, StoreOptions};
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::{
    LOCK_FILE, PreparedNode, StartError, check_store_identity, identity, load, lock_directory, rollback_check,
};
use crate::clock;
use crate::config::{DATA_DIR, node_dir};
use crate::membership::is_quorum;
use crate::membership::keyring::Keyring;
use crate::protocol::block::to_configuration;
use crate::storage::watermark::{WATERMARK_FILE, WatermarkFile};

/// Timeout of the status request to each peer.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a forced recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The node directory or its store cannot be used.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The node has no chain yet.
    #[error("this node has never run, so it has no chain to continue from. Run the recovery on a node that has one")]
    NoChain,
    /// The node is not in the membership at its tip, whose height is given.
    #[error("this node is not a member as of its last block, {0}. Run the recovery on a node that is a member")]
    NoMember(Height),
    /// A quorum is reachable, so no recovery is needed.
    #[error(
        "the quorum is not lost: {answering} of {voters} voters are available, including this node. Nothing \
         was changed. Start this node, and the network will continue without losing data"
    )]
    Quorum {
        /// The number of voters that responded, including this node if it is a voter.
        answering: usize,
        /// The total number of voters.
        voters: usize,
    },
    /// A node to be kept has committed blocks above this node's tip, and a node never discards committed blocks.
    #[error(
        "{name} has committed block {committed}, but this node ends with block {tip}: recover from {name} \
         instead. To discard the blocks that only {name} has, omit --keep {name} and replace that node \
         later"
    )]
    Behind {
        /// The name of the other node.
        name: String,
        /// The other node's commit height.
        committed: Height,
        /// The height of this node's tip.
        tip: Height,
    },
    /// The store is an old copy from before an earlier forced recovery.
    #[error(
        "the network was recovered once already: this node stored block {} afterwards, but this copy of the \
         store lacks it. Nothing was changed. Restore a copy of the directory that has it. To discard \
         everything written since that recovery, get the organisations' approval and remove {}",
        last.height,
        watermark.display()
    )]
    Again {
        /// The last block that the node had acknowledged, according to its watermark.
        last: BlockId,
        /// The path of the watermark file.
        watermark: PathBuf,
    },
    /// A name given with `--keep` is not that of another node.
    #[error("there is no other node '{name}' to keep; the other nodes are {others}")]
    NoNode {
        /// The name that was given.
        name: String,
        /// The names of the other nodes, separated by commas.
        others: String,
    },
    /// The request does not match this chain, or lacks approvals.
    #[error("the request cannot be applied on this node, and nothing was changed: {0}")]
    Refused(BlockValidationError),
    /// The request refers to a node that is not in the membership.
    #[error("the request names a node that is not in this network, and nothing was changed; create a new request")]
    Unknown,
}

/// Another node and the status that it reported.
pub struct ProbedPeer {
    /// The node's membership record.
    pub node: Node,
    /// The reported status, or `None` if the node did not respond.
    pub status: Option<Box<NodeStatus>>,
}

/// A stopped node from whose chain the network can continue. It keeps the node from starting.
pub struct Survivor {
    /// This node's membership record.
    pub node: Node,
    /// All other nodes in the latest membership.
    pub others: Vec<ProbedPeer>,
    /// The tip of this node's chain.
    pub tip: Arc<ChainTip>,
    /// The last block that the node acknowledged, if its store no longer has it.
    pub lost: Option<BlockId>,
    /// The start counter from the watermark. An old copy of the store has a lower one.
    watermark_starts: u64,
    /// The newest certificate in the store.
    certificate: Option<Certificate>,
    /// The height of the first corrupt block, at which the log must be truncated.
    first_corrupt: Option<Height>,
    membership_block: Block,
    key: SecretKey,
    /// Read-only.
    store: Store,
    store_options: StoreOptions,
    dir: PathBuf,
    lock: Option<File>,
    _scratch: TempDir,
}

impl Survivor {
    /// Opens the node's store read-only, reads its tip and requests the status of the other nodes.
    ///
    /// # Errors
    /// A [`RecoverError`], in particular if a quorum is still reachable.
    pub async fn find(prepared: &PreparedNode) -> Result<Self, RecoverError> {
        let lock = lock_shared(&prepared.dir)?;
        let data = prepared.dir.join(DATA_DIR);
        if !node_dir::read_incarnation(&data).map_err(StartError::from)?.1 {
            return Err(RecoverError::NoChain);
        }
        let scratch = tempfile::tempdir().map_err(|source| StartError::File { path: std::env::temp_dir(), source })?;
        let store = Store::open_read_only(&data, scratch.path()).map_err(|error| open_error(data, &error))?;
        check_store_identity(prepared, &store)?;
        let recorded = WatermarkFile::read(&prepared.dir, prepared.incarnation).map_err(StartError::from)?;
        rollback_check::check_sole_voter(prepared, &store, recorded)?;
        let executed = store.view().map_err(|error| store_error(&store, &error))?.height();
        let chain = load::read_chain(&store, executed).map_err(|error| store_error(&store, &error))?;
        // This only warns, so an I/O error must not prevent the recovery.
        if let Ok(Some(height)) = rollback_check::first_unreadable(&store, chain.base.id().height) {
            tracing::warn!(
                "block {height} is committed but corrupt in this copy. Look for a better copy first. After a recovery, \
                 this node starts only if you remove its {WATERMARK_FILE} file, and then waits for a kept node to send \
                 that block"
            );
        }
        let tip = load::last_tip(&chain.base, &chain.blocks);
        let height = tip.id().height;
        let member = identity::find_local_node(prepared, tip.membership()).cloned();
        let node = member.ok_or(RecoverError::NoMember(height))?;
        let keys = Keyring::new(prepared.key.clone(), prepared.next_key.clone());
        let key = keys.find(&node.key).cloned().ok_or_else(|| StartError::OtherKey {
            node: node.name.clone(),
            expected: node.key,
            found: prepared.key.public(),
        })?;
        let membership_block = store.block(tip.membership_height());
        let membership_block = membership_block.map_err(|error| store_error(&store, &error))?;
        let recorded = recorded.unwrap_or_default();
        let is_stored = recorded.accepted.height <= height && rollback_check::has_block(&store, recorded.accepted);
        let (others, lacking): (Vec<_>, Vec<_>) =
            probe_peers(tip.membership(), prepared, &node, &key).await.into_iter().unzip();
        let own = (!keys.has_all_keys(node.slot, tip.membership())).then_some(node.slot);
        let lacking = Vec::from_iter(lacking.into_iter().flatten().chain(own));
        let survivor = Self {
            others,
            certificate: load::read_certificate(&store, &tip),
            lost: (!is_stored).then_some(recorded.accepted),
            watermark_starts: recorded.start,
            first_corrupt: chain.first_corrupt,
            membership_block: membership_block.ok_or(RecoverError::NoMember(height))?,
            node,
            tip,
            key,
            store,
            store_options: prepared.config.store(),
            dir: prepared.dir.clone(),
            lock,
            _scratch: scratch,
        };
        survivor.check_not_recovered_before()?;
        survivor.check_quorum_lost(&lacking)?;
        Ok(survivor)
    }

    /// Fails if the store predates an earlier recovery. The organisations approved losing what was lost at that time,
    /// and their approval must not be reused to discard what was written afterwards.
    fn check_not_recovered_before(&self) -> Result<(), RecoverError> {
        let recovered = |lost: &BlockId| lost.term >= self.tip.id().term.plus(RECOVERY_TERM_JUMP);
        match self.lost.filter(recovered) {
            Some(last) => Err(RecoverError::Again { last, watermark: self.dir.join(WATERMARK_FILE) }),
            None => Ok(()),
        }
    }

    /// Fails if this node and the nodes that responded form a quorum. Those in `lacking` do not have the key that a
    /// rotation in progress gives them, so they do not count among the new voters.
    fn check_quorum_lost(&self, lacking: &[Slot]) -> Result<(), RecoverError> {
        let members = to_configuration(self.tip.membership());
        let is_up = |slot: Slot| slot == self.node.slot || self.others.iter().any(|other| other.is_reachable(slot));
        let rule = QuorumRule::of(self.tip.header().version);
        if !(is_quorum(rule, &members.voters, |slot| is_up(slot) && !lacking.contains(&slot))
            && (!members.is_joint() || is_quorum(rule, &members.outgoing, is_up)))
        {
            return Ok(());
        }
        let voters = members.voters.union(&members.outgoing);
        Err(RecoverError::Quorum {
            answering: voters.clone().filter(|slot| is_up(**slot)).count(),
            voters: voters.count(),
        })
    }

    /// The height up to which a majority is known to have had this chain.
    #[must_use]
    pub fn certified(&self) -> Height {
        let certificate = self.certificate.as_ref();
        certificate.map_or(Height::ZERO, |certificate| certificate.height)
    }

    /// Builds the unsigned request: this node becomes the only voter, and the nodes named in `keep` become learners.
    /// The request expires after `validity`.
    ///
    /// # Errors
    /// If a name in `keep` is unknown, or that node has committed blocks above this node's tip.
    pub fn request(&self, keep: &[String], validity: Duration) -> Result<RequestFile<SignedRecovery>, RecoverError> {
        let request = RecoveryRequest {
            network: self.tip.network(),
            expires_at: clock::wall().plus(u64::try_from(validity.as_millis()).unwrap_or(u64::MAX)),
            tip: self.tip.id(),
            certified: self.certified(),
            expected_height: self.tip.membership_height(),
            expected_hash: self.tip.membership_hash(),
            survivor: self.node.slot,
            learners: keep.iter().map(|name| self.learner_slot(name)).collect::<Result<_, _>>()?,
        };
        let approvals = Vec::new();
        RequestFile::new(self.membership_block.clone(), SignedRecovery { request, approvals })
            .ok_or(RecoverError::Unknown)
    }

    /// The slot of the named node, after checking that it can follow this node's chain.
    fn learner_slot(&self, name: &str) -> Result<Slot, RecoverError> {
        let found = self.others.iter().find(|other| other.node.name == name);
        let Some(other) = found else {
            let others: Vec<&str> = self.others.iter().map(|other| other.node.name.as_str()).collect();
            return Err(RecoverError::NoNode { name: name.to_owned(), others: others.join(", ") });
        };
        let committed = other.status.as_ref().map_or(Height::ZERO, |status| status.commit);
        let tip = self.tip.id().height;
        if committed > tip {
            let name = name.to_owned();
            return Err(RecoverError::Behind { name, committed, tip });
        }
        Ok(other.node.slot)
    }

    /// Applies the signed request by appending and committing the recovery block. The node next starts as the only
    /// voter.
    ///
    /// # Errors
    /// If a verifier would reject the block, or the store or the watermark cannot be written.
    pub fn force_recover(mut self, request: SignedRecovery) -> Result<RecoverySummary, RecoverError> {
        let to_error = |error: String| store_error(&self.store, &error);
        let vote = self.store.vote().map_err(|error| to_error(error.to_string()))?;
        let stored_starts = self.store.starts().map_err(|error| to_error(error.to_string()))?;
        let starts = stored_starts.max(self.watermark_starts);
        let record = self.tip.recover(request).ok_or(RecoverError::Unknown)?;
        let body = Body { items: Items::Membership(Box::new(record)), certificate: self.certificate.clone() };
        let parent = self.tip.header();
        let time = clock::wall().max(parent.time);
        // If recovery is repeated on an old copy, this node must not reuse a term in which it may have signed, because
        // that would be equivocation. Skipping one term per elapsed millisecond is enough: no election is that fast.
        let term_jump = RECOVERY_TERM_JUMP.saturating_add(time.since(parent.time));
        let term = vote.term.max(parent.term).plus(term_jump);
        let header = self.tip.next(term, time, self.node.slot, parent.executed, &body);
        let block = rules::seal(header, body, &self.key).map_err(|error| to_error(error.to_string()))?;
        self.tip.check_with_ancestors(&block, &self.store).map_err(RecoverError::Refused)?;
        let recovered = RecoverySummary::of(&block).ok_or(RecoverError::Unknown)?;
        let accepted = block.id();
        let truncation = self.first_corrupt.map(|from| LogChange::Truncate { from });
        let changes = truncation.into_iter().chain([
            LogChange::Append(block),
            LogChange::Vote(VoteRecord { term, voted_for: None }),
            // The kept nodes remember the start counter, and would treat a lower one as a sign of lost writes.
            LogChange::Start(starts),
            // The block commits at once, because this node is now the only voter.
            LogChange::CommitHint(accepted.height),
            // Cancel any amnesia recovery: the organisations have accepted the loss of this node's missing blocks.
            LogChange::Recover(None),
        ]);
        drop(self.lock.take());
        let _lock = lock_directory(&self.dir)?;
        let data = self.dir.join(DATA_DIR);
        quipu_ledger::snapshot::finish_install(&data).map_err(|error| to_error(error.to_string()))?;
        let store = Store::open_with(&data, &self.store_options).map_err(|error| open_error(data, &error))?;
        if (store.tip(), store.starts()) != (self.store.tip(), Ok(stored_starts)) {
            return Err(store_error(&store, &"another process has changed it meanwhile; run the command again"));
        }
        let (mut file, _) = WatermarkFile::open(&self.dir, store.incarnation()).map_err(StartError::from)?;
        let written = store.write_log(&changes.collect::<Vec<_>>(), true);
        written.map_err(|error| to_error(error.to_string()))?;
        let watermark = Watermark { start: starts, vote: term, accepted, accepted_in: term };
        let synced = file.write(&watermark).and_then(|()| file.sync());
        synced.map_err(|error| {
            to_error(format!("the recovery was applied, but the watermark file could not be written: {error}"))
        })?;
        Ok(recovered)
    }
}

impl ProbedPeer {
    fn is_reachable(&self, slot: Slot) -> bool {
        self.node.slot == slot && self.status.is_some()
    }
}

/// Keeps a node from starting in `dir`, without creating a file. Returns `None` if there is no lock file to hold.
fn lock_shared(dir: &Path) -> Result<Option<File>, StartError> {
    let path = dir.join(LOCK_FILE);
    let locked = File::open(&path).map_err(TryLockError::Error);
    match locked.and_then(|file| file.try_lock_shared().map(|()| file)) {
        Ok(file) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse { dir: dir.to_owned() }),
        Err(TryLockError::Error(error)) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(TryLockError::Error(source)) => Err(StartError::File { path, source }),
    }
}

fn open_error(data: PathBuf, error: &OpenError) -> StartError {
    if matches!(error, OpenError::NoStore { .. }) {
        return StartError::LostStore { data };
    }
    let message = error.to_string();
    StartError::Store { data, message }
}

fn store_error(store: &Store, error: &impl ToString) -> RecoverError {
    RecoverError::Start(StartError::Store { data: store.dir().to_owned(), message: error.to_string() })
}

/// Requests the status of all other nodes in `membership`, concurrently. A denied node counts as down. Each comes
/// with its slot if it lacks its new key.
async fn probe_peers(
    membership: &Membership,
    prepared: &PreparedNode,
    local: &Node,
    key: &SecretKey,
) -> Vec<(ProbedPeer, Option<Slot>)> {
    let mut probes = JoinSet::new();
    let mut slots = vec![local.slot];
    for node in membership.outgoing.iter().chain(&membership.nodes) {
        if !slots.contains(&node.slot) {
            slots.push(node.slot);
            let node = node.clone();
            if prepared.deny.slots(membership).contains(&node.slot) {
                probes.spawn(async { (ProbedPeer { node, status: None }, None) });
            } else {
                let new_key = membership.node(node.slot).map(|new| new.key).filter(|new| *new != node.key);
                probes.spawn(probe_peer(node, new_key, prepared.config.contacts.clone(), key.clone()));
            }
        }
    }
    let mut others = probes.join_all().await;
    others.sort_by_key(|(other, _)| other.node.slot);
    others
}

async fn probe_peer(
    node: Node,
    new_key: Option<PublicKey>,
    contacts: Vec<SeedNode>,
    key: SecretKey,
) -> (ProbedPeer, Option<Slot>) {
    let mut status = None;
    let mut lacking = None;
    if let Ok(client) = Client::with_contacts(vec![Endpoint::from(&node)], &contacts, &key, ClientSettings::default()) {
        // A slow resolver must not make a running node look lost.
        client.resolve_names().await;
        let reported = client.reader(STATUS_TIMEOUT).status().await.ok();
        status = reported.filter(|reported| reported.slot == node.slot).map(Box::new);
        if let Some(new_key) = new_key.filter(|_| status.is_some()) {
            lacking = client.lacks_next_key(node.slot, new_key, STATUS_TIMEOUT).await.then_some(node.slot);
        }
        client.close().await;
    }
    (ProbedPeer { node, status }, lacking)
}
