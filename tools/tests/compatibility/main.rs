//! Compatibility with released versions: their stored data still opens, and programs written against them still work.
//!
//! The quick tier opens fixtures that a release wrote: node directories (`stores`), backups and exports (`copies`), and
//! smaller files (`files`). `make-fixtures.sh` describes the fixtures and how to add more. `level_1` does the same
//! for an upgraded chain, and `forged` changes that chain as dishonest voters would. The full tier (`released`) runs the
//! released programs themselves against today's nodes.
//!
//! If one of these tests fails, fix the product. Do not regenerate the fixtures.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "test code: a panic is a test failure"
)]

/// Declares one test per fixture archive for the function `$check`, in a module of the same name.
macro_rules! test_each_fixture {
    ($check:ident) => {
        mod $check {
            use crate::fixture::Fixture;

            #[test]
            fn cee339a_format_1() {
                super::$check(&Fixture::unpack("cee339a", 1));
            }

            #[test]
            fn cee339a_format_2() {
                super::$check(&Fixture::unpack("cee339a", 2));
            }
        }
    };
}

mod archives;
mod cluster;
mod copies;
mod files;
mod fixture;
mod forged;
mod json;
mod level_1;
mod levels_2_3;
mod payments;
mod released;
#[path = "../run/mod.rs"]
mod run;
mod stores;
mod wait;
