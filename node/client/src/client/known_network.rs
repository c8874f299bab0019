//! What a client knows of a network's nodes, and how it learns that their keys have changed.
//!
//! A client starts from the genesis. If a node shows another key than expected, the client asks that node for a proof
//! of the membership in force. The node is not trusted: the proof is verified like a receipt, from the last membership
//! that the client has verified. After that the old keys count for nothing.

use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Incarnation};
use quipu_ledger::block::Block;
use quipu_ledger::limits::{MAX_BLOCK_BYTES, MAX_RECEIPT_BYTES};
use quipu_ledger::receipt::{Certification, Certified};
use quipu_ledger::{codec, membership};

use super::contacts::routes;
use super::remote_node::Node;
use super::router::Router;
use crate::Contact;
use crate::protocol::{Answer, AnyCall, Call, MEMBERSHIP_PROOF};

/// Longest wait for the proof of a node that may be anybody.
const PROOF_WAIT: Duration = Duration::from_secs(5);
/// Longest wait for the membership block, which can be large. The call's own deadline applies too.
const BLOCK_WAIT: Duration = Duration::from_secs(60);

/// A network as a client knows it, for [`crate::Client::for_network`].
#[derive(Clone, Debug)]
pub struct KnownNetwork {
    genesis: Block,
    /// The latest membership block that is verified or trusted.
    membership: Block,
    /// The nodes to call until a proof is needed, if not those of `membership`.
    reported: Option<Vec<membership::Node>>,
    contacts: Vec<Contact>,
    cache: Option<PathBuf>,
    selection: Selection,
}

