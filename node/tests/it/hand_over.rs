//! The hand-over of work between a node's threads, checked by `loom` in every interleaving with up to three
//! preemptions.
//!
//! The product's own source file is compiled with loom's types. The threads around it do what `event_loop/port.rs`,
//! `event_loop/bypass.rs` and `event_loop/validation_queues.rs` do. The event loop is the list of the inputs that it has
//! handled.

#[path = "../../src/event_loop/hand_over.rs"]
mod product;

/// What the file under test is built of.
mod primitives {
    use loom::sync::MutexGuard;
    pub(super) use loom::sync::atomic::{AtomicUsize, Ordering};

    /// Loom's mutex, with the methods of `parking_lot`'s.
    pub(super) struct Mutex<T>(loom::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(super) fn new(value: T) -> Self {
            Self(loom::sync::Mutex::new(value))
        }

        pub(super) fn lock(&self) -> MutexGuard<'_, T> {
            self.0.lock().unwrap()
        }

        pub(super) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
            self.0.try_lock().ok()
        }
    }
}

use std::collections::BTreeSet;
use std::sync::Mutex;

use loom::sync::{Arc, mpsc};
use loom::thread;
use product::{Backlog, SharedLoop};

/// The inputs that the loop has handled, each with whether its sender ran it.
type Handled = Vec<(u8, bool)>;

/// As `LoopPort`. `None` in its queue stands for the event that stops the loop.
#[derive(Clone)]
struct Port {
    shared: Arc<SharedLoop<Handled>>,
    queue: mpsc::Sender<Option<u8>>,
}

impl Port {
    fn new() -> (Self, mpsc::Receiver<Option<u8>>) {
        let (queue, inputs) = mpsc::channel();
        (Self { shared: Arc::new(SharedLoop::new()), queue }, inputs)
    }

    /// An input that is not `is_small` is always queued.
    fn send(&self, input: u8, is_small: bool) {
        if let Some(input) = self.shared.try_run(input, |_| is_small, |handled, input| handled.push((input, true))) {
            self.queue.send(Some(input)).unwrap();
        }
    }

    fn stop(&self) {
        self.queue.send(None).unwrap();
    }

    /// Runs the loop until each of `senders` threads has stopped it. It takes up to two inputs at a time.
    fn run(&self, inputs: &mpsc::Receiver<Option<u8>>, mut senders: usize) -> Handled {
        let mut handled = Vec::new();
        while senders > 0 {
            let batch;
            (handled, batch) = self.shared.lend(handled, || {
                let batch = Vec::from_iter([inputs.recv().unwrap()].into_iter().chain(inputs.try_recv()));
                let count = batch.iter().flatten().count();
                (batch, count)
            });
            handled.extend(batch.iter().flatten().map(|input| (*input, false)));
            senders -= batch.iter().filter(|input| input.is_none()).count();
        }
        handled
    }

    /// Whether a further input would run at once. A miscount would prevent that for the rest of the process.
    fn has_no_backlog(&self) -> bool {
        self.shared.lend(Vec::new(), || (self.shared.try_run((), |_| true, |_, ()| ()).is_none(), 0)).1
    }
}

/// Runs `model` in every interleaving with at most three preemptions, and returns its different results.
fn explore(model: fn() -> Handled) -> BTreeSet<Handled> {
    let results = std::sync::Arc::new(Mutex::new(BTreeSet::new()));
    let found = std::sync::Arc::clone(&results);
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(move || {
        let handled = model();
        found.lock().unwrap().insert(handled);
    });
    results.lock().unwrap().clone()
}

fn order(handled: &Handled) -> Vec<u8> {
    handled.iter().map(|(input, _)| *input).collect()
}

#[test]
fn each_threads_inputs_are_handled_once_and_in_order() {
    let results = explore(|| {
        let (port, inputs) = Port::new();
        for sent in [[(1, false), (2, true)], [(11, true), (12, true)]] {
            let port = port.clone();
            thread::spawn(move || {
                sent.into_iter().for_each(|(input, is_small)| port.send(input, is_small));
                port.stop();
            });
        }
        let handled = port.run(&inputs, 2);
        assert!(port.has_no_backlog());
        handled
    });
    for handled in &results {
        let (first, second): (Vec<u8>, Vec<u8>) = order(handled).into_iter().partition(|input| *input < 10);
        assert_eq!((first, second), (vec![1, 2], vec![11, 12]), "{handled:?}");
    }
    for way in [(2, true), (2, false)] {
        assert!(results.iter().any(|handled| handled.contains(&way)), "{way:?} never happens");
    }
}

#[test]
fn no_input_overtakes_a_failure() {
    let results = explore(|| {
        let (port, inputs) = Port::new();
        let sender = port.clone();
        thread::spawn(move || {
            sender.send(1, true);
            sender.shared.close();
            sender.stop();
            assert_eq!(sender.shared.try_run(2, |_| true, |_, _| ()), Some(2));
        });
        port.run(&inputs, 1)
    });
    assert_eq!(results, BTreeSet::from([vec![(1, false)], vec![(1, true)]]));
}

#[test]
fn a_frame_that_takes_the_bypass_overtakes_none_that_is_being_validated() {
    let results = explore(|| {
        let (port, inputs) = Port::new();
        let unvalidated = Arc::new(Backlog::default());
        let (to_validate, frames) = mpsc::channel();
        let network_port = port.clone();
        let bypass = Arc::clone(&unvalidated);
        thread::spawn(move || {
            // The first frame needs the validation thread. A frame that has taken the bypass gets 10 more.
            for frame in [1, 2] {
                match bypass.try_shortcut(|| (frame > 1).then_some(frame + 10)) {
                    Some(validated) => network_port.send(validated, true),
                    None => to_validate.send(Some(frame)).unwrap(),
                }
            }
            to_validate.send(None).unwrap();
        });
        let validation_port = port.clone();
        thread::spawn(move || {
            while let Some(frame) = frames.recv().unwrap() {
                validation_port.send(frame, true);
                unvalidated.finish(1);
            }
            validation_port.stop();
        });
        port.run(&inputs, 1)
    });
    assert_eq!(BTreeSet::from_iter(results.iter().map(order)), BTreeSet::from([vec![1, 2], vec![1, 12]]));
}
