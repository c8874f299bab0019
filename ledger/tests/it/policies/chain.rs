//! A chain in memory that executes every block both serially and in parallel, and checks the state digest after each.

use std::convert::Infallible;

use quipu_crypto::id::{Term, TimeMs};
use quipu_crypto::lthash::LtHash;
use quipu_ledger::block::{Block, HEADER_VERSION};
use quipu_ledger::execute::{Effects, ExecuteError, Sequential, execute_governed};
use quipu_ledger::governance::{Approved, Governance, GovernanceAction, GovernanceRequest, Level, Upgrade};
use quipu_ledger::membership::{Grant, Membership};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::{Detail, Policy};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::rules::ChainTip;
use quipu_ledger::state::StateKey;
use quipu_ledger::transaction::SignedTransaction;

use crate::fixture;
use crate::generated::chain::{approve_request, approve_upgrade, grant};
use crate::generated::maps::Maps;
pub use crate::generated::names::*;
use crate::generated::threads::Threads;

/// The outcome of a transaction, with the detail of a failure.
pub type Verdict = Result<(), (Reason, Option<Detail>)>;

/// The verdict on a transaction whose first operation a policy refuses.
pub fn refused(detail: Detail) -> Verdict {
    refused_at(0, detail)
}

/// The same for any operation. Missing authority is `not_permitted`, and every other cause `requirement_failed`.
pub fn refused_at(operation: u32, detail: Detail) -> Verdict {
    let reason = match detail.code() {
        "read_only" | "no_owner" | "not_owner" | "not_approved" | "wrong_network" | "no_controls" => {
            Reason::NotPermitted { operation }
        }
        _ => Reason::RequirementFailed { operation },
    };
    Err((reason, Some(detail)))
}

pub struct Chain {
    pub maps: Maps,
    /// Tests change it directly, as if a membership block had.
    pub membership: Membership,
    pub governance: Governance,
    pub tip: ChainTip,
    state_hash: LtHash,
    nonce: u64,
}

impl Chain {
    pub fn new(format: u8) -> Self {
        let mut membership = fixture::membership(1);
        let carol = membership.members.iter_mut().find(|member| member.name == "carol");
        carol.unwrap().organisation = "org-1".to_owned();
        let tip = ChainTip::genesis(&fixture::genesis_in(format, 1, membership.clone())).unwrap();
        Self {
            maps: Maps::default(),
            governance: Governance::genesis(&membership),
            membership,
            tip: tip.check(&fixture::opening(&tip, Term(1), 0, &[0])).unwrap(),
            state_hash: LtHash::new(),
            nonce: 0,
        }
    }

    pub fn upgraded(format: u8) -> Self {
        let mut chain = Self::new(format);
        assert_eq!(chain.send(CAROL, [chain.upgrade(1).to_put()]), Ok(()));
        chain
    }

    /// A chain in which everyone may write in `cash` (assets), `deeds` (owned) and `notary` (write-once).
    pub fn with_policies(format: u8) -> Self {
        let mut chain = Self::upgraded(format);
        let policies = [("cash", Policy::Assets), ("deeds", Policy::Owned), ("notary", Policy::WriteOnce)];
        for (sequence, (space, policy)) in (0..).zip(policies) {
            assert_eq!(chain.send(CAROL, [chain.set_policy(sequence, space, policy).to_put()]), Ok(()));
            chain.grant(space, &[Grant::Everyone]);
        }
        chain
    }

    pub fn grant(&mut self, space: &str, writers: &[Grant]) {
        grant(&mut self.membership, space, writers);
    }

    /// The time of the next block.
    pub fn next_time(&self) -> TimeMs {
        self.tip.header().time.plus(1_000)
    }

    pub fn upgrade(&self, level: u32) -> Approved<Upgrade> {
        self.upgrade_with(|upgrade| upgrade.level = Level(level))
    }

    pub fn upgrade_with(&self, change: impl FnOnce(&mut Upgrade)) -> Approved<Upgrade> {
        let mut request =
            Upgrade { network: self.tip.network(), level: Level::POLICIES, expires_at: self.next_time().plus(600_000) };
        change(&mut request);
        approve_upgrade(request)
    }

    pub fn set_policy(&self, sequence: u64, space: &str, policy: Policy) -> Approved<GovernanceRequest> {
        self.request(sequence, GovernanceAction::SetPolicy(namespace(space), policy))
    }

    pub fn request(&self, sequence: u64, action: GovernanceAction) -> Approved<GovernanceRequest> {
        let request = GovernanceRequest {
            network: self.tip.network(),
            sequence,
            expires_at: self.next_time().plus(600_000),
            action,
        };
        approve_request(request)
    }

    pub fn sign(&mut self, sender: u8, operations: impl Into<Vec<Operation>>) -> SignedTransaction {
        self.sign_expiring(sender, 30_000, operations)
    }

    pub fn sign_expiring(
        &mut self,
        sender: u8,
        lifetime_ms: u64,
        operations: impl Into<Vec<Operation>>,
    ) -> SignedTransaction {
        self.nonce += 1;
        let expires_at = self.next_time().plus(lifetime_ms);
        fixture::transaction(self.tip.network(), sender, self.nonce, expires_at, operations.into())
    }

    pub fn next_block(&self, transactions: Vec<SignedTransaction>) -> Block {
        fixture::next(&self.tip, fixture::transactions_of(transactions))
    }

    /// Executes a block with one transaction.
    pub fn send(&mut self, sender: u8, operations: impl Into<Vec<Operation>>) -> Verdict {
        let transaction = self.sign(sender, operations);
        self.run(vec![transaction]).remove(0)
    }

    pub fn run(&mut self, transactions: Vec<SignedTransaction>) -> Vec<Verdict> {
        let block = self.next_block(transactions);
        self.tip = self.tip.check(&block).unwrap();
        self.execute(&block).unwrap()
    }

    pub fn execute(&mut self, block: &Block) -> Result<Vec<Verdict>, ExecuteError<Infallible>> {
        let membership = &self.membership;
        let governance = &self.governance;
        let governed = execute_governed(&Sequential, &self.maps, block, membership, governance)?;
        assert_eq!(execute_governed(&Threads(3), &self.maps, block, membership, governance)?, governed);
        let effects = Effects { changes: governed.all_changes(), ..governed.effects.clone() };
        assert!(effects.changes.is_sorted_by(|a, b| a.key < b.key));
        self.maps.take(block, &effects);

        self.state_hash.combine(&effects.difference);
        let mut expected = LtHash::new();
        for (key, stored) in &self.maps.state {
            StateKey::from_bytes(key.as_bytes()).unwrap();
            expected.add_element(&block.header().digesting().element(key, stored.as_ref()));
        }
        assert_eq!(self.state_hash.digest(), expected.digest());

        let detail = |position| governed.details.iter().find(|(at, _)| *at == position).map(|(_, detail)| *detail);
        let verdicts = (0..).zip(&effects.results).map(|(position, result)| match result.outcome {
            Outcome::Applied => Ok(()),
            Outcome::Failed(reason) => Err((reason, detail(position))),
        });
        let verdicts = verdicts.collect();
        if let Some(next) = governed.governance {
            self.governance = next;
        }
        Ok(verdicts)
    }

    pub fn value(&self, space: &str, key: &[u8]) -> Option<&[u8]> {
        let stored = self.maps.state.get(&StateKey::new(&namespace(space), key))?;
        Some(&stored.value)
    }
}

impl Default for Chain {
    fn default() -> Self {
        Self::with_policies(HEADER_VERSION)
    }
}
