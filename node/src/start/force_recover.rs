//! Keeps how the quorum's last survivor goes on: where it stands, what its organisations are asked to sign, and the
//! block that carries their decision.
//!
//! Invariants: nothing is done while a quorum answers; the block passes every rule that a verifier knows before it is
//! written, and it, its term and its commit are one synced write. So the node starts as the only voter of a chain that
//! is whole. Leaves asking the organisations to the command line.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quipu_client::change_request::RequestFile;
use quipu_client::protocol::{Answer, Call, NodeStatus};
use quipu_client::{Client, ClientSettings, Contact, Endpoint};
use quipu_consensus::message::Promise;
use quipu_consensus::quorum;
use quipu_crypto::id::{BlockId, Height, Slot};
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::{Block, Body, Items};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::membership::{Membership, Node};
use quipu_ledger::recovery::{RECOVERY_LEAP, Recovered, RecoveryRequest, SignedRecovery};
use quipu_ledger::rules::{self, ChainTip, Fault};
use quipu_ledger::store::schema::VoteRecord;
use quipu_ledger::store::{LogChange, Store};
use tokio::task::JoinSet;

use super::{Prepared, StartError, identity, load, lock, open_store, rollback_check};
use crate::clock;
use crate::config::{DATA_DIR, node_dir};
use crate::membership::keyring::Keys;
use crate::protocol::block::configuration;
use crate::storage::watermark::{WATERMARK_FILE, WatermarkFile};

/// How long the others may take to answer.
const ASK: Duration = Duration::from_secs(3);

/// Why the network was not recovered. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The directory cannot be used.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The node has no chain yet.
    #[error("this node has never run: it has no chain to go on from. Recover the network on a node that has one")]
    NoChain,
    /// The node does not take part.
    #[error(
        "block {0} is the last one here, and this node is no member there: recover the network on a node that is one"
    )]
    NoMember(Height),
    /// The network can go on by itself.
    #[error(
        "the quorum is not lost: {answering} of {voters} voters are there, this one counted. Nothing was changed. \
         Start this node, and the network goes on without losing anything"
    )]
    Quorum {
        /// Who answer, and this node where it votes.
        answering: usize,
        /// All.
        voters: usize,
    },
    /// A node that is to be kept would have to give up what it has committed, which no node does.
    #[error(
        "{name} has committed block {committed}, and this node ends with block {tip}: go on from {name} instead. To \
         give up what only {name} has, leave --keep {name} away, and replace it later"
    )]
    Behind {
        /// The other node.
        name: String,
        /// There.
        committed: Height,
        /// Here.
        tip: Height,
    },
    /// What it had written since is not here.
    #[error(
        "the network was recovered once already: this node had stored block {} since, and its copy has lost that. \
         Nothing was changed. Put back a copy of its directory that has it. To give up all that was written after that \
         recovery, have the organisations decide it, and remove {}",
        last.height,
        watermark.display()
    )]
    Again {
        /// Its last block then.
        last: BlockId,
        /// What remembers it.
        watermark: PathBuf,
    },
    /// There is no such node to be kept.
    #[error("there is no other node '{name}' to be kept; the others are {others}")]
    NoNode {
        /// What was asked for.
        name: String,
        /// Those that there are.
        others: String,
    },
    /// The organisations decided something else, or too few of them did.
    #[error("the request cannot be carried out here, and nothing was changed: {0}")]
    Refused(Fault),
    /// The request is about a node that there is not.
    #[error("the request names a node that this network does not have, and nothing was changed: make it anew")]
    Unknown,
}

/// Another node, and where it says that it stands.
pub struct Other {
    /// Which.
    pub node: Node,
    /// None where it does not answer.
    pub status: Option<Box<NodeStatus>>,
}

/// A stopped node from whose chain the network can go on. Nobody else uses its directory meanwhile.
pub struct Survivor {
    /// This node.
    pub node: Node,
    /// All others that the last membership names.
    pub others: Vec<Other>,
    /// The end of its chain.
    pub tip: Arc<ChainTip>,
    /// The last block that it had stored once, where its copy has not got it any more.
    pub lost: Option<BlockId>,
    /// The last start that it is known to have claimed, which an old copy does not know.
    claimed: u64,
    /// Its newest certificate.
    certificate: Option<Certificate>,
    /// From here on the stored chain is damaged.
    cut: Option<Height>,
    in_force: Block,
    key: SecretKey,
    store: Store,
    watermark: WatermarkFile,
    _lock: File,
}

