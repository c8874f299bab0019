//! Warns of a request that gives out a key which an earlier change has taken out, perhaps because it was stolen.
//!
//! Only the chain shows such keys. A request file names them in comments, which no signature covers, so that
//! administrators who work offline are warned too. A comment counts only for a key that the signed request gives out.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use quipu_client::change_request::{RequestBundle, read_comments};
use quipu_client::protocol::Listed;
use quipu_crypto::key::PublicKey;
use quipu_ledger::membership::Membership;

use super::{RequestSummary, key_holder, printable};
use crate::error::CliError;
use crate::rpc::membership::FetchedMembership;
use crate::session::Session;

/// Precedes a key in the comments of a request file.
const COMMENT: &str = "Gives out the revoked or replaced key ";

impl RequestSummary {
    /// Adds the keys that the change to `after` brings back, according to the chain.
    pub(super) async fn read_returning_keys(
        &mut self,
        session: &Session,
        before: &FetchedMembership,
        after: &Membership,
        timeout: Duration,
    ) -> Result<(), CliError> {
        let new = new_keys(&before.membership, after);
        // A former administrator's key is recorded with its organisation's name. A large file of members is checked only
        // against those of the members and the nodes.
        let organisations =
            BTreeSet::from_iter(before.membership.organisations.iter().chain(&after.organisations).map(|it| &it.name));
        let is_administrator = |key: &PublicKey| after.organisations.iter().any(|listed| listed.key == *key);
        let is_small = new.len().saturating_mul(organisations.len()) <= quipu_client::protocol::MAX_VALUE_KEYS;
        let mut uses = Vec::new();
        for key in &new {
            uses.extend([Listed::MemberKey(*key), Listed::NodeKey(*key)]);
            if is_small || is_administrator(key) {
                uses.extend(organisations.iter().map(|name| Listed::Administrator((*name).clone(), *key)));
            }
        }
        for (entry, height) in session.client.ever_listed(&uses, before.height(), timeout).await? {
            let (key, former) = match entry {
                Listed::MemberKey(key) => (key, "a member".to_owned()),
                Listed::NodeKey(key) => (key, "a node".to_owned()),
                Listed::Administrator(name, key) => (key, format!("the administrator of '{name}'")),
                _ => continue,
            };
            self.add_returning_key(after, key, &format!("after it had belonged to {former} in block {height}"));
        }
        Ok(())
    }

    /// Adds the keys that the comments of the file at `path` name. It has `bundle`, for the membership `before`.
    pub(crate) fn add_keys_named_in(&mut self, path: &Path, bundle: &RequestBundle, before: &Membership) {
        let Some(after) = bundle.change.as_ref().map(|change| &change.request.membership) else { return };
        let new = new_keys(before, after);
        for key in read_comments(path).iter().filter_map(|comment| comment.strip_prefix(COMMENT)?.parse().ok()) {
            if new.contains(&key) && !self.returning_keys.contains(&key) {
                self.add_returning_key(after, key, "according to a comment in the file");
            }
        }
    }

    /// The lines that [`Self::add_keys_named_in`] reads.
    pub(crate) fn comments(&self) -> Vec<String> {
        self.returning_keys.iter().map(|key| format!("{COMMENT}{key}")).collect()
    }

    fn add_returning_key(&mut self, after: &Membership, key: PublicKey, evidence: &str) {
        let Some(holder) = key_holder(after, &key) else { return };
        self.returning_keys.insert(key);
        self.add_warnings([printable(&format!(
            "{holder} gets the key {key}, which was revoked or replaced {evidence}; if it was stolen, the thief can use it \
             again"
        ))]);
    }
}

fn new_keys(before: &Membership, after: &Membership) -> BTreeSet<PublicKey> {
    let key = |entry| match entry {
        Listed::MemberKey(key) | Listed::NodeKey(key) | Listed::Administrator(_, key) => Some(key),
        _ => None,
    };
    let [old, new] = [before, after].map(|it| BTreeSet::from_iter(Listed::all_in(it).filter_map(key)));
    new.difference(&old).copied().collect()
}
