//! Commands that create a network and change its membership: keys, genesis, nodes, members and parameters.

pub(crate) mod agreement;
mod consent;
pub(crate) mod genesis;
pub(crate) mod hosted;
pub(crate) mod key;
pub(crate) mod linking;
pub(crate) mod member;
pub(crate) mod namespace;
pub(crate) mod node;
pub(crate) mod organisation;
pub(crate) mod parameter;
mod placeholder;
pub(crate) mod reconfigure;
pub(crate) mod request;
pub(crate) mod upgrade;
