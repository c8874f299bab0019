//! The subcommands that run as daemons: the gateway, the SQL mirror, the witnesses' feeder and the relayer.

pub(crate) mod feeder;
pub(crate) mod gateway;
mod metrics;
pub(crate) mod mirror;
pub(crate) mod relay;
mod signals;
