//! Reads a range of blocks in order, with many requests in flight.
//!
//! A request asks for as many blocks as fit into [`REQUEST_BYTES`], judging by the last response. So the bytes in flight
//! do not depend on the size of the blocks, and tiny blocks fill a long link too. The number of requests in flight grows
//! while the responses come promptly, and shrinks when they queue, so that a narrow link causes no timeouts. It
//! does not grow while the caller is the slower side, because further responses would only take memory.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use quipu_crypto::id::Height;
use quipu_ledger::recorded::RecordedBlock;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::reader::{BlockResponse, Reader};
use crate::backoff::Backoff;
use crate::protocol::{ExtendedRequestBody, ExtendedResponseBody, MAX_RANGE_BLOCKS, Unavailable};
use crate::{ClientError, ReadError};

/// The default limit on the requests in flight. A response has at most about 1 MiB.
const DEFAULT_WINDOW: usize = 32;
/// The requests in flight at the start, and on a narrow link.
const SMALLEST_WINDOW: usize = 4;
/// A response is slow if it takes this long, or more than a quarter of the reader's timeout.
const SLOW_RESPONSE: Duration = Duration::from_secs(2);
/// The size of response that a request aims at. It is half of the node's limit, because the next blocks may be larger.
const REQUEST_BYTES: usize = 512 * 1024;

/// A pipelined stream of blocks, from [`Reader::blocks`] or [`Reader::encoded_blocks`].
///
/// Each response is fetched and decoded by a task of its own, so the requests continue while the caller works on an
/// earlier block. A request to a busy node is repeated until the reader's timeout. Dropping the stream cancels the
/// requests.
#[derive(Debug)]
pub struct BlockReader<T = RecordedBlock> {
    reader: Reader,
    /// The heights that have not been requested yet.
    heights: RangeInclusive<u64>,
    /// The requests in flight, lowest heights first.
    pending: VecDeque<(RangeInclusive<u64>, Request<T>)>,
    /// The results that have arrived, and precede those of `pending`.
    ready: VecDeque<Result<T, ReadError>>,
    window: Window,
    /// How many blocks the next request asks for.
    blocks_per_request: usize,
    /// Blocks up to this height are requested one by one, because the node has declined a range of them.
    singly_to: Option<u64>,
    /// How many more blocks are requested so after the next range that is not supported.
    pause_blocks: u64,
    decode: fn(BlockResponse) -> Result<T, ReadError>,
}

/// A request in flight. It also returns the time that it took.
type Request<T> = JoinHandle<(Fetched<T>, Duration)>;

/// How many requests may be in flight.
#[derive(Debug)]
struct Window {
    size: usize,
    limit: usize,
}

impl Window {
    fn up_to(limit: usize) -> Self {
        Self { size: SMALLEST_WINDOW.min(limit), limit }
    }

    /// A step for each response at most doubles the size in one round trip, and thus the time of a response.
    /// `unread` responses have arrived, and wait for the caller.
    fn adapt(&mut self, response_time: Duration, timeout: Duration, unread: usize) {
        let is_slow = response_time >= SLOW_RESPONSE || response_time.saturating_mul(4) > timeout;
        let growth = usize::from(unread < SMALLEST_WINDOW);
        let size = if is_slow { self.size.saturating_sub(1) } else { self.size.saturating_add(growth) };
        self.size = size.max(SMALLEST_WINDOW).min(self.limit);
    }
}

/// The outcome of one request.
#[derive(Debug)]
enum Fetched<T> {
    /// The results for the first of the requested heights, which may be none, and the size of those blocks.
    Blocks { results: Vec<Result<T, ReadError>>, bytes: usize },
    /// The node does not serve ranges, or on a BFT chain too few voters have confirmed this one.
    Unsupported,
}

impl<T> Fetched<T> {
    /// Whether this has about the size that a request aims at.
    const fn is_full(&self) -> bool {
        matches!(self, Self::Blocks { bytes, .. } if *bytes >= REQUEST_BYTES / 4)
    }

    fn error(error: ReadError) -> Self {
        Self::Blocks { results: vec![Err(error)], bytes: REQUEST_BYTES }
    }
}

impl Reader {
    /// Streams the blocks at `heights` with their outcomes. Use [`Self::node`] first to read one node's chain.
    #[must_use]
    pub fn blocks(&self, heights: RangeInclusive<Height>) -> BlockReader {
        BlockReader::new(self, &heights, BlockResponse::decode)
    }

