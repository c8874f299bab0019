//! Receiving an upload, and verifying it before it is stored.

use std::fmt::Display;
use std::io::Write as _;

use quinn::RecvStream;
use quipu_archive::{Archive, ArchiveError, Segment, SegmentReader, check_neighbours};
use quipu_client::transport::frame::FrameReader;
use quipu_crypto::key::PublicKey;
use quipu_ledger::recorded::ChainContext;

use super::Shared;
use super::store::Upload;
use crate::ledger::Ledger as _;
use crate::protocol::{CHUNK_BYTES, CHUNK_TIMEOUT, Held, Refusal};
use crate::transport::within;
use crate::verify::{VerifyError, verify_segment};

/// Receives `bytes` bytes from `sender`, and stores them if they are a segment of the chain.
pub(super) fn receive(
    shared: &Shared,
    upload: Upload<'_>,
    (sender, bytes): (PublicKey, u64),
    frames: &mut FrameReader<RecvStream>,
) -> Result<(), Refusal> {
    let mut file = upload.create().map_err(cannot_store)?;
    let mut left = usize::try_from(bytes).map_err(cannot_store)?;
    frames.set_cap(CHUNK_BYTES);
    while left > 0 {
        let chunk = shared
            .ring
            .transport
            .runtime
            .block_on(within(CHUNK_TIMEOUT, frames.next()));
        let chunk = chunk
            .ok()
            .flatten()
            .filter(|chunk| chunk.len() == left.min(CHUNK_BYTES));
        let chunk = chunk.ok_or_else(|| Refusal::Failed("the upload is incomplete".to_owned()))?;
        file.write_all(&chunk).map_err(cannot_store)?;
        left = left.saturating_sub(chunk.len());
    }
    file.sync_all().map_err(cannot_store)?;
    let held = verify(shared, &upload, &sender).map_err(|error| match error {
        VerifyError::Invalid(reason) => Refusal::Invalid(reason),
        other => Refusal::Failed(other.to_string()),
    })?;
    upload.commit(held).map_err(cannot_store)
}

fn cannot_store(error: impl Display) -> Refusal {
    Refusal::Failed(format!("it cannot store the segment: {error}"))
}

fn verify(shared: &Shared, upload: &Upload<'_>, sender: &PublicKey) -> Result<Held, VerifyError> {
    let segment = upload.segment()?;
    let (held, start) = (Held::of(&segment), segment.start()?);
    verify_segment(segment, &*shared.ledger)?;
    let is_from_node = shared.ledger.membership().node_by_key(sender).is_some();
    match start.filter(|_| !is_from_node) {
        Some(start) => confirm_context(shared, held, &start).map(|()| held),
        None => Ok(held),
    }
}

/// No header covers the level and the policies in a segment's context, so a member's word for them is compared with
/// this peer's shorter copy, or else with the end of the previous segment. If that is lost, repair must still go on.
fn confirm_context(shared: &Shared, held: Held, start: &ChainContext) -> Result<(), VerifyError> {
    let own = shared
        .store
        .held(held.name.first)
        .and_then(|own| shared.store.segment(own).ok()?);
    let expected = match own.as_ref().map(Segment::start) {
        Some(Ok(own_start)) => own_start,
        _ => end_of_previous(shared, start).or_else(|error| match error {
            ArchiveError::Damaged(_) => Ok(None),
            other => Err(other),
        })?,
    };
    let Some(expected) = expected else { return Ok(()) };
    let checked = check_neighbours(Some(expected.digest()), held.name, Some(start.digest()));
    checked.map_err(|finding| VerifyError::Invalid(finding.to_string()))
}

fn end_of_previous(shared: &Shared, start: &ChainContext) -> Result<Option<ChainContext>, ArchiveError> {
    let archive = Archive::without_manifest(shared.ring.clone(), shared.ring.network, shared.length);
    let previous = archive.find_segment(start.height())?;
    previous
        .map(|previous| SegmentReader::new(previous)?.finish())
        .transpose()
}
