//! Compatibility with released versions: their stored data still opens, and programs written against them still work.
//!
//! Both tiers open fixtures that a release wrote: node directories (`stores`), backups and exports (`copies`), and
//! smaller files (`files`). `make-fixtures.sh` describes the fixtures and how to add more. `level_1` does the same for
//! an upgraded chain, and `levels_2_3` for linked ledgers, shards and archive peers. `services` continues with a
//! vault, a gateway's directory and a mirror. `forged` changes a chain as dishonest voters would.
//! `bft` has chain format 3 and protocol level 7, and `level_8` has delegations and edits. `openapi` compares the
//! descriptions of both HTTP APIs with the latest release's.
//!
//! The full tier (`released`) also runs the released programs themselves against today's nodes.
//!
//! If one of these tests fails, fix the product. Do not regenerate the fixtures.
#![allow(deprecated, reason = "tests build and inspect membership blocks")]
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "test code: a panic is a test failure"
)]

/// Declares one test of the function `$check` for each of these [`fixture`]s, in a module of the same name.
macro_rules! test_fixtures {
    ($check:ident, quick: [$($quick:ident),+], full: [$($full:ident),*]) => {
        mod $check {
            $(
                #[test]
                fn $quick() {
                    super::$check(&crate::fixture::$quick());
                }
            )+

            mod full_tier {
                $(
                    #[test]
                    #[ignore = "full tier: searches the fixtures of all releases"]
                    fn $full() {
                        super::super::$check(&crate::fixture::$full());
                    }
                )*
            }
        }
    };
}

mod archives;
mod bft;
mod cluster;
mod copies;
mod evidence;
mod files;
mod fixture;
mod forged;
mod json;
mod level_1;
mod level_4;
mod level_5;
mod level_6;
mod level_8;
mod levels_2_3;
mod openapi;
mod payments;
mod released;
#[path = "../run/mod.rs"]
mod run;
mod services;
mod stores;
mod witnesses;
