//! The log writer's released tasks and entry point.

use std::sync::mpsc::Receiver;

use crossbeam_channel::Sender;
use quipu_ledger::certificate::Certificate;

use crate::inbox::LoopEvent;
use crate::storage::log_writer::{LogJob, LogWriteRequest, LogWriter};

/// A `LogJob` without a lock.
#[derive(Debug)]
pub enum LogTask {
    Write(LogWriteRequest),
    Certify(Certificate),
}

impl From<LogTask> for LogJob {
    fn from(task: LogTask) -> Self {
        match task {
            LogTask::Write(request) => Self::Write { request, lock: None },
            LogTask::Certify(certificate) => Self::Certify(certificate),
        }
    }
}

impl LogWriter {
    #[doc(hidden)]
    pub fn run(self, queue: &Receiver<LogTask>, events: &Sender<LoopEvent>) {
        self.serve(queue, false, |event| events.send(event).is_ok());
    }
}
