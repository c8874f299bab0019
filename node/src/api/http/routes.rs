//! HEADER

pub(crate) mod blocks;
pub(crate) mod events;
pub(crate) mod explorer;
pub(crate) mod history;
pub(crate) mod login;
pub(crate) mod network;
pub(crate) mod search;
pub(crate) mod state;
pub(crate) mod transactions;
