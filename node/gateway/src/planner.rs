//! How requests become transactions. The program that runs the gateway opens the keys, and gives each a [`Planner`].

mod member;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quipu_client::linked::Ledgers;
use quipu_client::plan::Step;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Name;

pub use self::member::MemberPlanner;

/// Opens a key as the configuration names it, or says why it cannot. It may block, but contacts no node.
pub type Connect = Arc<dyn Fn(&str) -> Result<Box<dyn Planner>, String> + Send + Sync>;

/// Turns requests into transactions of one member. [`MemberPlanner`] implements it.
pub trait Planner: Send + Sync {
    /// The member's connections and signer.
    fn ledgers(&self) -> &Ledgers;

    /// Parses operations, without any I/O. `namespace` is that of the operations that name none.
    ///
    /// # Errors
    /// A message for the caller.
    fn parse(&self, source: Source<'_>, namespace: &Namespace) -> Result<Box<dyn Draft + '_>, String>;
}

/// Operations in the JSON of `quipu tx apply`.
pub enum Source<'a> {
    /// An object with the list in its field `operations`.
    List(&'a [u8]),
    /// A single operation.
    One(serde_json::Value),
}

/// Operations as the caller wrote them.
pub trait Draft: Send + Sync {
    /// The namespaces that they name.
    fn namespaces(&self) -> BTreeSet<Namespace>;

    /// The parsed operations, for the gateway to check and change before they are planned. Without them, a caller with
    /// an own part cannot write.
    fn steps_mut(&mut self) -> Option<&mut [Step]> {
        None
    }

    /// Resolves accounts, amounts and holds, and adds the claims and guards that the namespaces' policies need.
    fn plan<'a>(&'a self, options: PlanOptions<'a>) -> BoxFuture<'a, Result<Planned, PlanError>>;

    /// What the caller should know once the last plan has been applied, such as that a revocation has ended nothing.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
}

/// What a plan depends on, apart from the operations.
pub struct PlanOptions<'a> {
    /// Those of the draft's namespaces that have the policy `owned`.
    pub owned: Vec<Namespace>,
    /// Who gets the keys there that have no owner yet, if not the member.
    pub owner: Option<String>,
    /// The id for the instruction at an index, if that has none.
    pub default_id: &'a (dyn Fn(usize) -> Option<Name> + Sync),
    /// Whether the transaction has a memo, which a forced transfer needs.
    pub has_memo: bool,
}

/// Operations that are ready to be signed.
pub struct Planned {
    /// The operations of the transaction.
    pub operations: Vec<Operation>,
    /// For each of them, its index in the request. `None` or absent for a claim or a guard.
    pub origins: Vec<Option<u32>>,
}

/// Why a draft has no plan.
#[derive(Debug)]
pub enum PlanError {
    /// The request is invalid.
    Invalid(String),
    /// The ledger would refuse it with this code.
    Refused(&'static str, String),
    /// The key is not a member's.
    NotAMember,
    /// The ledger could not be read.
    Unavailable(String),
}
