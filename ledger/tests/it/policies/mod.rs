//! Protocol levels, namespace policies and assets, executed without a store.

mod assets;
mod chain;
mod governance;
mod keys;
mod model;
mod spec;
mod spec_chain;
mod spec_random;
mod spec_vectors;
