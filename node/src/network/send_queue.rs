//! A FIFO queue of outgoing frames, bounded in bytes.
//!
//! Pushing never blocks. If the queue is full, the new frame is dropped.

use std::collections::VecDeque;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A batch ends with the frame that takes it to this many bytes.
const TAKE_BYTES: usize = 256 * 1024;
/// Bytes charged for each frame in addition to its length, so that the number of empty frames is bounded too.
const FRAME_OVERHEAD: usize = 64;

/// The send queue of one stream.
#[derive(Debug)]
pub(crate) struct SendQueue {
    cap: usize,
    queued: Mutex<QueuedFrames>,
    not_empty: Notify,
}

#[derive(Debug, Default)]
struct QueuedFrames {
    frames: VecDeque<Bytes>,
    /// Invariant: the sum of the frames' costs, at most `cap`.
    bytes: usize,
}

impl SendQueue {
    /// Creates a queue with a capacity of `cap` bytes.
    pub(crate) fn new(cap: usize) -> Self {
        Self { cap, queued: Mutex::default(), not_empty: Notify::new() }
    }

    /// Appends a frame. Returns false if it does not fit.
    pub(crate) fn push(&self, frame: Bytes) -> bool {
        let mut queued = self.queued.lock();
        let bytes = queued.bytes.saturating_add(cost(&frame));
        if bytes > self.cap {
            return false;
        }
        queued.bytes = bytes;
        queued.frames.push_back(frame);
        drop(queued);
        self.not_empty.notify_one();
        true
    }

    /// The queued bytes, including the overhead per frame.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued.lock().bytes
    }

    /// Waits until the queue is not empty, and removes a batch of the oldest frames.
    pub(crate) async fn take(&self) -> Vec<Bytes> {
        loop {
            let batch = self.take_now();
            if !batch.is_empty() {
                return batch;
            }
            self.not_empty.notified().await;
        }
    }

    fn take_now(&self) -> Vec<Bytes> {
        let mut queued = self.queued.lock();
        let mut batch = Vec::new();
        let mut bytes = 0_usize;
        while bytes < TAKE_BYTES {
            let Some(frame) = queued.frames.pop_front() else {
                break;
            };
            bytes = bytes.saturating_add(cost(&frame));
            batch.push(frame);
        }
        queued.bytes = queued.bytes.saturating_sub(bytes);
        batch
    }
}

fn cost(frame: &Bytes) -> usize {
    frame.len().saturating_add(FRAME_OVERHEAD)
}