/// The nodes that a client calls.
#[derive(Clone, Debug)]
enum Selection {
    All,
    Only(String),
    Without(Incarnation),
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
            cache: None,
            selection: Selection::All,
        }
    }

    /// Adds nodes to ask first. A contact with the key of a known node gives that node another address.
    #[must_use]
    pub fn with_contacts(mut self, contacts: &[Contact]) -> Self {
        self.contacts.extend_from_slice(contacts);
        self
    }

    /// Keeps what the client learns in a file in `dir`, and starts from that file if it exists. The file is trusted
    /// like the genesis, so only the user should be able to write to `dir`. One that cannot be used is ignored.
    #[must_use]
    pub fn cached_in(mut self, dir: &Path) -> Self {
        let file = dir.join(format!("{}.membership", self.genesis.header().network));
        if let Some(block) = read_block(&file) {
            self = self.trusting(block);
        }
        self.cache = Some(file);
        self
    }

    /// Calls these nodes, which a known node has reported, until one of them shows another key. Contacts then only give
    /// them further addresses.
    #[must_use]
    pub fn starting_with(mut self, nodes: &[membership::Node]) -> Self {
        self.reported = Some(nodes.to_vec());
        self
    }

    /// Calls only the node with this name.
    #[must_use]
    pub fn only(mut self, name: &str) -> Self {
        self.selection = Selection::Only(name.to_owned());
        self
    }

    /// Calls every node but the one with this data directory.
    #[doc(hidden)] // For nodes, which must not ask themselves.
    #[must_use]
    pub fn without(mut self, own: Incarnation) -> Self {
        self.selection = Selection::Without(own);
        self
    }

    /// Starts from `block`, if that is a later membership block of this network.
    #[must_use]
    pub fn trusting(mut self, block: Block) -> Self {
        let (header, known) = (block.header(), self.membership.header());
        if header.network == known.network && header.height > known.height && block.membership().is_some() {
            self.membership = block;
        }
        self
    }

    /// The nodes to call, contacts first.
    pub(super) fn nodes(&self) -> Vec<Node> {
        let is_selected = |node: &&membership::Node| match &self.selection {
            Selection::All => true,
            Selection::Only(name) => node.name == *name,
            Selection::Without(own) => node.incarnation != *own,
        };
        let listed = self.membership.membership().map_or(&[][..], |known| &known.nodes);
        let listed = self.reported.as_deref().unwrap_or(listed);
        let takes_seeds = self.reported.is_none() && !matches!(self.selection, Selection::Only(_));
        let is_seed = |contact: &&Contact| {
            let key = contact.endpoint().key;
            takes_seeds && listed.iter().all(|node| node.key != key)
        };
        let seeds = self.contacts.iter().filter(is_seed);
        let seeds = seeds.map(|contact| Node::new(contact.endpoint(), Vec::new()));
        let members = listed.iter().filter(is_selected).map(Into::into).collect();
        seeds.chain(routes(members, &self.contacts)).collect()
    }

    /// The call that asks for a proof of the newest certified block, from the known membership on.
    pub(super) fn proof_call(&self) -> Call {
        Call::Prove {
            id: MEMBERSHIP_PROOF,
            newest: true,
            since: self.trust().map(|(height, _)| height),
        }
    }

    fn trust(&self) -> Option<(Height, Hash)> {
        let known = self.membership.id();
        (known.height > Height::ZERO).then_some((known.height, known.hash))
    }

    /// Verifies the answer to [`Self::proof_call`].
    pub(super) fn verify(&self, answer: &Answer) -> Result<Certified, String> {
        let Answer::Proof { receipt } = answer else {
            return Err("it gives no proof of that key".to_owned());
        };
        let proof: Certification = codec::decode(receipt, MAX_RECEIPT_BYTES).map_err(|error| self.refusal(&error))?;
        // A proof from the genesis would rest on keys that have since been replaced, perhaps because they leaked.
        if self.trust().is_some() && proof.since.is_none() {
            return Err(self.refusal(&"it does not start from the membership that this client knows"));
        }
        proof
            .judge(&self.genesis, self.trust())
            .map_err(|fault| self.refusal(&fault))
    }

    /// Whether the network makes certificates at all.
    pub(super) fn has_certificates(&self) -> bool {
        self.membership
            .membership()
            .is_some_and(|known| known.parameters.certificates)
    }

    /// Asks `stranger` to prove a later membership, and adopts that.
    ///
    /// # Errors
    /// Why nothing was learned, for the message of a call that fails.
    pub(super) async fn learn(&mut self, stranger: &Router) -> Result<(), String> {
        let in_force = self
            .verify(&ask(stranger, self.proof_call(), PROOF_WAIT).await?)?
            .in_force;
        let had_report = self.reported.take().is_some();
        if in_force.height <= self.membership.header().height {
            return had_report
                .then_some(())
                .ok_or_else(|| "the chain that it shows has no change of keys".to_owned());
        }
        let height = Some(in_force.height);
        let block = match ask(stranger, Call::Block { height }, BLOCK_WAIT).await? {
            Answer::Block { block: Some(block), .. } => Block::decode(&block).ok(),
            _ => None,
        };
        let block = block.filter(|block| block.id() == in_force);
        self.membership = block.ok_or("it does not send the membership block that it has proven")?;
        if let Some(file) = &self.cache
            && let Err(error) = write_block(file, &self.membership)
        {
            tracing::warn!(file = %file.display(), %error, "the network's new keys could not be saved");
        }
        Ok(())
    }

    fn refusal(&self, fault: &dyn std::fmt::Display) -> String {
        let text = format!("its proof of that key is not valid: {fault}");
        match self.cache.as_ref().filter(|file| file.exists()) {
            Some(file) => format!(
                "{text} (if the network was restored from a backup, delete {})",
                file.display()
            ),
            None => text,
        }
    }
}

async fn ask(stranger: &Router, call: Call, wait: Duration) -> Result<Answer, String> {
    let answer = stranger.call_first(&AnyCall::Base(call), wait).await;
    answer.map_err(|error| format!("it gives no proof of that key: {error}"))
}

fn read_block(file: &Path) -> Option<Block> {
    let mut bytes = Vec::new();
    let limit = u64::try_from(MAX_BLOCK_BYTES.saturating_mul(2)).ok()?;
    fs::File::open(file).ok()?.take(limit).read_to_end(&mut bytes).ok()?;
    Block::decode(&bytes).ok()
}

/// Replaces the file in one step, so that clients that run at the same time read either version whole.
fn write_block(file: &Path, block: &Block) -> io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    let draft = file.with_extension(format!("{}.new", std::process::id()));
    let written = fs::write(&draft, block.encode()).and_then(|()| fs::rename(&draft, file));
    written.inspect_err(|_| drop(fs::remove_file(&draft)))
}
