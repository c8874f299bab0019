//! Restoring a lost manifest, without which sound segments could not be read.

use std::sync::Arc;

use quipu_crypto::id::NetworkId;

use crate::archive::Archive;
use crate::backend::Backend;
use crate::error::ArchiveError;
use crate::name::{SegmentLength, SegmentName};

impl Archive {
    /// Writes a new manifest for the segments in `backend`. Without a `length`, it takes the greatest one that fits the
    /// most file names. The loss of the last segments before this call can no longer be noticed.
    ///
    /// # Errors
    /// If the storage fails, `length` does not fit the names, or the last segment is damaged or not of `network`.
    pub fn restore_manifest(
        backend: Arc<dyn Backend>,
        network: NetworkId,
        length: Option<SegmentLength>,
    ) -> Result<Self, ArchiveError> {
        let mut archive = Self::without_manifest(backend, network, SegmentLength::DEFAULT);
        let objects = archive.backend.list("").map_err(|error| archive.unavailable(error))?;
        let fitting = |length: &SegmentLength| {
            let names = objects.iter().filter_map(|object| SegmentName::parse(&object.name, *length));
            names.count()
        };
        let lengths = (1..=SegmentLength::DEFAULT.get()).filter_map(|blocks| SegmentLength::new(blocks).ok());
        let best = lengths.max_by_key(fitting).unwrap_or(SegmentLength::DEFAULT);
        if length.is_some_and(|length| fitting(&length) < fitting(&best)) {
            return Err(ArchiveError::OtherLength(best));
        }
        archive.manifest.length = length.unwrap_or(best);
        if let Some(last) = archive.list()?.segments.last().map(|entry| entry.name.last) {
            // Opening a segment checks its network.
            archive.segment(last)?;
            archive.manifest.blocks = last.next().get();
        }
        archive.write_manifest()?;
        Ok(archive)
    }
}
