//! What a member's key may have left behind that outlasts it, with the commands that end it.
//!
//! The chain does not say whether a thief or the member made a record, so all of them are listed. The member can act for
//! its organisation too.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use futures_util::future::try_join_all;
use quipu_client::ReadOptions;
use quipu_client::plan::shell_word;
use quipu_client::private::rules;
use quipu_crypto::id::TimeMs;
use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::{Level, system_namespace};
use quipu_ledger::members::{Members, Signer};
use quipu_ledger::membership::Member;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Owner, Policy};
use quipu_ledger::rule_list::{RULES_PREFIX, RuleList};

use super::printable;
use crate::error::CliError;
use crate::output::format::time_text;
use crate::rpc::membership::system_records;
use crate::session::Session;

/// The most lines that are printed. A further one counts the rest.
const MAX_LINES: usize = 20;
/// The search ends after this time, because a revocation must not wait for it.
const MAX_TIME: Duration = Duration::from_secs(3);
const ADVICE: &str = "see \"A member's key\" in docs/stolen-key.md";

/// The members whose key changes or ends from `before` to `after`, each with its key before that. A member that a new key
/// brings back has its listed one.
pub(super) fn affected(before: &Members, after: &Members) -> Vec<Member> {
    let keys_after = BTreeMap::from_iter(after.iter().map(|member| (&member.name, member.key)));
    let changed = before.listed().filter(|(listed, key)| keys_after.get(&listed.name) != key.as_ref());
    changed.map(|(listed, key)| Member { key: key.unwrap_or(listed.key), ..listed.clone() }).collect()
}

/// One warning for each thing that `members` may have left, safe to print. A failed read is a warning too.
pub(super) async fn read(session: &Session, members: &[Member], timeout: Duration) -> Vec<String> {
    if members.is_empty() {
        return Vec::new();
    }
    let mut search = Search { session, members, timeout, lines: Vec::new() };
    let result = tokio::time::timeout(MAX_TIME.min(timeout), search.run()).await;
    let mut lines = search.lines;
    if let more @ 1.. = lines.len().saturating_sub(MAX_LINES) {
        lines.truncate(MAX_LINES);
        lines.push(format!("{more} more such things outlast the key; {ADVICE}"));
    }
    let cause = result.map_or_else(|_| Some("it took too long".to_owned()), |found| Some(found.err()?.message));
    lines.extend(cause.map(|cause| format!("the search for what outlasts the key is incomplete: {cause}; {ADVICE}")));
    lines.iter().map(|line| printable(line)).collect()
}

struct Search<'a> {
    session: &'a Session,
    members: &'a [Member],
    timeout: Duration,
    lines: Vec<String>,
}

