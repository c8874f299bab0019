//! Fixture: linked ledgers with real certificates and state proofs, and a simulation over them. The tests of
//! `quipu-analytics` include this folder by its path.
#![allow(dead_code, unused_imports)] // each test target uses its own part

mod forger;
mod ledger;
mod model;
mod moves;
mod payments;
mod relayers;
mod rule_lists;
mod simulation;
mod steps;

pub use self::forger::Forger;
pub use self::ledger::{FUNDS, Ledger, SPREAD, Verdict, pay, stored};
pub use self::moves::{carrying, next_move, shard, take_turn};
pub use self::rule_lists::{declare, random_list, rule, set_rules};
pub use self::simulation::{Coverage, Options, Simulation, Split};
pub use self::steps::{decide, finish, intent, leg, signed, swap};
