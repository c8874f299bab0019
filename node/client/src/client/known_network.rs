//! A client's view of the network's nodes, and how it follows the rotation of their keys.
//!
//! A client starts from the genesis. If a node presents an unexpected key, the client asks that node for a proof of the
//! current membership. The node is not trusted: the proof is verified like a receipt, starting from the last membership
//! that the client has verified. After that, the client no longer accepts the old keys.

use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Incarnation};
use quipu_crypto::key::PublicKey;
use quipu_ledger::atomic_file::{self, SyncMode, WriteOptions};
use quipu_ledger::block::Block;
use quipu_ledger::codec::DecodeError;
use quipu_ledger::governance::system_namespace;
use quipu_ledger::limits::{MAX_BLOCK_BYTES, MAX_RECEIPT_BYTES};
use quipu_ledger::members::{NewKey, Signer};
use quipu_ledger::receipt::{Certification, ReceiptError, VerifiedCertification, VerifyPolicy};
use quipu_ledger::{codec, membership};

use super::contacts::apply_contacts;
use super::remote_node::RemoteNode;
use super::router::{Affinity, RequestRouter, RouterNodes};
use crate::protocol::{AnyRequestBody, Consistency, MEMBERSHIP_PROOF, RequestBody, ResponseBody};
use crate::{ClientError, SeedNode};

/// Timeout for the membership proof. It is short because the node is not authenticated yet.
const PROOF_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the membership block, which can be large. The request's own deadline also applies.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// The genesis and the latest verified membership of a network, for [`super::Client::for_network`].
///
/// If a node presents an unexpected key, the client requests a proof of the current membership, verifies it against
/// this state, and then switches to the new nodes and keys.
#[derive(Clone, Debug)]
pub struct KnownNetwork {
    genesis: Block,
    /// The latest membership block that is verified or trusted.
    membership: Block,
    /// Nodes to use instead of those in `membership`, until a key mismatch leads to a proof.
    reported: Option<Vec<membership::Node>>,
    contacts: Vec<SeedNode>,
    /// Contacts that probably belong to another ledger.
    last_resorts: Vec<SeedNode>,
    /// Whether a node has proven `membership` to this client as its newest. Contacts that it does not list are then
    /// probably retired, and come last.
    is_proven: bool,
    cache: Option<PathBuf>,
    selection: NodeSelection,
    denied: Vec<PublicKey>,
    /// The record `signer/HEX` of the client's key, if an edit has given that key.
    signer_record: Option<Vec<u8>>,
}

/// Which nodes the client sends requests to.
#[derive(Clone, Debug)]
enum NodeSelection {
    All,
    Only(String),
    Without(Incarnation),
}

/// Why a node's proof of a later membership was not accepted.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyProofError {
    #[error("the node sent no proof of that key: {0}")]
    Request(ClientError),
    #[error("the node sent no proof of that key{}", restore_hint(cache.as_deref()))]
    NoProof { cache: Option<PathBuf> },
    #[error("the node's proof of that key is not valid: {0}")]
    Invalid(InvalidProofReason),
    #[error("the node's chain contains no key change")]
    NoKeyChange,
    #[error("the node did not send the membership block that it proved")]
    NoMembershipBlock,
}

/// What is wrong with a proof.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidProofReason {
    #[error(transparent)]
    Decode(DecodeError),
    #[error("it does not start from the membership that this client knows{}", restore_hint(cache.as_deref()))]
    WrongStart { cache: Option<PathBuf> },
    #[error(transparent)]
    Verify(ReceiptError),
}

fn restore_hint(cache: Option<&Path>) -> String {
    let hint = |file: &Path| format!(" (if the network was restored from a backup, delete {})", file.display());
    cache.map(hint).unwrap_or_default()
}

impl KnownNetwork {
    /// Starts from block 0, which `Genesis::block` returns.
    #[must_use]
    pub fn new(genesis: Block) -> Self {
        Self {
            membership: genesis.clone(),
            genesis,
            reported: None,
            contacts: Vec::new(),
            last_resorts: Vec::new(),
            is_proven: false,
            cache: None,
            selection: NodeSelection::All,
            denied: Vec::new(),
            signer_record: None,
        }
    }