    /// Like [`Self::blocks`], but neither decodes nor checks the blocks. It is for verifiers, which report damage
    /// themselves.
    #[must_use]
    pub fn encoded_blocks(&self, heights: RangeInclusive<Height>) -> BlockReader<Vec<u8>> {
        BlockReader::new(self, &heights, |response| Ok(response.bytes))
    }
}

impl<T: Send + 'static> BlockReader<T> {
    fn new(
        reader: &Reader,
        heights: &RangeInclusive<Height>,
        decode: fn(BlockResponse) -> Result<T, ReadError>,
    ) -> Self {
        Self {
            reader: reader.clone(),
            heights: heights.start().get()..=heights.end().get(),
            pending: VecDeque::new(),
            ready: VecDeque::new(),
            window: Window::up_to(DEFAULT_WINDOW),
            blocks_per_request: 1,
            singly_to: None,
            pause_blocks: 256,
            decode,
        }
    }

    /// Limits the requests in flight; the default is 32, and zero is treated as one. They share one connection, and on
    /// a narrow link the stream keeps to four. The reader's timeout must suffice for that many responses of 1 MiB.
    #[must_use]
    pub fn with_window(mut self, requests: usize) -> Self {
        self.window = Window::up_to(requests.max(1));
        self
    }

    /// Returns the result for the next height, or `None` after the last one. An error concerns only that height, so a
    /// caller that needs every block must stop at it. The method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<T, ReadError>> {
        while self.ready.is_empty() {
            self.fill_window();
            let joined = (&mut self.pending.front_mut()?.1).await;
            let (heights, _) = self.pending.pop_front()?;
            let fetched = match joined {
                Ok((fetched, response_time)) => {
                    // The first requests are short, and their times say nothing about the longer ones that follow.
                    if self.is_single(*heights.start()) || fetched.is_full() {
                        let unread = self.pending.iter().filter(|(_, request)| request.is_finished()).count();
                        self.window.adapt(response_time, self.reader.timeout(), unread);
                    }
                    fetched
                }
                Err(error) => Fetched::error(ClientError::Setup(format!("cannot fetch a block: {error}")).into()),
            };
            self.accept(heights, fetched);
        }
        self.ready.pop_front()
    }

    fn is_single(&self, height: u64) -> bool {
        self.singly_to.is_some_and(|last| height <= last)
    }

    fn fill_window(&mut self) {
        while self.pending.len() < self.window.size
            && let Some(first) = self.heights.next()
        {
            let more = if self.is_single(first) { 0 } else { self.blocks_per_request.saturating_sub(1) };
            let last = self.heights.by_ref().take(more).last().unwrap_or(first);
            let reader = self.reader.clone();
            let decode = self.decode;
            let request = async move {
                let started = Instant::now();
                (fetch(&reader, Height(first), Height(last), decode).await, started.elapsed())
            };
            self.pending.push_back((first..=last, tokio::spawn(request)));
        }
    }

    /// Takes the response to the request for `heights`. If it lacks some of them, the requests start again from there.
    fn accept(&mut self, mut heights: RangeInclusive<u64>, fetched: Fetched<T>) {
        match fetched {
            // The other voters may only have been too slow to confirm it, so ranges are tried again, ever more rarely.
            Fetched::Unsupported => {
                self.singly_to = Some(heights.end().saturating_add(self.pause_blocks));
                self.pause_blocks = self.pause_blocks.saturating_mul(4);
            }
            Fetched::Blocks { results, .. } if results.is_empty() => self.singly_to = Some(*heights.end()),
            Fetched::Blocks { results, bytes } => {
                let fitting = REQUEST_BYTES.saturating_mul(results.len()).checked_div(bytes).unwrap_or_default();
                // One small block among large ones must not make the next request much too long.
                let longest = results.len().saturating_mul(32).min(MAX_RANGE_BLOCKS);
                self.blocks_per_request = fitting.clamp(1, longest);
                self.ready.extend(results.into_iter().zip(&mut heights).map(|(result, _)| result));
            }
        }
        if let Some(first_lacking) = heights.next() {
            self.pending.drain(..).for_each(|(_, task)| task.abort());
            self.heights = first_lacking..=*self.heights.end();
        }
    }
}

