//! Fixture: valid or forged chains without a store, filled with random traffic. The tests of other crates include this
//! folder and `fixture` by their paths.
#![allow(dead_code)] // each test target uses its own part

pub mod chain;
pub mod level_4;
pub mod maps;
pub mod names;
pub mod threads;
pub mod traffic;

use super::fixture;
