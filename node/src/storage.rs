//! The threads that read and write the disk, and report to the event loop through its inbox.

pub mod corruption;
pub mod disk_monitor;
pub mod executor;
pub mod log_writer;
pub mod pruner;
mod result_check;
pub mod scrubber;
pub mod watermark;
