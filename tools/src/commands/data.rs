//! Commands that write and read ledger data.

pub(crate) mod asset;
pub(crate) mod block;
pub(crate) mod get;
pub(crate) mod history;
pub(crate) mod owner;
pub(crate) mod private;
pub(crate) mod rules;
pub(crate) mod scan;
pub(crate) mod tx;
pub(crate) mod watch;
