//! The protocol level and the policies of a chain, and the requests that change them.
//!
//! Both are records in the system namespace, so the state digest, proofs and snapshots cover them. A request needs as
//! many approvals as a membership change, travels as the value of a put, and takes effect from the next block.
//!
//! | Key | Value | Written by |
//! | --- | --- | --- |
//! | `level/1` | An approved [`Upgrade`] | A put |
//! | `request/` and 20 digits | An approved [`GovernanceRequest`] with that sequence number | A put |
//! | `policy/NAME` | The [`Policy`] of the namespace `NAME` | Execution |
//! | `link/NETWORK`, `contact/NETWORK` | A [`Link`](crate::link::Link) and its contact | Puts that follow a request |
//! | `linked` | Nothing. It shows that writes must check for locks. | A put that follows a request |
//! | `controls/NAME` | Nothing. It allows freezes and ordered transfers in `NAME`. | A put that follows a request |
//! | `rules/NAME` | The [`RuleList`] of `NAME` | A put that follows a request |
//! | `delegations` | The organisations that may edit their own [`members`](crate::members) | A put that follows a request |
//!
//! The rules and encodings of a level never change, because chains have been executed by them.

mod request;
mod upgrades;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(crate) use self::request::is_approved_request;
pub use self::request::{Approved, GovernanceAction, GovernanceRequest, REQUEST_PREFIX, Upgrade};
pub(crate) use self::upgrades::is_unapproved_upgrade;
pub use self::upgrades::{UpgradeVerdict, may_be_upgrade};
use crate::applications::link::LINKED_KEY;
use crate::applications::members::{MemberEdit, MemberRecords};
use crate::applications::policy::Policy;
use crate::applications::rule_list::RuleList;
use crate::applications::shard::ShardRecord;
pub use crate::chain::level::Level;
use crate::chain::membership::Membership;
use crate::chain::operation::{Namespace, Operation};
use crate::chain::state::{PriorValue, StateKey};
#[cfg(feature = "store")]
pub(crate) use crate::chain::system::POLICY_PREFIX;
use crate::chain::system::system_key;
pub use crate::chain::system::{SYSTEM_NAMESPACE, policy_key, system_namespace};

/// The start of the key of every upgrade.
pub(crate) const LEVEL_PREFIX: &str = "level/";

/// The level and the policies that are in force for a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Governance {
    level: Level,
    /// Permanently false once a membership has listed the system namespace at level 0. Members could then write any
    /// bytes under its keys, which a later level would mistake for records.
    is_upgradable: bool,
    namespaces: BTreeMap<Namespace, NamespaceKind>,
    pub(crate) links: LinkState,
    /// The namespaces that have a rule list. The lists themselves are read from the state.
    pub(crate) with_rules: BTreeSet<Namespace>,
    member_records: Arc<MemberRecords>,
}

/// What links add to the rules of ordinary transactions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LinkState {
    /// Permanently true once the ledger has had a link.
    pub(crate) is_linked: bool,
    /// The namespaces that are spread over several ledgers.
    pub(crate) sharded: BTreeSet<Namespace>,
}

/// What a namespace is, if it is not an ordinary one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NamespaceKind {
    System,
    WriteOnce,
    Owned {
        owners: Namespace,
    },
    Assets {
        balances: Namespace,
    },
    /// The companion of an owned namespace.
    Owners {
        of: Namespace,
    },
    /// The companion of an assets namespace.
    Balances {
        of: Namespace,
    },
}

impl Governance {
    /// The governance of a new chain with this membership in its genesis.
    #[must_use]
    pub fn genesis(membership: &Membership) -> Self {
        let mut governance = Self {
            level: Level::INITIAL,
            is_upgradable: true,
            namespaces: BTreeMap::new(),
            links: LinkState::default(),
            with_rules: BTreeSet::new(),
            member_records: Arc::default(),
        };
        governance.on_membership(membership);
        governance
    }

    /// The governance of a chain that was upgraded to `level`, without its policies.
    #[cfg(feature = "store")]
    pub(crate) fn upgraded(level: Level) -> Self {
        Self {
            level,
            is_upgradable: true,
            namespaces: BTreeMap::from([(system_namespace(), NamespaceKind::System)]),
            links: LinkState::default(),
            with_rules: BTreeSet::new(),
            member_records: Arc::default(),
        }
    }

