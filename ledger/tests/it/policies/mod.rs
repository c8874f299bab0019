//! Protocol levels, namespace policies and assets: the rules alone, and in a store and its copies.

mod admission;
mod assets;
mod chain;
mod forged;
mod governance;
mod keys;
mod model;
mod spec;
mod spec_vectors;
mod store;
mod store_chain;
mod store_copies;
mod text;
