//! Where a receipt comes from: the names of its network and its sender, and the sender proof that lies beside it.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_genesis::Genesis;
use quipu_ledger::display::quote_word;
use quipu_ledger::limits::MAX_SENDER_PROOF_BYTES;
use quipu_ledger::receipt::VerifiedReceipt;
use quipu_ledger::sender::{NameSource, SenderName, SenderProof};
use serde::Serialize;
use serde_json::Value;

use crate::commands::audit::proof::disclosure::Disclosure;
use crate::error::CliError;
use crate::input;
use crate::output::atomic_file;
use crate::output::format::to_json;
use crate::session::Session;

/// The default path of a receipt's sender proof.
pub(super) fn sender_proof_of(receipt: &Path) -> PathBuf {
    receipt.with_added_extension("sender")
}

/// The sender proof in `file`, if that is one. The file does not count as an input, so it can still be replaced.
fn old_proof(file: &Path) -> Option<SenderProof> {
    let metadata = file.metadata().ok()?;
    if !metadata.is_file() || usize::try_from(metadata.len()).ok()? > MAX_SENDER_PROOF_BYTES {
        return None;
    }
    SenderProof::decode(&std::fs::read(file).ok()?).ok()
}

/// The network of a verified receipt, and its sender's name as far as that is proven.
pub(super) struct Origin {
    genesis: Genesis,
    trust: Option<(Height, Hash)>,
    name: Option<SenderName>,
    /// The proof of `name`, if it was fetched.
    fetched: Option<SenderProof>,
    /// What else the saved sender proof shows, if it has a state proof.
    pub(super) disclosure: Option<Disclosure>,
}

#[derive(Serialize)]
struct NameView<'n> {
    name: &'n str,
    organisation: &'n str,
    source: NameSource,
    height: String,
    at_transaction: bool,
}

impl Origin {
    /// What the genesis alone says. `genesis` and `trust` are those that `proven` was verified with.
    pub(super) fn new(proven: &VerifiedReceipt, genesis: &Genesis, trust: Option<(Height, Hash)>) -> Self {
        let name = SenderName::from_genesis(proven, &genesis.block());
        Self { genesis: genesis.clone(), trust, name, fetched: None, disclosure: None }
    }

    /// Takes the name from the sender proof in `file`.
    pub(super) fn read(&mut self, proven: &VerifiedReceipt, file: &Path) -> Result<(), CliError> {
        let invalid = |reason: &dyn Display| {
            let text = format!("{}: the receipt is valid, but its sender proof is not: {reason}", input::name(file));
            CliError::verification("false_sender_proof", text)
                .hint("get both again with `quipu receipt get` and the same --trust, or verify without this file")
        };
        let bytes = input::read(file, MAX_SENDER_PROOF_BYTES)?.ok_or_else(|| invalid(&"the file is too large"))?;
        let proof = SenderProof::decode(&bytes).map_err(|error| invalid(&error))?;
        let name = proof.verify(proven, &self.genesis.block(), self.trust).map_err(|error| invalid(&error))?;
        self.name = Some(name);
        Ok(())
    }

    /// Fetches and verifies a sender proof, unless there is none or it would repeat the name in the genesis. With
    /// `is_requested`, it also takes one that repeats the name, if only that proves it at the transaction.
    pub(super) async fn fetch(
        &mut self,
        proven: &VerifiedReceipt,
        session: &Session,
        timeout: Duration,
        is_requested: bool,
    ) -> Result<(), CliError> {
        let reader = session.client.reader(timeout);
        let genesis = self.genesis.block();
        let proof = Box::pin(reader.sender_proof(proven, &genesis, self.trust)).await?;
        let Some(proof) = proof else { return Ok(()) };
        let name = proof.verify(proven, &genesis, self.trust).map_err(|error| CliError::general("protocol", error))?;
        let is_same = |known: &SenderName| known.name == name.name && known.organisation == name.organisation;
        if !self.name.as_ref().is_some_and(is_same) || (is_requested && name.at_transaction) {
            self.name = Some(name);
            self.fetched = Some(proof);
        }
        Ok(())
    }

    /// Whether the sender is proven to have had its name at the transaction.
    pub(super) fn is_named_at_transaction(&self) -> bool {
        self.name.as_ref().is_some_and(|name| name.at_transaction)
    }

    /// Writes the fetched sender proof beside the receipt, and returns its path. If there is none, removes a sender
    /// proof that an earlier receipt has left there. Any other file of that name stays as it is.
    pub(super) fn save(&mut self, proven: &VerifiedReceipt, receipt: &Path) -> Result<Option<PathBuf>, CliError> {
        let file = sender_proof_of(receipt);
        let old = old_proof(&file);
        let verified = old.as_ref().and_then(|old| old.verify(proven, &self.genesis.block(), self.trust).ok());
        // An old file may be the only copy of an edit that the nodes have pruned. That discloses less than its record.
        let fetched = self.fetched.as_ref().filter(|proof| verified.is_none() || proof.state_proof().is_none());
        let state_proof = fetched.or(old.as_ref().filter(|_| verified.is_some())).and_then(SenderProof::state_proof);
        self.disclosure = state_proof.map(|proof| Disclosure::of(&[&proof]));
        if let Some(proof) = fetched {
            if old.is_none() && file.exists() {
                let text = format!("{}: is not a sender proof, and will not be replaced", input::name(&file));
                return Err(CliError::general("exists", text));
            }
            atomic_file::write(&file, &proof.encode())?;
            return Ok(Some(file));
        }
        if verified.is_some() {
            self.name = verified;
            return Ok(Some(file));
        }
        if old.is_none() {
            return Ok(None);
        }
        std::fs::remove_file(&file).map_err(|error| CliError::file(&file, "remove", &error))?;
        Ok(None)
    }

    /// The words for the line `name`.
    pub(super) fn name_text(&self) -> String {
        match &self.name {
            Some(name) if name.source == NameSource::Genesis && !name.at_transaction => {
                format!("{name} (see `quipu receipt get --with-sender-proof`)")
            }
            Some(name) => name.to_string(),
            None => "not proven: the genesis does not list this key, and there is no valid sender proof".to_owned(),
        }
    }

    /// The words for the line `network`.
    pub(super) fn network_text(&self) -> String {
        format!("{} {}", quote_word(self.genesis.name()), self.genesis.network_id())
    }

    /// The words for the line `sender proof`, which say what the file discloses.
    pub(super) fn proof_text(&self, file: &Path) -> String {
        let shows = match self.name.as_ref().map(|name| name.source) {
            Some(NameSource::Edit) if self.disclosure.is_some() => "the record of the edit that gave the key",
            Some(NameSource::Edit) => "the edit that gave the key",
            _ => "all members, organisations and nodes",
        };
        format!("{}; keep it beside the receipt to prove the name. It shows {shows}", input::name(file))
    }

    /// The fields in the JSON form of a verified receipt.
    pub(super) fn json_fields(&self) -> [(&'static str, Value); 3] {
        let name = self.name.as_ref().map(|name| NameView {
            name: &name.name,
            organisation: &name.organisation,
            source: name.source,
            height: name.height.to_string(),
            at_transaction: name.at_transaction,
        });
        [
            ("sender_name", to_json(name)),
            ("network", to_json(self.genesis.network_id().to_string())),
            ("network_name", to_json(self.genesis.name())),
        ]
    }
}
