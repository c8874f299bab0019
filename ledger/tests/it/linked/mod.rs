//! Protocol levels 2 and 3: links, intents and shards, over the real execution rules with real proofs.
#![cfg(feature = "store")]

mod commit;
mod copies;
mod decoding;
pub mod harness;
mod levels;
mod links;
mod moves;
mod prepare;
mod shards;
mod simulation;
