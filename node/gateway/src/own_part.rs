//! A caller's *own part* of the namespaces that it shares with rivals: its member's keys and accounts.
//!
//! Whether an operation is the caller's own follows from its bytes, its namespace's policy and the member's name. So the
//! answer is the same at every height, and tells nothing about the state.

mod classify;

use std::sync::Arc;
use std::time::{Duration, Instant};

use quipu_client::plan::{DraftAction, Step};
use quipu_client::protocol::{Consistency, Rejection};
use quipu_client::rules::RulesError;
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Name, Policy};
use quipu_node::server::Problem;
use tokio::time::timeout;

pub(crate) use self::classify::{Division, Relation};
use self::classify::{classify, may_send};
use crate::auth::{Caller, FORBIDDEN};
use crate::config::Access;
use crate::member::{LOCAL_LOOKUP_WAIT, Layout, Member};
use crate::reply::unavailable;
use crate::write::Write;
use crate::{hosted, scope};

/// How long the gateway relies on a namespace not being private. Until then, the caller sees the hashes of its own keys.
const MAX_RULES_AGE: Duration = Duration::from_secs(10);

/// The scope of a caller that has `own`, for one request or stream.
#[derive(Clone)]
pub(crate) struct OwnPart {
    caller: Caller,
    connection: Arc<Member>,
    name: Name,
    is_local: bool,
}

impl OwnPart {
    /// `None` if the caller has only whole namespaces. Its key's name is from a read that began after `since`.
    pub(crate) async fn of(caller: &Caller, connection: &Arc<Member>, since: Instant) -> Result<Option<Self>, Problem> {
        Self::read(caller, connection, since, Consistency::Linearizable).await
    }

    /// Like [`Self::of`]. A local read must work without a leader, so it relies on what was last known if none answers.
    pub(crate) async fn read(
        caller: &Caller,
        connection: &Arc<Member>,
        since: Instant,
        consistency: Consistency,
    ) -> Result<Option<Self>, Problem> {
        if caller.own().is_empty() {
            return Ok(None);
        }
        let is_local = consistency == Consistency::Local;
        let name = match caller.hosted_member() {
            Some(name) => name.to_owned(),
            None => {
                let known = is_local.then(|| hosted::last_name(connection)).flatten();
                let name = or_known(Box::pin(hosted::name_in_force(connection, since)), known.map(Some));
                name.await?.ok_or(Rejection::UnknownMember)?
            }
        };
        let name = classify::part_name(name);
        let name = name.ok_or_else(|| forbidden("a member whose name has a slash has no own part".to_owned()))?;
        Ok(Some(Self { caller: caller.clone(), connection: Arc::clone(connection), name, is_local }))
    }

    pub(crate) fn name(&self) -> &str {
        self.name.as_str()
    }

    /// What all of the caller's keys begin with.
    pub(crate) fn prefix(&self) -> String {
        format!("{}/", self.name())
    }

    /// An owner or an account as a node must get it, if it is the member's. A bare name could mean an organisation.
    pub(crate) fn qualified(&self, account: &str) -> Result<String, Problem> {
        let bare = account.strip_prefix("member:").unwrap_or(account);
        if bare.split('/').next() != Some(self.name()) {
            return Err(self.foreign());
        }
        Ok(format!("member:{bare}"))
    }

    /// The refusal of all that is not in the part. It is the same whether or not that exists.
    pub(crate) fn foreign(&self) -> Problem {
        let name = self.name();
        forbidden(format!(
            "in a shared namespace, {} may use only the keys that begin with '{name}/', and may read, open, close and \
             transfer from only the accounts of member:{name}",
            self.caller.id()
        ))
    }

    /// How `namespace` is divided. `None` unless the caller has an own part of it, or of the one whose balances it holds.
    pub(crate) async fn division(&self, namespace: &Namespace) -> Result<Option<Division>, Problem> {
        let parent = scope::parent_of(namespace);
        let parent_policy = match &parent {
            Some((parent, _)) if self.caller.shares(parent) || self.caller.shares(namespace) => {
                self.layout(parent).await?.policy
            }
            _ => None,
        };
        let parent = parent.filter(|(_, policy)| parent_policy == Some(*policy));
        if parent.as_ref().is_some_and(|(parent, policy)| *policy == Policy::Assets && self.caller.shares(parent)) {
            return Ok(Some(Division::Balances));
        }
        if !self.caller.shares(namespace) {
            return Ok(None);
        }
        let is_markers = self.connection.markers().is_some_and(|markers| markers.namespace() == namespace);
        if parent.is_some() || is_markers || namespace.as_str() == SYSTEM_NAMESPACE {
            return Ok(Some(Division::Impossible("holds the records of other namespaces")));
        }
        let layout = self.layout(namespace).await?;
        let is_private = self.connection.is_private(namespace, Instant::now(), MAX_RULES_AGE);
        let is_private = or_known(is_private, layout.was_private().filter(|_| self.is_local));
        Ok(Some(match layout.policy {
            _ if layout.shards.is_some() => Division::Impossible("is sharded"),
            Some(Policy::Assets) => Division::Instructions,
            _ if is_private.await? => Division::Impossible("is private"),
            None | Some(Policy::WriteOnce) => Division::Keys,
            Some(_) => Division::Impossible("has the policy `owned`"),
        }))
    }

