//! Stream framing: a 4-byte big-endian length, followed by the canonical postcard encoding of one value.
//!
//! A length above the limit is rejected without waiting for the payload. Memory grows with the bytes received, not with
//! the announced length. A value is rejected unless it re-encodes to the same bytes.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quipu_ledger::codec::{self, DecodeError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Size of the length prefix, in bytes.
const LENGTH_BYTES: usize = 4;
/// The number of bytes reserved when the read buffer runs low.
const READ_BYTES: usize = 64 * 1024;
/// Frames up to this size are copied into a shared buffer. Longer ones are written without copying.
const SMALL_FRAME: usize = 16 * 1024;

/// Why a frame could not be read.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The length prefix exceeds the limit.
    #[error("frame of {length} bytes exceeds the limit of {cap} bytes")]
    TooLong {
        /// The announced length, in bytes.
        length: usize,
        /// The maximum length, in bytes.
        cap: usize,
    },
    /// The stream ended within a frame.
    #[error("the stream ended within a frame")]
    Cut,
    /// The payload is malformed or not canonical.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// Reading from the stream failed.
    #[error(transparent)]
    Stream(#[from] std::io::Error),
}

impl FrameError {
    /// Whether the other side violated the protocol, as opposed to disconnecting.
    pub const fn is_protocol_violation(&self) -> bool {
        matches!(self, Self::TooLong { .. } | Self::Decode(_))
    }
}

/// Encodes a value with its length prefix.
pub fn framed<T: Serialize>(value: &T) -> Bytes {
    let mut batch = FrameBatch::default();
    batch.push(&codec::encode(value).into());
    batch.chunks.push(batch.small.freeze());
    batch.chunks.concat().into()
}

/// Reads frames from a stream. [`Self::next`] is cancel-safe.
#[derive(Debug)]
pub struct FrameReader<R> {
    source: R,
    buffer: BytesMut,
    cap: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// Creates a reader for frames of at most `cap` bytes.
    pub fn new(source: R, cap: usize) -> Self {
        Self { source, buffer: BytesMut::new(), cap }
    }

    /// The payload of the next frame, or `None` if the stream ended at a frame boundary.
    pub async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        self.next_with_progress(|| {}).await
    }

    /// Like [`Self::next`]; calls `progress` whenever a further part of the frame has arrived, but not all of it.
    pub async fn next_with_progress(&mut self, progress: impl Fn()) -> Result<Option<Bytes>, FrameError> {
        loop {
            if let Some(frame) = self.take_buffered_frame()? {
                return Ok(Some(frame));
            }
            if !self.buffer.is_empty() {
                progress();
            }
            if self.buffer.capacity().saturating_sub(self.buffer.len()) < READ_BYTES / 4 {
                self.buffer.reserve(READ_BYTES);
            }
            if self.source.read_buf(&mut self.buffer).await? == 0 {
                return if self.buffer.is_empty() { Ok(None) } else { Err(FrameError::Cut) };
            }
        }
    }

    /// Reads the next frame and decodes it. Only the canonical encoding is accepted.
    pub async fn next_value<T: Serialize + DeserializeOwned>(&mut self) -> Result<Option<T>, FrameError> {
        match self.next().await? {
            Some(frame) => Ok(Some(codec::decode(&frame, self.cap)?)),
            None => Ok(None),
        }
    }

    /// Changes the size limit for subsequent frames.
    pub const fn set_cap(&mut self, cap: usize) {
        self.cap = cap;
    }

    fn take_buffered_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        if length > self.cap {
            return Err(FrameError::TooLong { length, cap: self.cap });
        }
        if self.buffer.len().saturating_sub(LENGTH_BYTES) < length {
            return Ok(None);
        }
        self.buffer.advance(LENGTH_BYTES);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }
}

/// A batch of frames to write to a stream. Small frames are coalesced, so that many need only one write.
#[derive(Debug, Default)]
pub struct FrameBatch {
    chunks: Vec<Bytes>,
    small: BytesMut,
}

impl FrameBatch {
    /// Appends a frame and its length prefix.
    pub fn push(&mut self, frame: &Bytes) {
        // Callers limit frames to far less than 4 GiB. The receiver would reject a longer one.
        self.small.put_u32(u32::try_from(frame.len()).unwrap_or(u32::MAX));
        if frame.len() <= SMALL_FRAME {
            self.small.extend_from_slice(frame);
        } else {
            self.chunks.push(self.small.split().freeze());
            self.chunks.push(frame.clone());
        }
    }

    /// Writes all frames and empties the batch.
    pub async fn write(&mut self, stream: &mut quinn::SendStream) -> Result<(), quinn::WriteError> {
        if !self.small.is_empty() {
            self.chunks.push(self.small.split().freeze());
        }
        stream.write_all_chunks(&mut self.chunks).await?;
        self.chunks.clear();
        Ok(())
    }
}
