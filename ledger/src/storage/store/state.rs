//! Derived data: the world state, results, key history and indexes that execution writes, and the views that read them.

pub(crate) mod batch;
pub(crate) mod exec_pool;
pub(crate) mod executor;
pub(crate) mod pre_state;
pub(crate) mod raw_records;
pub(crate) mod read_pool;
pub(crate) mod tx_index;
pub(crate) mod view;
mod warm_up;
pub(crate) mod write_only;
