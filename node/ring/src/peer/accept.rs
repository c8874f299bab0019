//! Receiving an upload, and verifying it before it is stored.

use std::io::Write as _;

use quinn::RecvStream;
use quipu_archive::Segment;
use quipu_client::transport::frame::FrameReader;

use super::Shared;
use super::store::{Upload, cannot_store};
use crate::protocol::{CHUNK_BYTES, CHUNK_TIMEOUT, Held, Refusal};
use crate::transport::within;
use crate::verify::{VerifyError, verify_segment};

/// Receives `bytes` bytes, and stores them if they are a segment of the chain.
pub(super) fn receive(
    shared: &Shared,
    upload: Upload<'_>,
    bytes: u64,
    frames: &mut FrameReader<RecvStream>,
) -> Result<(), Refusal> {
    let mut file = upload.create().map_err(cannot_store)?;
    let mut left = usize::try_from(bytes).map_err(cannot_store)?;
    frames.set_cap(CHUNK_BYTES);
    while left > 0 {
        let chunk = shared.ring.block_on(within(CHUNK_TIMEOUT, frames.next()));
        let chunk = chunk.ok().flatten().filter(|chunk| chunk.len() == left.min(CHUNK_BYTES));
        let chunk = chunk.ok_or_else(|| Refusal::Failed("the upload is incomplete".to_owned()))?;
        upload.reserve(chunk.len().try_into().map_err(cannot_store)?)?;
        file.write_all(&chunk).map_err(cannot_store)?;
        left = left.saturating_sub(chunk.len());
    }
    file.sync_all().map_err(cannot_store)?;
    let held = verify(shared, &upload).map_err(|error| match error {
        VerifyError::Invalid(reason) => Refusal::Invalid(reason),
        other => Refusal::Failed(other.to_string()),
    })?;
    upload.commit(held)
}

fn verify(shared: &Shared, upload: &Upload<'_>) -> Result<Held, VerifyError> {
    let segment = upload.segment()?;
    let held = Held::of(&segment);
    // A node is trusted for the context, and this peer's shorter copy has been checked. Without the previous segment,
    // repair must still go on.
    let own = shared.store.held(held.name.first).and_then(|own| shared.store.segment(own).ok()?);
    let context = |segment: &Segment| Some(segment.start().ok()??.digest());
    if !upload.sender.is_node && own.is_none_or(|own| context(&own) != context(&segment)) {
        shared.ring.continues_previous(&segment)?;
    }
    verify_segment(segment, &*shared.ledger)?;
    Ok(held)
}
