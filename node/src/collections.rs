//! The data structures that several stages of the node use: bounded queues, a cache, maps of ids, and a table of
//! request rates.

pub(crate) mod drop_oldest;
pub(crate) mod fair;
pub(crate) mod id_map;
pub(crate) mod rate_limiter;
pub(crate) mod sized_cache;
pub(crate) mod time_shared;
