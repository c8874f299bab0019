//! Reads a range of blocks in order, with many requests in flight.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use quipu_crypto::id::Height;
use quipu_ledger::recorded::RecordedBlock;
use tokio::task::JoinHandle;

use super::reader::{BlockResponse, Reader};
use crate::backoff::Backoff;
use crate::protocol::Unavailable;
use crate::{ClientError, ReadError};

/// The default number of requests in flight. A block has at most 1 MiB.
const DEFAULT_WINDOW: usize = 32;

/// A pipelined stream of blocks, from [`Reader::blocks`] or [`Reader::encoded_blocks`].
///
/// Each block is fetched and decoded by a task of its own, so the requests continue while the caller works on an
/// earlier block. A request to a busy node is repeated until the reader's timeout. Dropping the stream cancels the
/// requests.
#[derive(Debug)]
pub struct BlockReader<T = RecordedBlock> {
    reader: Reader,
    /// The heights that have not been requested yet.
    heights: RangeInclusive<u64>,
    /// The requests in flight, lowest height first.
    pending: VecDeque<JoinHandle<Result<T, ReadError>>>,
    window: usize,
    decode: fn(BlockResponse) -> Result<T, ReadError>,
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
            window: DEFAULT_WINDOW,
            decode,
        }
    }

    /// Limits the requests in flight; the default is 32, and zero is treated as one. They share one connection, so on
    /// a slow link the reader's timeout must suffice for that many blocks.
    #[must_use]
    pub fn with_window(mut self, requests: usize) -> Self {
        self.window = requests.max(1);
        self
    }

    /// Returns the result for the next height, or `None` after the last one. An error concerns only that height, so a
    /// caller that needs every block must stop at it. The method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<T, ReadError>> {
        let room = self.window.saturating_sub(self.pending.len());
        for height in self.heights.by_ref().take(room) {
            let reader = self.reader.clone();
            let decode = self.decode;
            let request = async move { decode(fetch(&reader, Height(height)).await?) };
            self.pending.push_back(tokio::spawn(request));
        }
        let joined = self.pending.front_mut()?.await;
        self.pending.pop_front();
        Some(joined.unwrap_or_else(|error| Err(ClientError::Setup(format!("cannot fetch a block: {error}")).into())))
    }
}

impl<T> Drop for BlockReader<T> {
    fn drop(&mut self) {
        self.pending.iter().for_each(JoinHandle::abort);
    }
}

async fn fetch(reader: &Reader, height: Height) -> Result<BlockResponse, ReadError> {
    let mut backoff = Backoff::new(reader.timeout());
    loop {
        match reader.block_response(Some(height)).await {
            Err(ReadError::Unavailable(Unavailable::Busy)) if backoff.wait().await => {}
            result => return result,
        }
    }
}