impl Search<'_> {
    async fn run(&mut self) -> Result<(), CliError> {
        let governance = self.session.client.governance(self.timeout).await?;
        if governance.level >= Level::LINKS {
            self.intents().await?;
        }
        if governance.level >= Level::RULES {
            self.recipients().await?;
        }
        for (namespace, _) in governance.policies.iter().filter(|(_, policy)| *policy == Policy::Assets) {
            self.assets(namespace).await?;
        }
        Ok(())
    }

    /// Whether one of the members acts for `owner`.
    fn acts_for(&self, owner: &Owner) -> bool {
        self.members.iter().any(|member| match owner {
            Owner::Member(name) => name.as_str() == member.name,
            Owner::Organisation(name) => name.as_str() == member.organisation,
        })
    }

    /// Whether `key` is that of one of `members`, or an edit gave it to one of them earlier.
    async fn has_had(&self, members: &[Member], key: &PublicKey) -> Result<bool, CliError> {
        if members.iter().any(|member| member.key == *key) {
            return Ok(true);
        }
        let record = self.session.client.reader(self.timeout).get(&system_namespace(), &Signer::key(key)).await?;
        let signer = record.and_then(|record| Signer::decode(&record.value).ok());
        Ok(signer.is_some_and(|signer| members.iter().any(|member| member.name == signer.name.as_str())))
    }

    async fn intents(&mut self) -> Result<(), CliError> {
        for (signed, _) in self.session.unnamed_ledger(self.timeout).open_intents().await? {
            let signers = signed.signatures.iter().map(|(key, _)| self.has_had(self.members, key));
            if try_join_all(signers).await?.contains(&true) {
                let id = signed.intent.id();
                self.lines.push(format!(
                    "the key has signed the prepared intent {id}, which can still commit; see `quipu intent show {id}`"
                ));
            }
        }
        Ok(())
    }

    /// The encryption keys that the members have published for their organisations.
    async fn recipients(&mut self) -> Result<(), CliError> {
        let reader = self.session.client.reader(self.timeout);
        for record in system_records(&self.session.client, RULES_PREFIX, self.timeout).await? {
            let is_private = |name: &Namespace| RuleList::decode(&record.value).is_ok_and(|list| list == rules(name));
            let Some(namespace) = RuleList::namespace_of(&record.key).filter(is_private) else { continue };
            for member in self.members {
                let key = format!(".reader/{}", member.organisation);
                let Some(entry) = reader.get(&namespace, key.as_bytes()).await? else { continue };
                let recorded = reader.block(entry.version.height).await.ok();
                let position = usize::try_from(entry.version.position).unwrap_or(usize::MAX);
                let sender = recorded.and_then(|it| Some(it.block().transactions().get(position)?.body().sender));
                // If the block is pruned, the sender is not known.
                let is_suspect = match sender {
                    Some(sender) => self.has_had(slice::from_ref(member), &sender).await?,
                    None => true,
                };
                if is_suspect {
                    self.lines.push(format!(
                        "the key may have published the encryption key of '{}' in namespace '{namespace}'; replace that \
                         with `quipu private init --rotate --namespace {namespace}`",
                        member.organisation
                    ));
                }
            }
        }
        Ok(())
    }

    async fn assets(&mut self, namespace: &Namespace) -> Result<(), CliError> {
        let Some(assets) = self.session.client.assets(namespace, self.timeout).await? else { return Ok(()) };
        let all = ReadOptions::default();
        let now = quipu_node::clock::wall();
        let is_open = |deadline: TimeMs| deadline > now;
        let options = |asset: &dyn std::fmt::Display| {
            format!("--asset {} --namespace {namespace}", shell_word(&asset.to_string()))
        };
        for ((account, asset, spender), allowance) in assets.all_allowances(&all).await?.items {
            if self.acts_for(&account.owner) && allowance.left > 0 && is_open(allowance.deadline) {
                self.lines.push(format!(
                    "an allowance lets {spender} draw {asset} from {account} until {}, and works whenever that account's \
                     owner has a key; its owner ends it with `quipu asset allow --revoke --spender {} --account {} {}`",
                    time_text(allowance.deadline),
                    shell_word(&spender.to_string()),
                    shell_word(&account.to_string()),
                    options(&asset)
                ));
            }
        }
        for (id, hold) in assets.holds(&all).await?.items {
            if self.acts_for(&id.owner) && is_open(hold.deadline) {
                self.lines.push(format!(
                    "a hold reserves {} of {} for {} until {}; see `quipu asset list --holds --namespace {namespace}`, \
                     and have the payee end it with `quipu asset void`",
                    hold.asset,
                    hold.payment.from,
                    hold.payment.to,
                    time_text(hold.deadline)
                ));
            }
        }
        for (asset, definition) in assets.definitions(&all).await?.items {
            let Some(nominee) = assets.nominee(&asset).await? else { continue };
            if self.acts_for(&assets.later_issuer(&asset, None).await?.unwrap_or(definition.issuer).owner) {
                self.lines.push(format!(
                    "{nominee} may take over as the issuer of {asset}; the issuer ends that offer with `quipu asset \
                     set-issuer --withdraw {}`",
                    options(&asset)
                ));
            }
        }
        Ok(())
    }
}