impl<T> Drop for BlockReader<T> {
    fn drop(&mut self) {
        self.pending.iter().for_each(|(_, task)| task.abort());
    }
}

async fn fetch<T>(
    reader: &Reader,
    first: Height,
    last: Height,
    decode: fn(BlockResponse) -> Result<T, ReadError>,
) -> Fetched<T> {
    let responses = if first == last {
        fetch_one(reader, first).await.map(|response| Some(vec![response]))
    } else {
        fetch_range(reader, first, last).await
    };
    match responses {
        Ok(Some(responses)) => Fetched::Blocks {
            bytes: responses.iter().map(|response| response.bytes.len()).sum(),
            results: responses.into_iter().map(decode).collect(),
        },
        Ok(None) => Fetched::Unsupported,
        Err(error) => Fetched::error(error),
    }
}

async fn fetch_range(reader: &Reader, first: Height, last: Height) -> Result<Option<Vec<BlockResponse>>, ReadError> {
    match reader.client().shortcut(ExtendedRequestBody::Blocks { first, last }, reader.node, reader.timeout()).await? {
        Some(ExtendedResponseBody::Blocks(blocks)) => {
            let numbered = (first.get()..=last.get()).map(Height).zip(blocks);
            Ok(Some(numbered.map(|(height, block)| BlockResponse::of_range(height, block)).collect()))
        }
        Some(_) => Err(ReadError::Mismatch),
        None => Ok(None),
    }
}

async fn fetch_one(reader: &Reader, height: Height) -> Result<BlockResponse, ReadError> {
    let mut backoff = Backoff::new(reader.timeout());
    loop {
        match reader.block_response(Some(height)).await {
            Err(ReadError::Unavailable(Unavailable::Busy)) if backoff.wait().await => {}
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of the window after 200 responses over a link that carries one in `per_response`, and the longest wait.
    fn settle(round_trip: Duration, per_response: Duration, timeout: Duration) -> (usize, Duration) {
        let mut window = Window::up_to(DEFAULT_WINDOW);
        let mut waits = VecDeque::new();
        let mut longest = Duration::ZERO;
        for _ in 0..200 {
            while waits.len() < window.size {
                let queued = u32::try_from(waits.len().saturating_add(1)).unwrap();
                waits.push_back(round_trip.max(per_response.saturating_mul(queued)));
            }
            let waited = waits.pop_front().unwrap();
            longest = longest.max(waited);
            window.adapt(waited, timeout, 0);
        }
        (window.size, longest)
    }

    #[test]
    fn the_window_fills_a_long_link_and_causes_no_timeout_on_a_narrow_one() {
        let timeout = Duration::from_secs(10);
        let round_trip = Duration::from_millis(150);
        assert_eq!(settle(round_trip, Duration::from_millis(5), timeout).0, DEFAULT_WINDOW);
        for per_response in [100, 400, 1_000, 2_000].map(Duration::from_millis) {
            let (_, longest) = settle(round_trip, per_response, timeout);
            assert!(longest < timeout, "{longest:?} with {per_response:?} for each response");
        }
    }

    /// Regression: a mirror held 32 decoded responses while it waited for its database.
    #[test]
    fn the_window_stays_small_for_a_slow_caller() {
        let mut window = Window::up_to(DEFAULT_WINDOW);
        for _ in 0..200 {
            window.adapt(Duration::from_millis(1), Duration::from_secs(10), window.size.saturating_sub(1));
        }
        assert_eq!(window.size, 5);
    }

    #[test]
    fn ranges_are_tried_again_ever_more_rarely_after_one_is_not_supported() {
        let key = quipu_crypto::key::SecretKey::generate().unwrap();
        let slot = quipu_crypto::id::Slot::ZERO;
        let unused =
            crate::Endpoint { slot, name: String::new(), address: "127.0.0.1:0".to_owned(), key: key.public() };
        let client = crate::Client::new(vec![unused], &key, crate::ClientSettings::default()).unwrap();
        let mut blocks = client.reader(Duration::ZERO).blocks(Height(1)..=Height(10_000));
        blocks.accept(1..=10, Fetched::Unsupported);
        assert_eq!((blocks.singly_to, *blocks.heights.start()), (Some(266), 1));
        blocks.accept(267..=276, Fetched::Unsupported);
        assert_eq!((blocks.singly_to, *blocks.heights.start()), (Some(1_300), 267));
    }
}