    /// Rebuilds a governance from what its accessors return.
    pub(crate) fn restore(level: Level, is_upgradable: bool, policies: &[(Namespace, Policy)]) -> Self {
        let mut governance = Self {
            level: Level::INITIAL,
            is_upgradable,
            namespaces: BTreeMap::new(),
            links: LinkState::default(),
            with_rules: BTreeSet::new(),
            member_records: Arc::default(),
        };
        if level > Level::INITIAL {
            governance.on_upgrade(level);
        }
        for (namespace, policy) in policies {
            governance.on_policy(namespace, *policy);
        }
        governance
    }

    /// As much of a chain's governance as a trial execution of `operations` needs. `level` and `policies` are the
    /// chain's, and `read` gives the values of keys. They show whether it has links, and which of the operations' namespaces
    /// have shards or rules. From level 8 on, add the chain's [member records](Self::with_member_records).
    ///
    /// # Errors
    /// If `read` fails.
    pub fn for_operations<E>(
        level: Level,
        policies: &[(Namespace, Policy)],
        operations: &[Operation],
        read: impl FnOnce(&[StateKey]) -> Result<Vec<Option<PriorValue>>, E>,
    ) -> Result<Self, E> {
        let mut governance = Self::restore(level, true, policies);
        // At level 0, the records may be ordinary data.
        if level == Level::INITIAL {
            return Ok(governance);
        }
        let mut namespaces = BTreeSet::from_iter(operations.iter().map(Operation::namespace).cloned());
        // The rules of an owned namespace also check the writes in its companion.
        namespaces.extend(operations.iter().filter_map(|operation| Policy::base_of(operation.namespace())));
        let mut keys = vec![system_key(LINKED_KEY.as_bytes())];
        for namespace in &namespaces {
            keys.extend([system_key(&ShardRecord::key(namespace)), system_key(&RuleList::key(namespace))]);
        }
        let mut records = read(&keys)?.into_iter();
        let mut next_exists = || records.next().flatten().is_some();
        governance.links.is_linked = next_exists();
        for namespace in namespaces {
            if next_exists() {
                governance.links.sharded.insert(namespace.clone());
            }
            if next_exists() {
                governance.with_rules.insert(namespace);
            }
        }
        Ok(governance)
    }

    /// This governance with these delegations and replaced keys.
    #[must_use]
    pub fn with_member_records(self, member_records: Arc<MemberRecords>) -> Self {
        Self { member_records, ..self }
    }

    /// The delegations and the replaced keys, from which the [members in force](crate::members::Members) follow.
    #[must_use]
    pub const fn member_records(&self) -> &Arc<MemberRecords> {
        &self.member_records
    }

    /// The chain's protocol level.
    #[must_use]
    pub const fn level(&self) -> Level {
        self.level
    }

    /// False if a membership listed the system namespace while the level was 0. Such a chain stays at level 0.
    #[must_use]
    pub const fn is_upgradable(&self) -> bool {
        self.is_upgradable
    }

    /// Whether the ledger has ever had a link. Only then can a key be locked, and writes check for that.
    #[must_use]
    pub const fn is_linked(&self) -> bool {
        self.links.is_linked
    }

    /// Whether any namespace is spread over several ledgers.
    #[must_use]
    pub fn is_shard(&self) -> bool {
        !self.links.sharded.is_empty()
    }

    /// Whether `namespace` is spread over several ledgers.
    #[must_use]
    pub fn is_sharded(&self, namespace: &Namespace) -> bool {
        self.links.sharded.contains(namespace)
    }

    /// Whether `namespace` has a list of application rules, which may be empty.
    #[must_use]
    pub fn has_rules(&self, namespace: &Namespace) -> bool {
        self.with_rules.contains(namespace)
    }

    /// Every namespace that [has rules](Self::has_rules), sorted by name.
    pub fn namespaces_with_rules(&self) -> impl Iterator<Item = &Namespace> {
        self.with_rules.iter()
    }

