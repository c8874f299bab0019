//! Ledgers at level 4, and random traffic with intents on a ledger that is upgraded to it.

use quipu_ledger::asset::AssetAction;
use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::intent::{Decision, Intent};
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::step::{Authority, Step};

use super::{Ledger, Verdict, intent, leg, pay, signed};
use crate::generated::chain::instruct;
use crate::generated::level_4::refund;
use crate::generated::names::{ALICE, BOB, CAROL, member, namespace};
use crate::generated::traffic::Traffic;

impl Ledger {
    /// Upgrades to level 4, and allows controls in `cash`.
    pub fn allow_controls(&mut self) {
        self.upgrade(Level::PAYMENTS);
        assert_eq!(self.approve(GovernanceAction::AllowControls(namespace("cash"))), Ok(()));
    }

    /// An instruction in EUR, under an id of `sender` that is unused until the next block.
    pub fn instruction(&self, sender: u8, action: AssetAction) -> Operation {
        let owner = member(["alice", "bob", "carol"][usize::from(sender)]);
        instruct(owner, &self.chain.height().to_string(), "EUR", action)
    }

    /// Sends such an instruction in a block of its own.
    pub fn act(&mut self, sender: u8, action: AssetAction) -> Verdict {
        self.send(sender, [self.instruction(sender, action)])
    }

    /// Commits every open intent by the administrators' request, which needs no proof. That must leave no lock.
    #[track_caller]
    pub fn commit_open_intents(&mut self) {
        for open in self.open_intents() {
            let (intent, decision) = (open.intent, Decision::Commit);
            let request = self.request(0, GovernanceAction::EndIntent(intent.id(), decision));
            let authority = Authority::Request(self.chain.next_sequence());
            let finish = self.operations(&Step::Finish {
                intent,
                decision,
                authority,
            });
            assert_eq!(self.run([(CAROL, request), (CAROL, finish)]), [Ok(()); 2]);
        }
        assert_eq!(self.lock_count(), 0);
    }

    /// A linked ledger that gets random actions of all levels: at level 3, at level 4, and then for `rounds` rounds
    /// with controls. It also has refunds of a transfer and of an intent's payment from before the upgrade.
    pub fn with_random_payments(seed: u64, rounds: usize) -> Self {
        let (mut ledger, home, mut traffic) = (Self::new((seed % 2) as u8), Self::founded(2), Traffic::new(seed));
        (traffic.is_upgraded, traffic.has_level_4_actions) = (true, true);
        assert_eq!(ledger.approve(home.link_action()), Ok(()));
        let mut local = intent(&ledger, [leg(&ledger, CAROL, [pay("in-intent", "carol", "alice", 9)])]).intent;
        local.nonce = [0; 16];
        assert_eq!(ledger.step(&Step::Execute(signed(local))), Ok(()));
        (0..3).for_each(|_| ledger.random_round(&home, &mut traffic));

        ledger.upgrade(Level::PAYMENTS);
        assert_eq!(ledger.send(CAROL, [pay("funds", "carol", "alice", 50)]), Ok(()));
        for id in ["alice", "in-intent", "alice"] {
            assert_eq!(ledger.act(ALICE, refund(id, "alice", "carol", 2)), Ok(()));
        }
        ledger.random_round(&home, &mut traffic);

        let verdicts = ["deeds", "cash"].map(|space| ledger.approve(GovernanceAction::AllowControls(namespace(space))));
        assert_eq!(verdicts, [Err("not_assets"), Ok(())]);
        (0..rounds).for_each(|_| ledger.random_round(&home, &mut traffic));
        ledger
    }

    /// Random transactions, the last block of which meets the locks of random intents.
    fn random_round(&mut self, home: &Self, traffic: &mut Traffic) {
        traffic.fill(&mut self.chain, 3);
        let step = |number: usize| {
            let (signer, mut operation) = traffic.instruction(&self.chain);
            if number >= 6 {
                let key = traffic.pick(&self.scan("cash.balance", b"")).0.to_vec();
                let (namespace, condition) = (namespace("cash.balance"), Condition::Present);
                operation = Operation::Require {
                    namespace,
                    key,
                    condition,
                };
            }
            let is_local = number < 2;
            let signed = signed(Intent {
                nonce: [number as u8; 16],
                deadline: self.chain.next_time().plus(600_000),
                home: if is_local { self.network() } else { home.network() },
                legs: vec![leg(self, signer, [operation]), leg(self, ALICE, []), leg(self, BOB, [])],
            });
            let step = if is_local {
                Step::Execute(signed)
            } else {
                Step::Prepare(signed)
            };
            (CAROL, self.operations(&step))
        };
        let steps = Vec::from_iter((0..8).map(step));
        self.run(steps);
        traffic.fill(&mut self.chain, 1);
        self.commit_open_intents();
    }
}