impl Survivor {
    /// Reads where the node of a directory stands, and asks the others whether they are there.
    ///
    /// # Errors
    /// [`RecoverError`], also where the network can go on by itself.
    pub async fn find(prepared: &Prepared) -> Result<Self, RecoverError> {
        let lock = lock(&prepared.dir)?;
        let data = prepared.dir.join(DATA_DIR);
        if !node_dir::read_incarnation(&data).map_err(StartError::from)?.1 {
            return Err(RecoverError::NoChain);
        }
        let store = open_store(prepared, &data)?;
        let executed = store.view().map_err(|error| broken(&store, &error))?.height();
        let chain = load::chain(&store, executed).map_err(|error| broken(&store, &error))?;
        let tip = load::end(&chain.base, &chain.blocks);
        let height = tip.id().height;
        let member = identity::own_node(prepared, tip.membership()).cloned();
        let node = member.ok_or(RecoverError::NoMember(height))?;
        let keys = Keys::new(prepared.key.clone(), prepared.next_key.clone());
        let key = keys.find(&node.key).cloned().ok_or_else(|| StartError::OtherKey {
            node: node.name.clone(),
            expected: node.key,
            found: prepared.key.public(),
        })?;
        let in_force = store.block(tip.membership_height());
        let in_force = in_force.map_err(|error| broken(&store, &error))?;
        let (watermark, noted) = WatermarkFile::open(&prepared.dir, prepared.incarnation).map_err(StartError::from)?;
        let noted = noted.unwrap_or_default();
        let held = noted.accepted.height <= height && rollback_check::holds(&store, noted.accepted);
        let survivor = Self {
            others: ask_others(tip.membership(), &prepared.config.contacts, &node, &key).await,
            certificate: load::certificate(&store, &tip),
            lost: (!held).then_some(noted.accepted),
            claimed: noted.start,
            cut: chain.cut,
            in_force: in_force.ok_or(RecoverError::NoMember(height))?,
            node,
            tip,
            key,
            store,
            watermark,
            _lock: lock,
        };
        survivor.demand_first_time(&prepared.dir)?;
        survivor.demand_loss()?;
        Ok(survivor)
    }

    /// What the organisations decide, they decide of what was there then: their word does not serve a second time for
    /// what came after it.
    fn demand_first_time(&self, dir: &Path) -> Result<(), RecoverError> {
        let recovered = |lost: &BlockId| lost.term >= self.tip.id().term.plus(RECOVERY_LEAP);
        match self.lost.filter(recovered) {
            Some(last) => Err(RecoverError::Again {
                last,
                watermark: dir.join(WATERMARK_FILE),
            }),
            None => Ok(()),
        }
    }

    /// Nothing is decided over the heads of a quorum that is there.
    fn demand_loss(&self) -> Result<(), RecoverError> {
        let members = configuration(self.tip.membership());
        let there = |slot: Slot| slot == self.node.slot || self.others.iter().any(|other| other.answers(slot));
        if !quorum::reached(&members, there) {
            return Ok(());
        }
        let voters = members.voters.union(&members.outgoing);
        Err(RecoverError::Quorum {
            answering: voters.clone().filter(|slot| there(**slot)).count(),
            voters: voters.count(),
        })
    }

    /// The height up to which a majority is known to have had this chain.
    #[must_use]
    pub fn certified(&self) -> Height {
        let certificate = self.certificate.as_ref();
        certificate.map_or(Height::ZERO, |certificate| certificate.height)
    }

    /// What the organisations are to sign: this node decides alone, and those who are `kept` get its chain.
    ///
    /// # Errors
    /// Where there is no node of such a name.
    pub fn request(&self, kept: &[String], valid: Duration) -> Result<RequestFile<SignedRecovery>, RecoverError> {
        let request = RecoveryRequest {
            network: self.tip.network(),
            expires_at: clock::wall().plus(u64::try_from(valid.as_millis()).unwrap_or(u64::MAX)),
            tip: self.tip.id(),
            certified: self.certified(),
            expected_height: self.tip.membership_height(),
            expected_hash: self.tip.membership_hash(),
            survivor: self.node.slot,
            learners: kept.iter().map(|name| self.follower(name)).collect::<Result<_, _>>()?,
        };
        let approvals = Vec::new();
        RequestFile::new(self.in_force.clone(), SignedRecovery { request, approvals }).ok_or(RecoverError::Unknown)
    }

