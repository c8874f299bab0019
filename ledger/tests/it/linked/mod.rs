//! Protocol levels 2 and 3: links, intents and shards, over the real execution rules with real proofs.
#![cfg(feature = "store")]

mod commit;
pub mod copies;
mod decoding;
pub mod harness;
mod levels;
mod links;
pub mod moves;
mod prepare;
mod shards;
mod simulation;