    /// Adds nodes to try first, until a node has proven a membership without them. A contact with the key of a known node
    /// gives that node an additional address. The client skips a contact whose node belongs to another network.
    #[must_use]
    pub fn with_contacts(mut self, contacts: &[SeedNode]) -> Self {
        self.contacts.extend_from_slice(contacts);
        self
    }

    /// Adds nodes to try after all others: the contacts of a ledger that is linked to this one.
    #[doc(hidden)] // For the command line.
    #[must_use]
    pub fn with_last_resorts(mut self, contacts: &[SeedNode]) -> Self {
        self.last_resorts.extend_from_slice(contacts);
        self
    }

    /// The first of the files that [`Self::cached_in`] keeps for `network`.
    #[doc(hidden)] // For the command line.
    #[must_use]
    pub fn cache_file_in(dir: &Path, network: quipu_crypto::id::NetworkId) -> PathBuf {
        dir.join(format!("{network}.membership"))
    }

    /// Caches the latest verified membership in a file in `dir`, and starts from that file if it exists. A second
    /// file saves the download of a large membership that has not changed.
    ///
    /// The first file is trusted like the genesis, so only the user should be able to write to `dir`. An unreadable or
    /// invalid file is ignored.
    #[must_use]
    pub fn cached_in(mut self, dir: &Path) -> Self {
        let file = Self::cache_file_in(dir, self.genesis.header().network);
        if let Some(block) = read_block(&file) {
            self = self.with_trusted_membership(block);
        }
        self.cache = Some(file);
        self
    }

    /// Uses `nodes`, as reported by a known node and without a proof, until one of them presents an unexpected key.
    /// Until then, contacts only add addresses to these nodes.
    #[must_use]
    pub fn starting_with(mut self, nodes: &[membership::Node]) -> Self {
        self.reported = Some(nodes.to_vec());
        self
    }

    /// Restricts the client to the node with this name, which it then believes on a BFT chain too.
    #[must_use]
    pub fn only(mut self, name: &str) -> Self {
        self.selection = NodeSelection::Only(name.to_owned());
        self
    }

    /// Excludes the node whose data directory has this incarnation.
    #[doc(hidden)] // For nodes, which must not ask themselves.
    #[must_use]
    pub fn without(mut self, incarnation: Incarnation) -> Self {
        self.selection = NodeSelection::Without(incarnation);
        self
    }

    /// Excludes the nodes with these keys.
    #[doc(hidden)] // For nodes, which have a deny list.
    #[must_use]
    pub fn denying(mut self, keys: &[PublicKey]) -> Self {
        self.denied.extend_from_slice(keys);
        self
    }

    /// Starts from `block`, if that is a later membership block of this network.
    #[must_use]
    pub fn with_trusted_membership(mut self, block: Block) -> Self {
        let header = block.header();
        let current = self.membership.header();
        if header.network == current.network && header.height > current.height && block.membership().is_some() {
            self.membership = block;
        }
        self
    }

    pub(super) const fn membership_block(&self) -> &Block {
        &self.membership
    }

    pub(super) fn cache_file(&self) -> Option<&Path> {
        self.cache.as_deref()
    }

    #[cfg(feature = "private")]
    pub(crate) const fn genesis(&self) -> &Block {
        &self.genesis
    }

    #[cfg(feature = "private")]
    pub(crate) fn has_state_proofs(&self) -> bool {
        let first = self.genesis.membership();
        first.is_some_and(|membership| membership.parameters.state_proofs)
    }

    pub(super) fn contacts(&self) -> &[SeedNode] {
        &self.contacts
    }

