//! The executor's released entry point.

use std::sync::mpsc::Receiver;

use crossbeam_channel::Sender;
use quipu_ledger::store::Executor;

use crate::inbox::LoopEvent;
use crate::storage::corruption::CorruptionReporter;
use crate::storage::executor::{ExecuteRequest, serve};
use crate::telemetry::latency::PipelineLatencies;
use crate::telemetry::status::SharedStatus;

pub fn run(
    executor: Executor,
    corruption: &CorruptionReporter,
    queue: &Receiver<ExecuteRequest>,
    events: &Sender<LoopEvent>,
    status: &SharedStatus,
    stages: &PipelineLatencies,
) {
    serve(executor, corruption, queue, |event| events.send(event).is_ok(), status, stages);
}
