//! What the command lines of `quipu-node` and `quipu` have in common. The crate's root exports it.

pub mod help_examples;
pub mod passphrase;