    /// The selected nodes for a client with `key`. On a BFT chain, the nodes of the key's organisation come first, and
    /// learners last.
    pub(super) fn routes(&self, key: &PublicKey) -> RouterNodes {
        let is_selected = |node: &&membership::Node| match &self.selection {
            NodeSelection::All => true,
            NodeSelection::Only(name) => node.name == *name,
            NodeSelection::Without(excluded) => node.incarnation != *excluded,
        };
        let listed = self.membership.membership().map_or(&[][..], |membership| &membership.nodes);
        let listed = self.reported.as_deref().unwrap_or(listed);
        let uses_seeds = self.reported.is_none() && !matches!(self.selection, NodeSelection::Only(_));
        let is_seed = |contact: &&SeedNode| {
            let key = contact.endpoint().key;
            uses_seeds && listed.iter().all(|node| node.key != key)
        };
        let network = self.genesis.header().network;
        let seed = |contact: &SeedNode| RemoteNode::new(contact.endpoint(), Vec::new()).of_network(network, false);
        let is_bft = self.genesis.header().is_bft();
        let mut members = Vec::from_iter(listed.iter().filter(is_selected));
        members.sort_by_key(|node| is_bft && node.role != membership::NodeRole::Voter);
        let members = members.into_iter().map(Into::into).collect();
        let mut nodes =
            Vec::from_iter(apply_contacts(members, &self.contacts).map(|node| node.of_network(network, true)));
        let position = if self.is_proven { nodes.len() } else { 0 };
        nodes.splice(position..position, self.contacts.iter().filter(is_seed).map(seed));
        nodes.extend(self.last_resorts.iter().filter(is_seed).map(seed));
        nodes.retain(|node| !self.denied.contains(&node.endpoint.key));
        if !is_bft {
            return RouterNodes::trusted(nodes);
        }
        let organisation = self.organisation_of(key).cloned().or_else(|| self.organisation_by_edit(key));
        let is_own = |node: &RemoteNode| {
            let record = listed.iter().find(|record| record.key == node.endpoint.key);
            record.is_some_and(|record| Some(&record.organisation) == organisation.as_ref())
        };
        nodes.sort_by_key(|node| !is_own(node));
        let count = nodes.partition_point(is_own);
        // A caller that has chosen one node believes it. A node that asks its peers verifies their answers itself.
        let is_checked = matches!(self.selection, NodeSelection::All);
        let voters = listed.iter().filter(|node| is_checked && node.role == membership::NodeRole::Voter);
        RouterNodes {
            nodes,
            affinity: Affinity::OwnNodes { count },
            voters: voters.map(|voter| voter.key).collect(),
            knows_organisation: organisation.is_some(),
        }
    }

    /// The organisation of the member, administrator or node with `key`, in the known membership.
    #[allow(deprecated, reason = "this only orders the nodes, which refuse a revoked key themselves")]
    fn organisation_of(&self, key: &PublicKey) -> Option<&String> {
        let membership = self.membership.membership()?;
        let administered = || membership.organisations.iter().find(|listed| listed.key == *key);
        let of_member = membership.member(key).map(|member| &member.organisation);
        of_member.or_else(|| Some(&administered()?.name)).or_else(|| Some(&membership.node_by_key(key)?.organisation))
    }

    /// The organisation to whose member an edit has given `key`, as [`Self::learn_signer`] has stored it.
    fn organisation_by_edit(&self, key: &PublicKey) -> Option<String> {
        let record = self.signer_record.clone().or_else(|| fs::read(self.signer_file(key)?).ok())?;
        consented_organisation(key, &record)
    }

    fn signer_file(&self, key: &PublicKey) -> Option<PathBuf> {
        Some(self.cache.as_ref()?.with_extension(format!("{key}.signer")))
    }

    /// Keeps the record `signer/HEX` of `key`, also in the cache. Returns false if the key has not consented to it.
    pub(super) fn learn_signer(&mut self, key: &PublicKey, record: Vec<u8>) -> bool {
        if consented_organisation(key, &record).is_none() {
            return false;
        }
        if let Some(file) = self.signer_file(key)
            && let Err(error) = write_file(&file, &record)
        {
            tracing::warn!(file = %file.display(), %error, "could not save the key's organisation");
        }
        self.signer_record = Some(record);
        true
    }

    /// The request for a proof of the newest certified block, starting from the known membership.
    pub(super) fn proof_request(&self) -> RequestBody {
        RequestBody::Prove { id: MEMBERSHIP_PROOF, newest: true, since: self.trusted_height() }
    }

    /// The height from which a proof must start. `None` for the genesis.
    pub(crate) fn trusted_height(&self) -> Option<Height> {
        self.trusted_checkpoint().map(|(height, _)| height)
    }

