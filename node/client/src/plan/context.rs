//! What a plan needs to know about a network: its membership, and the definitions of its assets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_crypto::id::{Height, TimeMs};
use quipu_crypto::key::PublicKey;
use quipu_ledger::asset::{Account, AssetDefinition};
use quipu_ledger::display::{escape_inline, quoted};
use quipu_ledger::governance::Level;
use quipu_ledger::members::Members;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Detail, Name, Owner};

use super::{DraftAction, PlanError};
use crate::client::{Assets, Client, wall_time};

/// Reads names as the membership defines them. Caches definitions, which never change, and issuers, which guards check.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AssetContext {
    /// The membership when the context was created. It decides which owner a name means.
    pub membership: Membership,
    /// The members that were in force then. An offline context takes them to be the listed ones.
    pub members: Members,
    /// The member for whom instructions are written.
    pub sender: PublicKey,
    /// The timeout of each read.
    pub timeout: Duration,
    /// Whether a freeze of only the debits replaces a full freeze with a warning, instead of being refused.
    pub allows_weaker_freeze: bool,
    /// `None` if the context is offline.
    pub(super) client: Option<Client>,
    /// The height of the block that holds `membership`.
    pub(super) membership_height: Height,
    /// Whether an earlier membership lists an unknown owner, for each one that was looked up.
    pub(super) former_owners: BTreeMap<Owner, bool>,
    /// The protocol level that was last read. The chain's level only rises, so it is at least this.
    level: Level,
    namespaces: BTreeMap<Namespace, Assets>,
    definitions: BTreeMap<(Namespace, Name), AssetDefinition>,
    /// The issuers who have taken over any of those assets.
    later_issuers: BTreeMap<(Namespace, Name), Account>,
    /// The assets that were read for an earlier transaction, and may have been taken over since.
    read_earlier: BTreeSet<(Namespace, Name)>,
}

impl AssetContext {
    /// Reads the current membership and the members in force.
    pub async fn online(client: &Client, sender: PublicKey, timeout: Duration) -> Result<Self, PlanError> {
        let (block, members) = client.reader(timeout).members().await?;
        Ok(Self {
            timeout,
            client: Some(client.clone()),
            membership_height: block.header().height,
            ..Self::of_members(members, sender)
        })
    }

    /// A context that reads nothing. It knows only `membership`, and the definitions given to [`Self::assume`].
    #[must_use]
    pub fn offline(membership: Membership, sender: PublicKey) -> Self {
        Self::of_members(Members::unedited(Arc::new(membership)), sender)
    }

    fn of_members(members: Members, sender: PublicKey) -> Self {
        Self {
            membership: Membership::clone(members.membership()),
            members,
            sender,
            timeout: Duration::ZERO,
            allows_weaker_freeze: false,
            client: None,
            membership_height: Height::ZERO,
            former_owners: BTreeMap::new(),
            level: Level::INITIAL,
            namespaces: BTreeMap::new(),
            definitions: BTreeMap::new(),
            later_issuers: BTreeMap::new(),
            read_earlier: BTreeSet::new(),
        }
    }

    /// Prepares the context for another transaction, in which an outdated issuer would fail its guard: it forgets the
    /// assets that were taken over.
    pub(super) fn forget_later_issuers(&mut self) {
        let taken_over = std::mem::take(&mut self.later_issuers);
        self.definitions.retain(|asset, _| !taken_over.contains_key(asset));
        self.read_earlier = self.definitions.keys().cloned().collect();
    }

    /// Reads whether an asset has been taken over since an earlier transaction. The first take-over fails no guard.
    pub(super) async fn reread_issuer(&mut self, namespace: &Namespace, asset: &Name) -> Result<(), PlanError> {
        if self.read_earlier.remove(&(namespace.clone(), asset.clone()))
            && !self.is_offline()
            && let Some(issuer) = self.assets(namespace).await?.later_issuer(asset, None).await?
        {
            self.assume_issuer(namespace, asset, issuer);
        }
        Ok(())
    }

    pub(super) const fn is_offline(&self) -> bool {
        self.client.is_none()
    }

    /// The reads of a namespace. Fails if it does not have the assets policy.
    pub async fn assets(&mut self, namespace: &Namespace) -> Result<Assets, PlanError> {
        let Some(client) = &self.client else {
            let text =
                "this instruction needs the asset's definition, a hold or a balance, which --offline cannot read";
            return Err(PlanError::invalid(
                text,
                "except for `post`, `void` and `accept-issuer`, the `quipu asset` commands work offline with --issuer, \
                 --decimals and --cap, as `quipu asset list` shows them",
            ));
        };
        if let Some(assets) = self.namespaces.get(namespace) {
            return Ok(assets.clone());
        }
        let assets = client.assets(namespace, self.timeout).await?;
        let assets = assets.ok_or_else(|| PlanError::WrongPolicy(namespace.clone()))?;
        self.namespaces.insert(namespace.clone(), assets.clone());
        Ok(assets)
    }

