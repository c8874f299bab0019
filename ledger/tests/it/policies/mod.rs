//! Protocol levels, namespace policies and assets: the rules alone, and in a store and its copies.

mod admission;
mod assets;
mod chain;
mod forged;
mod governance;
mod keys;
mod model;
pub mod spec;
pub mod spec_vectors;
mod store;
pub mod store_chain;
mod store_copies;
mod text;
