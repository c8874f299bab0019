//! What the `asset` commands need to know about a network: its membership, and the definitions of its assets.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_client::Assets;
use quipu_crypto::id::TimeMs;
use quipu_ledger::asset::{Account, AssetDefinition};
use quipu_ledger::display::escape_inline;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Detail, Name, Owner};

use super::owners::PastOwners;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::records::quoted;
use crate::rpc::chain_time;
use crate::rpc::membership::FetchedMembership;
use crate::rpc::refusal::LEVEL_4_HINT;
use crate::session::{READ_TIMEOUT, Session};

/// Maximum number of reads that await a response.
pub(super) const CONCURRENT_READS: usize = 128;

/// Reads names as the membership defines them. Caches definitions, which never change, and issuers, which guards check.
pub(crate) struct AssetContext<'s> {
    pub(super) session: &'s Session,
    pub(crate) membership: Membership,
    /// The member for whom instructions are written: by default, the one of the session's key.
    pub(crate) sender: quipu_crypto::key::PublicKey,
    pub(super) timeout: Duration,
    pub(super) past_owners: PastOwners,
    output: Output,
    is_offline: bool,
    namespaces: BTreeMap<Namespace, Assets>,
    definitions: BTreeMap<(Namespace, Name), AssetDefinition>,
    /// The issuers who have taken over any of those assets.
    later_issuers: BTreeMap<(Namespace, Name), Account>,
}

/// What a context has read, for the transfers that follow soon after.
#[derive(Clone)]
pub(crate) struct KnownAssets {
    membership: Membership,
    namespaces: BTreeMap<Namespace, Assets>,
    definitions: BTreeMap<(Namespace, Name), AssetDefinition>,
}

impl<'s> AssetContext<'s> {
    /// Like [`Self::online`], but starts from `known` and reads nothing.
    pub(crate) fn resume(session: &'s Session, output: Output, known: KnownAssets) -> Self {
        Self {
            membership: known.membership,
            namespaces: known.namespaces,
            definitions: known.definitions,
            is_offline: false,
            ..Self::offline(session, output)
        }
    }

    /// Leaves out the assets that were taken over, because an outdated issuer would fail their guard.
    pub(super) fn into_known(mut self) -> KnownAssets {
        self.definitions
            .retain(|asset, _| !self.later_issuers.contains_key(asset));
        KnownAssets {
            membership: self.membership,
            namespaces: self.namespaces,
            definitions: self.definitions,
        }
    }

    /// Reads the current membership.
    pub(crate) async fn online(session: &'s Session, output: Output) -> Result<Self, CliError> {
        let mut context = Self::offline(session, output);
        let current = FetchedMembership::read(&session.client, context.timeout).await?;
        context.membership = current.membership.clone();
        context.past_owners.oldest_read = Some(current);
        context.is_offline = false;
        Ok(context)
    }

    /// Uses the membership of the genesis, and only the definitions given to [`Self::assume`].
    pub(crate) fn offline(session: &'s Session, output: Output) -> Self {
        Self {
            session,
            sender: session.key.public(),
            membership: session.genesis.membership().clone(),
            timeout: session.timeout.unwrap_or(READ_TIMEOUT),
            past_owners: PastOwners::default(),
            output,
            is_offline: true,
            namespaces: BTreeMap::new(),
            definitions: BTreeMap::new(),
            later_issuers: BTreeMap::new(),
        }
    }

    pub(super) const fn is_offline(&self) -> bool {
        self.is_offline
    }

    /// The reads of a namespace. Fails if it does not have the assets policy.
    pub(super) async fn assets(&mut self, namespace: &Namespace) -> Result<Assets, CliError> {
        if self.is_offline {
            let text =
                "this instruction needs the asset's definition, a hold or a balance, which --offline cannot read";
            return Err(CliError::usage(text).hint(
                "except for `post`, `void` and `accept-issuer`, the `quipu asset` commands work offline with --issuer, \
                 --decimals and --cap, as `quipu asset list` shows them",
            ));
        }
        if let Some(assets) = self.namespaces.get(namespace) {
            return Ok(assets.clone());
        }
        let Some(assets) = self.session.client.assets(namespace, self.timeout).await? else {
            let text = format!("namespace '{namespace}' does not have the policy `assets`");
            return Err(CliError::new(ExitKind::Rejected, "wrong_policy", text).hint(
                "choose one with --namespace (see `quipu namespace list`), or create one with `quipu namespace add \
                 NAME --policy assets`",
            ));
        };
        self.namespaces.insert(namespace.clone(), assets.clone());
        Ok(assets)
    }

    /// An asset's definition. Fails if there is none.
    pub(super) async fn definition(
        &mut self,
        namespace: &Namespace,
        asset: &Name,
    ) -> Result<AssetDefinition, CliError> {
        if let Some(definition) = self.definitions.get(&(namespace.clone(), asset.clone())) {
            return Ok(definition.clone());
        }
        let assets = self.assets(namespace).await?;
        let (definition, later_issuer) = tokio::try_join!(assets.definition(asset), assets.later_issuer(asset, None))?;
        let definition = definition.ok_or_else(|| {
            let text = format!("there is no asset {asset} in namespace '{namespace}'");
            CliError::refused(Detail::UnknownAsset, text)
                .hint(format!("`quipu asset list --namespace {namespace}` shows its assets"))
        })?;
        self.assume(namespace, asset, definition.clone());
        if let Some(issuer) = later_issuer {
            self.assume_issuer(namespace, asset, issuer);
        }
        Ok(definition)
    }