    /// The genesis and the policy with which to verify `proof`.
    pub(crate) fn trust_for(&self, proof: &Certification) -> Result<(&Block, VerifyPolicy), InvalidProofReason> {
        let trust = self.trusted_checkpoint();
        let not_before = None;
        let start = proof.since.as_ref().map(|since| since.footing.header.as_slice());
        // A proof from the genesis would rely on keys that have since been replaced, perhaps because they leaked.
        // One from another block belongs to another chain, such as a restored one.
        if trust.is_some() && start != Some(self.membership.header_bytes()) {
            return Err(InvalidProofReason::WrongStart { cache: self.saved_membership() });
        }
        Ok((&self.genesis, VerifyPolicy { trust, not_before }))
    }

    /// The file from which the known membership may have come.
    fn saved_membership(&self) -> Option<PathBuf> {
        self.cache.clone().filter(|file| file.exists())
    }

    /// The limit on a transaction's lifetime in the known membership.
    pub(super) fn max_lifetime_ms(&self) -> Option<u64> {
        Some(self.membership.membership()?.parameters.max_lifetime_ms)
    }

    fn trusted_checkpoint(&self) -> Option<(Height, Hash)> {
        let id = self.membership.id();
        (id.height > Height::ZERO).then_some((id.height, id.hash))
    }

    /// Verifies the response to [`Self::proof_request`].
    pub(super) fn verify(&self, response: &ResponseBody) -> Result<VerifiedCertification, KeyProofError> {
        let ResponseBody::Proof { receipt } = response else {
            return Err(KeyProofError::NoProof { cache: self.saved_membership() });
        };
        let proof = codec::decode(receipt, MAX_RECEIPT_BYTES).map_err(InvalidProofReason::Decode);
        proof.and_then(|proof| self.verify_certification(&proof)).map_err(KeyProofError::Invalid)
    }

    /// Verifies `proof`, which must start from the known membership.
    pub(super) fn verify_certification(
        &self,
        proof: &Certification,
    ) -> Result<VerifiedCertification, InvalidProofReason> {
        let (genesis, policy) = self.trust_for(proof)?;
        proof.verify(genesis, policy.trust).map_err(InvalidProofReason::Verify)
    }

    /// Whether the network produces commit certificates.
    pub(super) fn has_certificates(&self) -> bool {
        self.membership.membership().is_some_and(|membership| membership.parameters.certificates)
    }

    /// Asks the node at `index`, which need not be authenticated, to prove a later membership, and adopts that membership.
    ///
    /// # Errors
    /// Why the membership was not updated. The text becomes part of the error of a request that fails.
    pub(super) async fn update_membership(
        &mut self,
        router: &RequestRouter,
        index: usize,
    ) -> Result<(), KeyProofError> {
        let in_force = self.prove_membership(router, index).await?;
        let had_report = self.reported.take().is_some();
        if in_force.height <= self.membership.header().height {
            let moves_contacts = !std::mem::replace(&mut self.is_proven, true) && !self.contacts.is_empty();
            return (had_report || moves_contacts).then_some(()).ok_or(KeyProofError::NoKeyChange);
        }
        self.adopt(fetch_membership(router, index, in_force).await?);
        Ok(())
    }

    /// The newest membership block that the node at `index` proves.
    pub(super) async fn prove_membership(
        &self,
        router: &RequestRouter,
        index: usize,
    ) -> Result<BlockId, KeyProofError> {
        Ok(self.verify(&request_from(router, index, self.proof_request(), PROOF_TIMEOUT).await?)?.in_force)
    }

    /// Whether `block` is a later membership than the known one, and lists other nodes, roles, keys or addresses.
    pub(super) fn has_other_nodes(&self, block: &Block) -> bool {
        let [new, known] = [block, &self.membership].map(|block| block.membership().map(|it| &it.nodes));
        block.header().height > self.membership.header().height && new != known
    }

    /// Switches to the proven membership in `block`, and saves it in the cache.
    pub(super) fn adopt(&mut self, block: Block) {
        self.membership = block;
        self.reported = None;
        self.is_proven = true;
        if let Some(file) = &self.cache
            && let Err(error) = write_block(file, &self.membership)
        {
            tracing::warn!(file = %file.display(), %error, "could not save the network's new keys");
        }
    }
}