    async fn layout(&self, namespace: &Namespace) -> Result<Layout, Problem> {
        let known = self.is_local.then(|| self.connection.last_layout(namespace)).flatten();
        or_known(self.connection.layout(namespace, Access::Read), known).await
    }

    /// Like [`Self::division`], but fails with 403 if the namespace cannot be divided.
    pub(crate) async fn usable_division(&self, namespace: &Namespace) -> Result<Option<Division>, Problem> {
        match self.division(namespace).await? {
            Some(Division::Impossible(reason)) => {
                Err(forbidden(format!("the namespace {namespace} {reason}, so no caller has an own part of it")))
            }
            division => Ok(division),
        }
    }

    /// What `operation` is to the caller. All of a whole namespace is its own.
    pub(crate) async fn relation(&self, operation: &Operation) -> Result<Relation, Problem> {
        let described = classify::described_namespace(operation);
        let namespace = described.as_ref().unwrap_or(operation.namespace());
        let relation = match self.division(namespace).await? {
            Some(Division::Impossible(_)) => return Ok(Relation::Foreign),
            Some(division) => classify(&self.name, division, operation),
            None if scope::includes(&self.connection, &self.caller, namespace).await? => Relation::Own,
            None => return Ok(Relation::Foreign),
        };
        Ok(if described.is_some() { Relation::Common } else { relation })
    }

    /// Fails with 403 unless the caller may send `operation`. Conditions count too, because an outcome shows whether a
    /// guessed value is right.
    pub(crate) async fn require_sendable(&self, operation: &Operation) -> Result<(), Problem> {
        self.caller.require_access(Access::Write)?;
        let described = classify::described_namespace(operation);
        let namespace = described.as_ref().unwrap_or(operation.namespace());
        match self.usable_division(namespace).await? {
            Some(division) if described.is_some() || may_send(&self.name, division, operation) => Ok(()),
            Some(_) => Err(self.foreign()),
            None => scope::require_unsharded(&self.connection, &self.caller, namespace).await,
        }
    }

    /// Checks a request before it is planned, which reads the state. It makes each account say that it is a member's, or
    /// the planner would read those of an organisation with the same name.
    pub(crate) async fn restrict_steps(&self, steps: &mut [Step]) -> Result<(), Problem> {
        self.caller.require_access(Access::Write)?;
        for step in steps {
            if let Some(operation) = step.operation() {
                self.require_sendable(operation).await?;
                continue;
            }
            let namespace = step.namespace().clone();
            let Some(division) = self.usable_division(&namespace).await? else {
                scope::require_unsharded(&self.connection, &self.caller, &namespace).await?;
                continue;
            };
            let account = match step {
                Step::Instruction(draft) if division == Division::Instructions => match &mut draft.action {
                    DraftAction::Open(_, account) | DraftAction::Close(_, account) => account,
                    DraftAction::Transfer(payment) => &mut payment.from,
                    _ => return Err(self.foreign()),
                },
                _ => return Err(self.foreign()),
            };
            *account = account.as_deref().map(|text| self.qualified(text)).transpose()?;
        }
        Ok(())
    }

    /// Checks a planned write, and declares the keys that its rules read. The ledger lets them read no others.
    pub(crate) async fn restrict_write(&self, mut write: Write) -> Result<Write, Problem> {
        for operation in &write.operations {
            self.require_sendable(operation).await?;
        }
        let ledger = self.connection.ledgers.first();
        let sender = ledger.signer().public();
        let reads = ledger.client.declare_reads_with_memo(sender, &write.operations, &write.memo, ledger.timeout);
        let reads = match Box::pin(reads).await {
            Ok(reads) => reads,
            // Delivery refuses it.
            Err(RulesError::PlainValue(_)) => Vec::new(),
            Err(RulesError::Read(error)) => return Err(unavailable(error.to_string())),
            // The cause may depend on a foreign value.
            Err(_) => return Err(scope::foreign_read(&self.caller, None)),
        };
        for read in &reads {
            if self.relation(read).await? == Relation::Foreign {
                return Err(scope::foreign_read(&self.caller, Some(read)));
            }
        }
        write.operations.extend(reads);
        write.has_reads = true;
        Ok(write)
    }
}

/// The result of `lookup`, or `known` if there is such an earlier result and the lookup is slow.
async fn or_known<T>(lookup: impl Future<Output = Result<T, Problem>>, known: Option<T>) -> Result<T, Problem> {
    match known {
        Some(known) => timeout(LOCAL_LOOKUP_WAIT, lookup).await.unwrap_or(Ok(known)),
        None => lookup.await,
    }
}

fn forbidden(detail: String) -> Problem {
    Problem::new(FORBIDDEN, detail)
}