    /// The issuer who has taken the asset over, as [`Self::definition`] has read it.
    pub(super) fn later_issuer(&self, namespace: &Namespace, asset: &Name) -> Option<Account> {
        self.later_issuers.get(&(namespace.clone(), asset.clone())).cloned()
    }

    /// The asset's current issuer.
    pub(super) async fn issuer(&mut self, namespace: &Namespace, asset: &Name) -> Result<Account, CliError> {
        let first = self.definition(namespace, asset).await?.issuer;
        Ok(self.later_issuer(namespace, asset).unwrap_or(first))
    }

    /// Like [`Self::assume`], for an issuer who has taken the asset over.
    pub(super) fn assume_issuer(&mut self, namespace: &Namespace, asset: &Name, issuer: Account) {
        self.later_issuers.insert((namespace.clone(), asset.clone()), issuer);
    }

    /// Fails below protocol level 4, where the ledger would only call the instructions of that level malformed.
    pub(super) async fn require_level_4(&self) -> Result<(), CliError> {
        let level = self.session.client.governance(self.timeout).await?.level;
        if level >= Level::PAYMENTS {
            return Ok(());
        }
        let text = format!("this instruction needs protocol level 4, and the chain has level {level}");
        Err(CliError::new(ExitKind::Rejected, "level_too_low", text).hint(LEVEL_4_HINT))
    }

    /// Uses `definition` without reading it. If it is wrong, the guards make the transaction fail.
    pub(super) fn assume(&mut self, namespace: &Namespace, asset: &Name, definition: AssetDefinition) {
        self.definitions.insert((namespace.clone(), asset.clone()), definition);
    }

    /// The time `duration` from now, by this machine's clock or by the chain's if that is ahead.
    pub(super) async fn time_after(&self, duration: Duration) -> TimeMs {
        if self.is_offline {
            return chain_time::expiry(None, duration);
        }
        chain_time::expiry(chain_time::if_ahead(self.session, self.output).await, duration)
    }

    /// Reads `OWNER[/LABEL]`. Without a text, returns the signer's own account.
    pub(super) fn account(&self, text: Option<&str>) -> Result<Account, CliError> {
        let Some(text) = text else {
            let (owner, label) = (self.signer()?, None);
            return Ok(Account { owner, label });
        };
        Account::parse(text, &self.membership)
            .map_err(|error| CliError::usage(format!("the account {} is invalid: {error}", quoted(text))))
    }

    /// The member who signs.
    pub(super) fn signer(&self) -> Result<Owner, CliError> {
        let member = self.membership.member(&self.sender).ok_or_else(|| {
            CliError::usage("the key is not that of a known member, so it has no default account")
                .hint("name the account; --offline knows only the members of the genesis")
        })?;
        Ok(Owner::Member(Name::new(member.name.as_str())?))
    }

    /// The signer and its organisation.
    pub(super) fn represented(&self) -> Vec<Owner> {
        let member = self.membership.member(&self.sender);
        let organisation = member.and_then(|it| Name::new(it.organisation.as_str()).ok());
        self.signer()
            .into_iter()
            .chain(organisation.map(Owner::Organisation))
            .collect()
    }

    /// Whether the signer is `owner` or belongs to it.
    pub(super) fn acts_for(&self, owner: &Owner) -> bool {
        let member = self.membership.member(&self.sender);
        member.is_some_and(|member| owner.is_represented_by(member))
    }

    /// An account for text output, with control characters escaped.
    pub(super) fn show(&self, account: &Account) -> String {
        escape_inline(account.to_text(&self.membership).as_bytes())
    }

    /// Like [`Self::show`], for an owner.
    pub(super) fn show_owner(&self, owner: &Owner) -> String {
        escape_inline(owner.to_text(&self.membership).as_bytes())
    }

    /// Says that an account is not open, and how to open it.
    pub(super) fn no_account(&self, namespace: &Namespace, asset: &Name, account: &Account) -> (String, String) {
        let (shown, owner) = (self.show(account), self.show_owner(&account.owner));
        let hint = if account.owner.is_listed_in(&self.membership) {
            let (account, asset) = (shell_word(&shown), shell_word(&asset.to_string()));
            format!("{owner} can open it with `quipu asset open {account} --asset {asset} --namespace {namespace}`")
        } else {
            format!("no member or organisation is named {owner}; see `quipu member list`")
        };
        (format!("{shown} has no {asset} account"), hint)
    }
}

/// Quotes a user's text, if necessary, for a command in a hint.
pub(super) fn shell_word(text: &str) -> String {
    if text.chars().all(|it| it.is_alphanumeric() || "-_./:".contains(it)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
