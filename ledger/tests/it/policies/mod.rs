//! Protocol levels, namespace policies and assets, executed without a store.

mod assets;
mod chain;
mod governance;
mod keys;
mod model;