/// Reads the proven membership block `id` from the node at `index`.
pub(super) async fn fetch_membership(
    router: &RequestRouter,
    index: usize,
    id: BlockId,
) -> Result<Block, KeyProofError> {
    let request = RequestBody::Block { height: Some(id.height) };
    let block = match request_from(router, index, request, BLOCK_TIMEOUT).await? {
        ResponseBody::Block { block: Some(block), .. } => Block::decode(&block).ok(),
        _ => None,
    };
    block.filter(|block| block.id() == id).ok_or(KeyProofError::NoMembershipBlock)
}

/// Reads the record `signer/HEX` of the client's key from the node at `index`, which has accepted that key.
pub(super) async fn fetch_signer(router: &RequestRouter, index: usize) -> Option<Vec<u8>> {
    let key = Signer::key(&router.key);
    let request = RequestBody::Get { namespace: system_namespace(), key, at: None, consistency: Consistency::Local };
    match request_from(router, index, request, PROOF_TIMEOUT).await.ok()? {
        ResponseBody::Value { entry, .. } => Some(entry?.value),
        _ => None,
    }
}

/// The organisation in a record `signer/HEX`, if `key` has consented to it. No node can forge that signature, so the
/// record needs no proof.
fn consented_organisation(key: &PublicKey, record: &[u8]) -> Option<String> {
    let Signer { name, organisation, consent } = Signer::decode(record).ok()?;
    let is_consented = NewKey { key: *key, consent }.is_proven_for(&organisation, &name);
    is_consented.then(|| organisation.as_str().to_owned())
}

async fn request_from(
    router: &RequestRouter,
    index: usize,
    body: RequestBody,
    timeout: Duration,
) -> Result<ResponseBody, KeyProofError> {
    let response = router.call_one(index, &AnyRequestBody::Base(body), timeout).await;
    response.map_err(KeyProofError::Request)
}

pub(super) fn read_block(file: &Path) -> Option<Block> {
    let mut bytes = Vec::new();
    let limit = u64::try_from(MAX_BLOCK_BYTES.saturating_mul(2)).ok()?;
    fs::File::open(file).ok()?.take(limit).read_to_end(&mut bytes).ok()?;
    Block::decode(&bytes).ok()
}

pub(super) fn write_block(file: &Path, block: &Block) -> io::Result<()> {
    write_file(file, &block.encode())
}

/// Replaces the file atomically, so that concurrent clients read either the old or the new version.
fn write_file(file: &Path, bytes: &[u8]) -> io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    let temporary = temporary_for(file);
    let options = WriteOptions { durability: SyncMode::None, temporary: Some(&temporary), ..WriteOptions::default() };
    atomic_file::write(file, bytes, options)
}

/// The name keeps the extension, which is all that tells a network's trusted file from its unverified one.
fn temporary_for(file: &Path) -> PathBuf {
    file.with_added_extension(format!("{}.new", std::process::id()))
}

#[cfg(test)]
mod tests {
    use quipu_crypto::key::SecretKey;
    use quipu_ledger::policy::Name;

    use super::*;

    #[test]
    fn a_signer_record_names_an_organisation_only_with_the_consent_of_its_key() {
        let key = SecretKey::from_seed([1; 32]);
        let [name, bank, rival] = ["clerk", "bank", "rival"].map(|text| Name::new(text).unwrap());
        let consent = key.sign(&NewKey::consent_hash(&bank, &name, &key.public()));
        let record = |organisation| codec::encode(&Signer { name: name.clone(), organisation, consent });
        let honest = record(bank);
        assert_eq!(consented_organisation(&key.public(), &honest).as_deref(), Some("bank"));
        assert_eq!(consented_organisation(&key.public(), &record(rival)), None);
        assert_eq!(consented_organisation(&SecretKey::from_seed([2; 32]).public(), &honest), None);
    }

    #[test]
    fn an_unverified_membership_is_not_written_through_the_temporary_file_of_the_trusted_one() {
        let trusted = Path::new("networks/7.membership");
        assert_ne!(temporary_for(trusted), temporary_for(&trusted.with_extension("unverified")));
    }
}
