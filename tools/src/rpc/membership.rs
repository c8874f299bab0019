//! Fetches the current membership from a node.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::protocol::{Consistency, Entry, Unavailable};
use quipu_client::{Client, ReadError, ReadOptions};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, Items};
use quipu_ledger::governance::system_namespace;
use quipu_ledger::members::{DELEGATIONS_KEY, MemberRecords, Members, REPLACED_PREFIX};
use quipu_ledger::membership::{Membership, MembershipRecord};
use quipu_ledger::quorum::QuorumRule;

use crate::args::{GlobalArgs, ReaderArgs};
use crate::error::CliError;
use crate::session::Session;
use crate::session::keys::load_signer;

/// How long a change waits for a linearizable read before it tries a proven membership.
const LINEARIZABLE_WAIT: Duration = Duration::from_secs(3);

/// The active membership, as executed by a node.
#[derive(Clone, Debug)]
pub(crate) struct FetchedMembership {
    /// The block that contains the membership.
    pub(crate) block: Block,
    pub(crate) membership: Membership,
    members: Members,
}

impl FetchedMembership {
    /// Extracts the membership from `block`. Fails if it is not a membership block.
    pub(crate) fn from_block(block: Block) -> Result<Self, CliError> {
        let Some(membership) = block.membership().cloned() else {
            return Err(CliError::general(
                "protocol",
                "the node responded to a membership request with a block that contains no membership",
            ));
        };
        let members = Members::unedited(Arc::new(membership.clone()));
        Ok(Self { block, membership, members })
    }

    /// The members in force. They are the listed ones if this membership comes from a file, an old block or
    /// [`Self::read_proven`].
    pub(crate) const fn members(&self) -> &Members {
        &self.members
    }

    /// Replaces the membership, and the members in force with it, to show what a change would lead to.
    pub(crate) fn assume(&mut self, membership: &Membership) {
        self.membership.clone_from(membership);
        self.members = Members::new(Arc::new(membership.clone()), Arc::clone(self.members.records()));
    }

    /// This membership, with the edits and delegations that the chain has now.
    pub(crate) async fn with_current_edits(&self, client: &Client, timeout: Duration) -> Result<Self, CliError> {
        let records = client.reader(timeout).member_records().await?;
        Ok(self.clone().with_records(records))
    }

    fn with_records(mut self, records: Arc<MemberRecords>) -> Self {
        self.members = Members::new(Arc::clone(self.members.membership()), records);
        self
    }

    /// The height of the block that contains the membership.
    pub(crate) fn height(&self) -> Height {
        self.block.header().height
    }

    /// The chain's rule for quorums.
    pub(crate) fn rule(&self) -> QuorumRule {
        QuorumRule::of(self.block.header().version)
    }

    /// Reads the active membership from any node.
    pub(crate) async fn read(client: &Client, timeout: Duration) -> Result<Self, CliError> {
        let (block, members) = client.reader(timeout).members().await?;
        Ok(Self { block, membership: Membership::clone(members.membership()), members })
    }

    /// Reads the membership at some certified block, which need not be the latest. That needs no quorum.
    pub(crate) async fn read_proven(client: &Client, timeout: Duration) -> Option<Self> {
        let in_force = client.certification(Height::ZERO, timeout).await.ok()?.in_force;
        let recorded = client.reader(timeout).block(in_force.height).await.ok()?;
        Self::from_block(recorded.block().clone()).ok().filter(|proven| proven.block.id() == in_force)
    }

    /// Like [`Self::read`], for a change of the membership. A BFT leader that holds reads up must not be able to prevent
    /// its own removal, so a proven membership will do there. The nodes refuse a change that builds on an outdated one.
    pub(crate) async fn read_or_proven(client: &Client, timeout: Duration) -> Result<Self, CliError> {
        let proven = async {
            tokio::time::sleep(LINEARIZABLE_WAIT.min(timeout.div_f32(2.0))).await;
            let proven = Self::read_proven(client, timeout).await.filter(|it| it.rule() == QuorumRule::Byzantine)?;
            // Without the records, a change could list a key that an edit has ended.
            let records = Box::pin(local_records(client, timeout)).await.ok()?;
            Some(proven.with_records(Arc::new(records)))
        };
        tokio::select! {
            biased;
            read = Self::read(client, timeout) => read,
            Some(proven) = proven => Ok(proven),
        }
    }

    /// Connects to the network given on the command line and reads its membership.
    pub(crate) fn fetch(global: &GlobalArgs, identity: &ReaderArgs) -> Result<Self, CliError> {
        let session = Session::open_reader(global, identity)?;
        let read = |session: Session| session.run(Self::read(&session.client, session.read_timeout()));
        match (read(session), identity.administrators.first()) {
            // The administrator may just have revoked the default key.
            (Err(error), Some(file)) if error.code == "stranger" => {
                read(Session::with_key(&global.without_connect_key(), load_signer(global, file)?)?)
            }
            (result, _) => result,
        }
    }

    /// Reads the membership before this one. `None` for the genesis.
    pub(crate) async fn previous(&self, client: &Client, timeout: Duration) -> Result<Option<Self>, CliError> {
        let Some(height) = self.block.previous_membership() else {
            return Ok(None);
        };
        match client.past_membership(height, timeout).await {
            Err(ReadError::NotExecuted { .. }) => Err(Unavailable::NotKnownHere { from: height.next() }.into()),
            block => Self::from_block(block?).map(Some),
        }
    }

    /// The hash of the request that produced this block, and whether the change is complete (false in the joint phase).
    pub(crate) fn request(&self) -> Option<(Hash, bool)> {
        let Items::Membership(record) = &self.block.body().items else {
            return None;
        };
        match record.as_ref() {
            MembershipRecord::Genesis(_) | MembershipRecord::Recovery { .. } => None,
            MembershipRecord::Joint { request, .. } => Some((request.request.hash(), false)),
            MembershipRecord::Final { request, .. } => Some((*request, true)),
        }
    }
}

/// Reads all records of the system namespace whose keys start with `prefix`.
pub(crate) async fn system_records(client: &Client, prefix: &str, timeout: Duration) -> Result<Vec<Entry>, CliError> {
    let system = system_namespace();
    let all = ReadOptions::default();
    Ok(client.scan(&system, prefix.as_bytes(), &all, timeout).await?.items)
}

/// The delegations and the replaced keys, as far as the responding node has executed the chain. That needs no leader.
async fn local_records(client: &Client, timeout: Duration) -> Result<MemberRecords, ReadError> {
    let system = system_namespace();
    let reader = client.reader(timeout);
    let mut records = MemberRecords::default();
    let (delegations, _) = reader.get_at(&system, DELEGATIONS_KEY.as_bytes(), None, Consistency::Local).await?;
    // At level 0, the key may hold ordinary data.
    if delegations.is_none_or(|entry| records.insert(&entry.key, &entry.value).is_err()) {
        return Ok(records);
    }
    let mut options = ReadOptions::default();
    options.consistency = Consistency::Local;
    for entry in client.scan(&system, REPLACED_PREFIX.as_bytes(), &options, timeout).await?.items {
        records.insert(&entry.key, &entry.value).map_err(|_| ReadError::Mismatch)?;
    }
    Ok(records)
}
