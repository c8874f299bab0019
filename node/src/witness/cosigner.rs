//! The thread that owns the key and the store, and answers one request at a time.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quipu_client::witness::protocol::{Request, Response, WitnessHead};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_ledger::block::Header;
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_HEADER_BYTES;
use quipu_ledger::sync::HeaderBatch;
use quipu_ledger::witness::WitnessStatement;
use tokio::sync::{mpsc, oneshot};

use super::WitnessError;
use super::metrics::Metrics;
use super::store::WitnessStore;
use crate::clock;

pub(super) struct Call {
    pub(super) request: Request,
    /// The caller's key, if it is a listed feeder.
    pub(super) feeder: Option<PublicKey>,
    pub(super) respond: oneshot::Sender<Response>,
}

pub(super) struct Cosigner {
    key: SecretKey,
    store: WitnessStore,
    metrics: Arc<Mutex<Metrics>>,
    /// The last warning, which is not repeated when the feeder retries.
    warned: String,
}

impl Cosigner {
    pub(super) const fn new(key: SecretKey, store: WitnessStore, metrics: Arc<Mutex<Metrics>>) -> Self {
        Self { key, store, metrics, warned: String::new() }
    }

    /// Answers calls until the channel closes or the store fails.
    pub(super) fn run(mut self, mut calls: mpsc::Receiver<Call>) -> Result<(), WitnessError> {
        while let Some(call) = calls.blocking_recv() {
            let response = match (call.request, call.feeder) {
                (Request::Head, _) => self.head(),
                (Request::Extend(batch), Some(feeder)) => self.extend(batch, feeder)?,
                (Request::Extend(_), None) => Response::NotAllowed,
                (Request::Cosign { height, hash }, feeder) => self.cosign(height, hash, feeder)?,
            };
            if call.feeder.is_some() {
                self.metrics.lock().last_fed = Instant::now();
            }
            let _caller_is_gone = call.respond.send(response);
        }
        Ok(())
    }

    fn head(&self) -> Response {
        let tip = self.store.tip();
        Response::Head(WitnessHead { network: tip.network(), height: tip.id().height, hash: tip.id().hash })
    }

    fn extend(&mut self, batch: HeaderBatch, feeder: PublicKey) -> Result<Response, WitnessError> {
        let head = self.store.tip().id();
        let first = batch.links.first();
        let first: Option<Header> = first.and_then(|link| codec::decode(&link.header, MAX_HEADER_BYTES).ok());
        if first.as_ref().is_some_and(|first| first.height != head.height.next()) {
            return Ok(self.head());
        }
        let Err(invalid) = self.store.append(batch)? else {
            self.metrics.lock().head = self.store.tip().header().clone();
            return Ok(self.head());
        };
        self.metrics.lock().invalid_batches.inc();
        match first.filter(|first| first.previous != head.hash) {
            Some(first) => self.report_conflict(feeder, head.height, head.hash, first.previous),
            None => self.warn(feeder, invalid.to_string()),
        }
        Ok(Response::invalid(invalid.to_string()))
    }

    fn cosign(&mut self, height: Height, hash: Hash, feeder: Option<PublicKey>) -> Result<Response, WitnessError> {
        let Some((own, header)) = self.store.read(height)? else {
            let height = self.store.tip().id().height;
            return Ok(Response::Behind { height });
        };
        if own != hash {
            self.metrics.lock().refused_cosignatures.inc();
            // Anyone can ask for a made-up hash, so only a feeder's request raises the alarm.
            if let Some(feeder) = feeder {
                self.report_conflict(feeder, height, own, hash);
            }
            return Ok(Response::Conflict { hash: own });
        }
        let time = clock::wall();
        let statement = WitnessStatement { network: header.network, witness: self.key.public(), height, hash, time };
        let signature = self.key.sign(&statement.hash());
        self.metrics.lock().cosignatures.inc();
        Ok(Response::Cosigned { time, signature })
    }

    fn report_conflict(&mut self, feeder: PublicKey, height: Height, own: Hash, other: Hash) {
        self.metrics.lock().conflicts.inc();
        let reason = format!("conflict: its block {height} is {other}, but this witness is locked on {own}");
        self.warn(feeder, reason);
    }

    fn warn(&mut self, feeder: PublicKey, reason: String) {
        if reason != self.warned {
            tracing::warn!(%feeder, ?reason, "refused a feeder's chain");
            self.warned = reason;
        }
    }
}