    /// The policy of `namespace`, if it has one.
    #[must_use]
    pub fn policy(&self, namespace: &Namespace) -> Option<Policy> {
        match self.kind(namespace)? {
            NamespaceKind::WriteOnce => Some(Policy::WriteOnce),
            NamespaceKind::Owned { .. } => Some(Policy::Owned),
            NamespaceKind::Assets { .. } => Some(Policy::Assets),
            NamespaceKind::System | NamespaceKind::Owners { .. } | NamespaceKind::Balances { .. } => None,
        }
    }

    /// Every namespace that has a policy, sorted by name.
    pub fn policies(&self) -> impl Iterator<Item = (&Namespace, Policy)> {
        let namespaces = self.namespaces.keys();
        namespaces.filter_map(|namespace| Some((namespace, self.policy(namespace)?)))
    }

    /// `None` for an ordinary namespace. At level 0, every namespace is one.
    pub(crate) fn kind(&self, namespace: &Namespace) -> Option<&NamespaceKind> {
        self.namespaces.get(namespace)
    }

    pub(crate) fn on_membership(&mut self, membership: &Membership) {
        if self.level == Level::INITIAL && membership.rights(&system_namespace()).is_some() {
            self.is_upgradable = false;
        }
    }

    pub(crate) fn on_upgrade(&mut self, level: Level) {
        self.level = self.level.max(level);
        self.namespaces.insert(system_namespace(), NamespaceKind::System);
    }

    /// Whether a transaction with these operations changes the governance if it is applied at this level.
    pub(crate) fn is_changed_by(&self, operations: &[Operation]) -> bool {
        let is_edit = || self.level >= Level::OWN_MEMBERS && MemberEdit::has_shape(operations);
        self.level >= Level::POLICIES && GovernanceRequest::of(operations).is_some() || is_edit()
    }

    /// Takes account of an applied transaction that [changes the governance](Self::is_changed_by).
    pub(crate) fn on_applied(&mut self, operations: &[Operation]) {
        match GovernanceRequest::of(operations).map(|request| request.action) {
            Some(GovernanceAction::SetDelegations(_)) | None => self.on_member_records(operations),
            Some(GovernanceAction::SetPolicy(namespace, policy)) => self.on_policy(&namespace, policy),
            Some(GovernanceAction::Link(..)) => self.links.is_linked = true,
            Some(GovernanceAction::Shard(namespace, ..)) => self.links.sharded.extend([namespace]),
            Some(GovernanceAction::SetRules(namespace, _)) => self.with_rules.extend([namespace]),
            _ => {}
        }
    }

    fn on_member_records(&mut self, operations: &[Operation]) {
        // Cloning keeps the `Arc` of the old records apart, by which their holders notice the change.
        let mut records = MemberRecords::clone(&self.member_records);
        for operation in operations.iter().filter(|_| self.level >= Level::OWN_MEMBERS) {
            if let Operation::Put { key, value, .. } = operation {
                // The other puts of the transaction are no such records, and change nothing.
                let _ = records.insert(key, value);
            }
        }
        self.member_records = Arc::new(records);
    }

    pub(crate) fn on_policy(&mut self, namespace: &Namespace, policy: Policy) {
        let of = namespace.clone();
        let kind = match (policy, policy.companion(namespace)) {
            (Policy::Owned, Some(owners)) => {
                self.namespaces.insert(owners.clone(), NamespaceKind::Owners { of });
                NamespaceKind::Owned { owners }
            }
            (Policy::Assets, Some(balances)) => {
                self.namespaces.insert(balances.clone(), NamespaceKind::Balances { of });
                NamespaceKind::Assets { balances }
            }
            // A name that allows a policy has room for its companion.
            (Policy::WriteOnce | Policy::Owned | Policy::Assets, _) => NamespaceKind::WriteOnce,
        };
        self.namespaces.insert(namespace.clone(), kind);
    }
}

/// The key in the system namespace of the upgrade to `level`.
pub(crate) fn level_key(level: Level) -> Vec<u8> {
    format!("{LEVEL_PREFIX}{level}").into_bytes()
}
