//! Protocol levels 2 and 3: links, intents and shards, over the real execution rules with real proofs.

mod bft;
mod commit;
pub mod copies;
mod decoding;
mod give_up;
mod levels;
mod links;
pub mod moves;
mod prepare;
mod shards;
mod simulation;