    /// An asset's definition. Fails if there is none.
    pub async fn definition(&mut self, namespace: &Namespace, asset: &Name) -> Result<AssetDefinition, PlanError> {
        if let Some(definition) = self.definitions.get(&(namespace.clone(), asset.clone())) {
            return Ok(definition.clone());
        }
        let assets = self.assets(namespace).await?;
        let (definition, later_issuer) = tokio::try_join!(assets.definition(asset), assets.later_issuer(asset, None))?;
        let definition = definition.ok_or_else(|| {
            let text = format!("there is no asset {asset} in namespace '{namespace}'");
            PlanError::refused(
                Detail::UnknownAsset,
                text,
                format!("`quipu asset list --namespace {namespace}` shows its assets"),
            )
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
    pub(super) async fn issuer(&mut self, namespace: &Namespace, asset: &Name) -> Result<Account, PlanError> {
        let first = self.definition(namespace, asset).await?.issuer;
        Ok(self.later_issuer(namespace, asset).unwrap_or(first))
    }

    /// Like [`Self::assume`], for an issuer who has taken the asset over.
    pub fn assume_issuer(&mut self, namespace: &Namespace, asset: &Name, issuer: Account) {
        self.later_issuers.insert((namespace.clone(), asset.clone()), issuer);
    }

    /// Fails below the protocol level of `action`, where the ledger would only call it malformed.
    pub(super) async fn require_level(&mut self, action: &DraftAction) -> Result<(), PlanError> {
        let Some(client) = self.client.as_ref().filter(|_| action.needs_level_4()) else {
            return Ok(());
        };
        let needs_level_6 = matches!(action, DraftAction::Allow(_) | DraftAction::Draw(..));
        let needed = if needs_level_6 { Level::APPLICATIONS } else { Level::PAYMENTS };
        if self.level < needed {
            self.level = client.governance(self.timeout).await?.level;
        }
        match self.level {
            level if needs_level_6 && level < Level::APPLICATIONS => Err(PlanError::LevelLacksAllowances(level)),
            level if level < Level::PAYMENTS => Err(PlanError::LevelTooLow(level)),
            _ => Ok(()),
        }
    }

    /// Uses `definition` without reading it. If it is wrong, the guards make the transaction fail.
    pub fn assume(&mut self, namespace: &Namespace, asset: &Name, definition: AssetDefinition) {
        self.definitions.insert((namespace.clone(), asset.clone()), definition);
    }

    /// The time `duration` from now, by this machine's clock or by the chain's if that is ahead.
    pub(super) async fn time_after(&self, duration: Duration) -> TimeMs {
        let chain_time = match &self.client {
            Some(client) => client.chain_time(self.timeout).await,
            None => None,
        };
        let start = wall_time().max(chain_time.unwrap_or_default());
        start.plus(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
    }

    /// Reads `OWNER[/LABEL]`. Without a text, returns the signer's own account.
    pub fn account(&self, text: Option<&str>) -> Result<Account, PlanError> {
        let Some(text) = text else {
            let owner = self.signer()?;
            let label = None;
            return Ok(Account { owner, label });
        };
        Account::parse(text, &self.membership)
            .map_err(|error| PlanError::invalid(format!("the account {} is invalid: {error}", quoted(text)), ""))
    }

    /// The member who signs.
    pub(super) fn signer(&self) -> Result<Owner, PlanError> {
        let member = self.members.get(&self.sender).ok_or_else(|| {
            PlanError::invalid(
                "the key is not that of a known member, so it has no default account",
                "name the account; --offline knows only the members of the genesis",
            )
        })?;
        Ok(Owner::Member(Name::new(member.name.as_str())?))
    }

    /// The signer and its organisation.
    pub(super) fn represented(&self) -> Vec<Owner> {
        let member = self.members.get(&self.sender);
        let organisation = member.and_then(|it| Name::new(it.organisation.as_str()).ok());
        self.signer().into_iter().chain(organisation.map(Owner::Organisation)).collect()
    }

    /// Whether the signer is `owner` or belongs to it.
    pub fn acts_for(&self, owner: &Owner) -> bool {
        let member = self.members.get(&self.sender);
        member.is_some_and(|member| owner.is_represented_by(member))
    }

    /// An account for text output, with control characters escaped.
    pub(super) fn show(&self, account: &Account) -> String {
        escape_inline(account.to_text(&self.membership).as_bytes())
    }

    /// An owner for text output, with control characters escaped.
    pub fn show_owner(&self, owner: &Owner) -> String {
        escape_inline(owner.to_text(&self.membership).as_bytes())
    }

    /// Says that an account is not open, and how to open it.
    pub fn no_account(&self, namespace: &Namespace, asset: &Name, account: &Account) -> (String, String) {
        let shown = self.show(account);
        let owner = self.show_owner(&account.owner);
        let hint = if self.members.includes(&account.owner) {
            let account = shell_word(&shown);
            let asset = shell_word(&asset.to_string());
            format!("{owner} can open it with `quipu asset open {account} --asset {asset} --namespace {namespace}`")
        } else if self.is_listed(&account.owner) {
            format!("{}; see `quipu member list`", self.departure(&account.owner))
        } else {
            format!("no member or organisation is named {owner}; see `quipu member list`")
        };
        (format!("{shown} has no {asset} account"), hint)
    }
}

/// Quotes a user's text, if necessary, for a command in a hint.
#[must_use]
pub fn shell_word(text: &str) -> String {
    if text.chars().all(|it| it.is_alphanumeric() || "-_./:".contains(it)) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