    /// The slot of the node of that name, which is to take this node's chain.
    fn follower(&self, name: &str) -> Result<Slot, RecoverError> {
        let found = self.others.iter().find(|other| other.node.name == name);
        let Some(other) = found else {
            let others: Vec<&str> = self.others.iter().map(|other| other.node.name.as_str()).collect();
            return Err(RecoverError::NoNode {
                name: name.to_owned(),
                others: others.join(", "),
            });
        };
        let committed = other.status.as_ref().map_or(Height::ZERO, |status| status.commit);
        let tip = self.tip.id().height;
        if committed > tip {
            let name = name.to_owned();
            return Err(RecoverError::Behind { name, committed, tip });
        }
        Ok(other.node.slot)
    }

    /// Goes on as the organisations decided: the next start leads.
    ///
    /// # Errors
    /// Where a verifier would refuse the block, or the disk does.
    pub fn go_on(mut self, request: SignedRecovery) -> Result<Recovered, RecoverError> {
        let broken = |error: String| broken(&self.store, &error);
        let vote = self.store.vote().map_err(|error| broken(error.to_string()))?;
        let starts = self.store.starts().map_err(|error| broken(error.to_string()))?;
        let starts = starts.max(self.claimed);
        let record = self.tip.recover(request).ok_or(RecoverError::Unknown)?;
        let body = Body {
            items: Items::Membership(Box::new(record)),
            certificate: self.certificate.clone(),
        };
        let parent = self.tip.header();
        let time = clock::wall().max(parent.time);
        // Where the organisations decide it again, over an old copy, this node must sign nothing in a term in which it
        // may have signed before: that would be evidence against it. A millisecond has room for no election.
        let leap = RECOVERY_LEAP.saturating_add(time.since(parent.time));
        let term = vote.term.max(parent.term).plus(leap);
        let header = self.tip.next(term, time, self.node.slot, parent.executed, &body);
        let block = rules::seal(header, body, &self.key).map_err(|error| broken(error.to_string()))?;
        self.tip
            .check_among(&block, &self.store)
            .map_err(RecoverError::Refused)?;
        let recovered = Recovered::of(&block).ok_or(RecoverError::Unknown)?;
        let accepted = block.id();
        let cut = self.cut.map(|from| LogChange::Truncate { from });
        let changes = cut.into_iter().chain([
            LogChange::Append(block),
            LogChange::Vote(VoteRecord { term, voted_for: None }),
            // Those who are kept remember it, and would take a lower one for that of an old copy.
            LogChange::Start(starts),
            // Nobody else is asked any more.
            LogChange::CommitHint(accepted.height),
            // What this node had promised and lost is among what the organisations give up.
            LogChange::Recover(None),
        ]);
        let written = self.store.write_log(&changes.collect::<Vec<_>>(), true);
        written.map_err(|error| broken(error.to_string()))?;
        let promise = Promise {
            start: starts,
            vote: term,
            accepted,
            accepted_in: term,
        };
        let noted = self.watermark.write(&promise).and_then(|()| self.watermark.sync());
        noted.map_err(|error| {
            broken(format!(
                "the network is recovered, but its watermark was not written: {error}"
            ))
        })?;
        Ok(recovered)
    }
}

impl Other {
    fn answers(&self, slot: Slot) -> bool {
        self.node.slot == slot && self.status.is_some()
    }
}

fn broken(store: &Store, error: &impl ToString) -> RecoverError {
    RecoverError::Start(StartError::Store {
        data: store.dir().to_owned(),
        message: error.to_string(),
    })
}

/// All others of a membership, each asked where it stands.
async fn ask_others(membership: &Membership, contacts: &[Contact], own: &Node, key: &SecretKey) -> Vec<Other> {
    let mut asked = JoinSet::new();
    let mut slots = vec![own.slot];
    for node in membership.outgoing.iter().chain(&membership.nodes) {
        if !slots.contains(&node.slot) {
            slots.push(node.slot);
            asked.spawn(ask(node.clone(), contacts.to_vec(), key.clone()));
        }
    }
    let mut others = asked.join_all().await;
    others.sort_by_key(|other| other.node.slot);
    others
}

async fn ask(node: Node, contacts: Vec<Contact>, key: SecretKey) -> Other {
    let mut status = None;
    if let Ok(client) = Client::with_contacts(vec![Endpoint::from(&node)], &contacts, &key, ClientSettings::default()) {
        // A slow resolver must not make a running node look lost.
        client.resolve_names().await;
        if let Ok(Answer::Status(answer)) = client.call(Call::Status, ASK).await {
            status = Some(answer).filter(|answer| answer.slot == node.slot);
        }
        client.close().await;
    }
    Other { node, status }
}
