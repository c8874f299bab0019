//! Appending blocks to an archive.
//!
//! A segment is stored in this order: upload it, read it back, raise the count in the manifest if that is due, and
//! delete the shorter segment that it replaces. A writer that is killed at any point therefore leaves a valid archive.

mod draft;
mod frames;

use std::collections::VecDeque;
use std::io::{self, Read, Seek as _};
use std::iter;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quipu_crypto::id::Height;
use quipu_ledger::certificate::Certificate;
use quipu_ledger::recorded::{ChainContext, RecordedBlock};
use quipu_ledger::verify::FindingKind;

use self::draft::{Draft, DraftBlock};
use self::frames::{Frames, ReadBlock};
use crate::archive::Archive;
use crate::backend::{MAX_LISTED, SegmentUpload};
use crate::error::{ArchiveError, at_block};
use crate::name::{SegmentLength, SegmentName};
use crate::reader::{SegmentReader, check_neighbours};
use crate::seal::{FollowingBlock, MAX_SEAL_BLOCKS, Seal};
use crate::segment::format::{self, FrameEntry, TITLE};
use crate::segment::{Segment, to_u64};

/// The least time between two updates of the manifest after full segments. Some object stores allow only one write a
/// second to each object.
const MANIFEST_INTERVAL: Duration = Duration::from_secs(5);

/// Appends committed blocks to an archive, and stores each segment as soon as it is full and a certificate covers it.
///
/// After an error, drop the writer and open a new one.
pub struct ArchiveWriter {
    archive: Archive,
    frames: FrameStorage,
    /// The context after the last block that was pushed or already stored.
    context: Option<ChainContext>,
    /// The segments that are not stored in full yet, in chain order.
    drafts: VecDeque<Draft>,
    /// The newest block in `drafts` that is known to be final, with its certificate if the network makes any.
    certified: Option<(Height, Option<Certificate>)>,
    stored: Option<Height>,
    /// The first block of each segment that followed a gap when the writer was opened.
    after_gaps: Vec<Height>,
    totals: WriterTotals,
    /// When the writer was opened, or last brought the manifest up to date.
    counted_at: Instant,
}

/// Where a writer gets the frames of a segment when it uploads it.
enum FrameStorage {
    /// From a temporary file in this directory.
    Scratch(PathBuf),
    /// From the caller's chain.
    Chain(Box<ReadBlock>),
}

/// What a writer has uploaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriterTotals {
    /// The number of segments, including those that replaced a shorter one.
    pub segments: u64,
    /// Their size in bytes.
    pub bytes: u64,
}

impl ArchiveWriter {
    /// Continues the archive at its end, or at its first gap. This reads and checks the segment before that point.
    /// `scratch` is the directory for temporary files, which need the space of about two segments.
    ///
    /// # Errors
    /// If that segment is damaged, or the storage or the scratch directory fails.
    pub fn open(archive: Archive, scratch: &Path) -> Result<Self, ArchiveError> {
        Self::open_with(archive, FrameStorage::Scratch(scratch.to_owned()))
    }

    /// Like [`Self::open`], but uses no disk space: during an upload, the writer reads the blocks again through
    /// `read_block`. That must supply every block that was pushed and is above [`Self::stored`].
    ///
    /// # Errors
    /// If the segment at which the writer continues is damaged, or the storage fails.
    pub fn open_streaming(
        archive: Archive,
        read_block: impl Fn(Height) -> io::Result<RecordedBlock> + Send + Sync + 'static,
    ) -> Result<Self, ArchiveError> {
        Self::open_with(archive, FrameStorage::Chain(Box::new(read_block)))
    }

    fn open_with(archive: Archive, frames: FrameStorage) -> Result<Self, ArchiveError> {
        let listing = archive.list()?;
        let names = listing.segments.iter().map(|entry| entry.name);
        let ends = iter::once(Height::ZERO).chain(names.clone().map(|name| name.last.next()));
        let after_gaps = names.zip(ends).filter(|(name, end)| name.first != *end);
        let mut writer = Self {
            archive,
            frames,
            context: None,
            drafts: VecDeque::new(),
            certified: None,
            stored: None,
            after_gaps: after_gaps.map(|(name, _)| name.first).collect(),
            totals: WriterTotals::default(),
            counted_at: Instant::now(),
        };
        if let Some(last) = listing.last() {
            writer.resume(SegmentReader::new(writer.archive.segment(last)?)?)?;
        }
        Ok(writer)
    }

    /// Takes the context from the last segment. A short one becomes the first draft, because the caller may have pruned
    /// its blocks.
    fn resume(&mut self, mut reader: SegmentReader) -> Result<(), ArchiveError> {
        let name = reader.segment().name();
        self.stored = Some(name.last);
        if name == self.archive.segment_length().segment_of(name.last) {
            self.context = Some(reader.finish()?);
            return Ok(());
        }
        self.context = reader.context().cloned();
        let mut entries = reader.segment().index.frames.clone().into_iter();
        while let Some(recorded) = reader.next_block()? {
            let stored = reader.last_frame().zip(entries.next());
            let (frame, entry) = stored.expect("the reader has just decoded this frame");
            self.add(&recorded, frame, entry)?;
        }
        Ok(())
    }

    /// The archive that is being written.
    #[must_use]
    pub const fn archive(&self) -> &Archive {
        &self.archive
    }

    /// The context after the last block that the writer has. A caller that has no further block should still compare
    /// this block with its own chain.
    #[must_use]
    pub const fn context(&self) -> Option<&ChainContext> {
        self.context.as_ref()
    }

    /// The height of the block that [`Self::push`] expects.
    #[must_use]
    pub fn next_height(&self) -> Height {
        self.context().map_or(Height::ZERO, |context| context.height().next())
    }

    /// The block up to which the archive has no gap. The writer has read only the segments since it was opened.
    #[must_use]
    pub const fn stored(&self) -> Option<Height> {
        self.stored
    }

    /// What the writer has uploaded.
    #[must_use]
    pub const fn totals(&self) -> WriterTotals {
        self.totals
    }

    /// Adds the next block, which must be committed. A certificate in its body counts as in [`Self::certify`].
    ///
    /// # Errors
    /// [`ArchiveError::Refused`] if the block does not continue the archive's chain, or a segment's outcomes or
    /// certificate are wrong. Other errors if storing a segment fails.
    pub fn push(&mut self, recorded: &RecordedBlock) -> Result<(), ArchiveError> {
        let blocks = recorded.block().header().network;
        if blocks != self.archive.network() {
            let archive = self.archive.network();
            return Err(ArchiveError::OtherNetwork { archive, blocks });
        }
        let (frame, entry) = format::encode_frame(recorded).map_err(ArchiveError::Scratch)?;
        self.add(recorded, &frame, entry)?;
        if self.context().is_some_and(|after| !after.tip().membership().parameters.certificates) {
            self.certified = Some((recorded.height(), None));
        }
        match &recorded.block().body().certificate {
            Some(certificate) => self.certify(certificate)?,
            None => self.store_full_segments()?,
        }
        if let Some(first) = self.drafts.front().map(|draft| draft.full.last)
            && usize::try_from(recorded.height().since(first)).is_ok_and(|count| count >= MAX_SEAL_BLOCKS)
        {
            let detail = format!("none of the next {MAX_SEAL_BLOCKS} blocks has a certificate that covers it");
            return Err(ArchiveError::Refused(at_block(FindingKind::NotCertified, first, detail)));
        }
        Ok(())
    }

    /// Notes the certificate of a block that was pushed. A certificate of any other block is ignored.
    ///
    /// # Errors
    /// Like [`Self::push`].
    pub fn certify(&mut self, certificate: &Certificate) -> Result<(), ArchiveError> {
        let is_newer = self.certified.as_ref().is_none_or(|(height, _)| *height < certificate.height);
        let block = self.draft_block(certificate.height);
        if is_newer && block.is_some_and(|block| block.context.tip().id().hash == certificate.hash) {
            self.certified = Some((certificate.height, Some(certificate.clone())));
        }
        self.store_full_segments()
    }

    /// Counts the stored segments in the manifest, unless that was updated within the last five seconds. Call it
    /// regularly between flushes: a reader cannot notice the loss of last segments that the manifest does not count.
    ///
    /// # Errors
    /// If the storage fails, or the manifest is damaged.
    pub fn update_manifest_if_due(&mut self) -> Result<(), ArchiveError> {
        let is_due = self.archive.manifest.last() < self.stored && self.counted_at.elapsed() >= MANIFEST_INTERVAL;
        self.stored.filter(|_| is_due).map_or(Ok(()), |stored| self.count_stored(stored))
    }

    /// Raises the count some time after the segments were stored. If the place has become empty since, as a mount
    /// point can, this fails: a new manifest there would describe a damaged archive.
    fn count_stored(&mut self, stored: Height) -> Result<(), ArchiveError> {
        Archive::open(self.archive.backend.clone())?;
        self.raise_count(stored)
    }

    /// Stores the blocks that a certificate covers as a short segment, if the archive lacks any of them, and brings the
    /// manifest up to date.
    ///
    /// # Errors
    /// Like [`Self::push`].
    pub fn flush(&mut self) -> Result<(), ArchiveError> {
        match (self.covered(), self.stored) {
            (Some(last), stored) if Some(last) > stored => self.store(last, self.seal_after(last)),
            (_, Some(stored)) if self.archive.manifest.last() < Some(stored) => self.count_stored(stored),
            _ => Ok(()),
        }
    }

    /// Like [`Self::flush`], but also stores the blocks that only the seal of `source` covers. That is the segment of
    /// another archive which ends with the last block that was pushed; one that ends elsewhere is ignored. On a busy chain, a
    /// seal has headers after that block, and its certificate is for the last of those.
    ///
    /// # Errors
    /// Like [`Self::push`].
    pub fn flush_with_seal_of(&mut self, source: &Segment) -> Result<(), ArchiveError> {
        let end = source.name().last;
        while self.next_height() == end.next()
            && self.stored < Some(end)
            && let Some(full) = self.drafts.front().map(|draft| draft.full.last)
        {
            let last = full.min(end);
            let mut seal = source.index.seal.clone();
            seal.following.splice(..0, self.following(last, end));
            if seal.following.len() > MAX_SEAL_BLOCKS {
                break;
            }
            self.store(last, seal)?;
            if last == full {
                self.drafts.pop_front();
            }
        }
        self.flush()
    }

    fn add(&mut self, recorded: &RecordedBlock, frame: &[u8], entry: FrameEntry) -> Result<(), ArchiveError> {
        let height = recorded.height();
        let context = ChainContext::after(self.context(), recorded);
        let context = context.map_err(|error| match ArchiveError::of_context(height, error) {
            ArchiveError::Damaged(finding) => ArchiveError::Refused(finding),
            other => other,
        })?;
        let full = self.archive.segment_length().segment_of(height);
        if self.drafts.back().is_none_or(|draft| draft.full != full) {
            let file = match &self.frames {
                FrameStorage::Scratch(dir) => Some(tempfile::tempfile_in(dir).map_err(ArchiveError::Scratch)?),
                FrameStorage::Chain(_) => None,
            };
            self.drafts.push_back(Draft::new(full, self.context.clone(), file));
        }
        let block = DraftBlock { context: context.clone(), results: recorded.results(), frame: entry };
        let draft = self.drafts.back_mut().expect("a draft was just ensured");
        draft.push(block, frame).map_err(ArchiveError::Scratch)?;
        self.context = Some(context);
        Ok(())
    }

    fn draft_block(&self, height: Height) -> Option<&DraftBlock> {
        let draft = self.drafts.iter().rfind(|draft| draft.full.first <= height)?;
        draft.blocks.get(usize::try_from(height.since(draft.full.first)).ok()?)
    }

    /// The last block of the first draft that can be sealed.
    fn covered(&self) -> Option<Height> {
        let (certified, _) = self.certified.as_ref()?;
        let executed = self.draft_block(*certified)?.context.tip().header().executed.height;
        self.drafts.front()?.covered(*certified, executed)
    }

    fn store_full_segments(&mut self) -> Result<(), ArchiveError> {
        while let Some(last) = self.drafts.front().map(|draft| draft.full.last)
            && self.certified.as_ref().is_some_and(|(certified, _)| *certified >= last)
            && self.covered() == Some(last)
        {
            self.store(last, self.seal_after(last))?;
            self.drafts.pop_front();
        }
        Ok(())
    }

    /// The pushed blocks after `last` and up to `end`, as a seal has them.
    fn following(&self, last: Height, end: Height) -> impl Iterator<Item = FollowingBlock> {
        let blocks = self.drafts.iter().flat_map(|draft| &draft.blocks);
        blocks.filter(move |block| (last.next()..=end).contains(&block.context.height())).map(DraftBlock::to_following)
    }

    /// The seal that the newest certificate gives to a segment that ends with `last`.
    fn seal_after(&self, last: Height) -> Seal {
        let (certified, certificate) = self.certified.clone().expect("a certificate covers `last`");
        Seal { following: self.following(last, certified).collect(), certificate }
    }

    /// Stores the first draft up to `last`, unless another writer has stored at least as much of it.
    fn store(&mut self, last: Height, seal: Seal) -> Result<(), ArchiveError> {
        let first = self.archive.segment_length().segment_of(last).first;
        let name = SegmentName { first, last };
        check_listable(first, self.archive.segment_length())?;
        let versions = self.archive.versions_of(name)?;
        let longest = versions.iter().copied().max();
        // This also keeps a node of another chain from replacing a short segment.
        if let Some(longest) = longest {
            self.compare(longest.last.min(last))?;
        }
        if longest < Some(name) {
            self.check_closes_gap(last)?;
            self.upload(name, seal)?;
        }
        let bytes = self.read_back(last)?;
        if longest < Some(name) {
            self.totals.segments = self.totals.segments.saturating_add(1);
            self.totals.bytes = self.totals.bytes.saturating_add(bytes);
        }
        let is_short = name != self.archive.segment_length().segment_of(last);
        if is_short || self.counted_at.elapsed() >= MANIFEST_INTERVAL {
            self.raise_count(last)?;
        }
        for shorter in versions.iter().filter(|version| **version < name) {
            // Readers ignore a shorter segment, and write-once storage has many ways to refuse a deletion.
            let _best_effort = self.archive.backend.delete(&shorter.to_string());
        }
        self.stored = Some(last);
        Ok(())
    }

    /// If a segment that ends with `last` would close a gap, checks that the segment after the gap continues it.
    fn check_closes_gap(&self, last: Height) -> Result<(), ArchiveError> {
        if !self.after_gaps.contains(&last.next()) {
            return Ok(());
        }
        let next = self.archive.segment(last.next());
        let (name, start) = match next.and_then(|next| Ok((next.name(), next.start_digest()?))) {
            // Its damage is no reason to leave the gap open.
            Err(ArchiveError::Damaged(_)) => return Ok(()),
            next => next?,
        };
        let end = self.draft_block(last).map(|block| block.context.digest());
        check_neighbours(end, name, start).map_err(ArchiveError::Refused)
    }

    fn upload(&self, name: SegmentName, seal: Seal) -> Result<(), ArchiveError> {
        let draft = self.drafts.front().expect("only blocks of the first draft are stored");
        let index = draft.index(name.last, seal).map_err(ArchiveError::Refused)?;
        let too_large = || ArchiveError::Scratch(io::Error::other("its index would be too large"));
        let tail = index.encode_with_trailer().ok_or_else(too_large)?;
        let (_, _, index_checksum) = format::split_trailer(&tail).ok_or_else(too_large)?;
        let frame_bytes: u64 = index.frames.iter().map(|frame| u64::from(frame.length)).sum();
        let written = self.archive.backend.write_segment(&SegmentUpload {
            name,
            bytes: frame_bytes.saturating_add(to_u64(TITLE.len().saturating_add(tail.len()))),
            index_checksum,
            contents: &|| {
                let frames = self.read_frames(draft)?.take(frame_bytes);
                Ok(Box::new(TITLE.as_slice().chain(frames).chain(tail.as_slice())))
            },
        });
        written.map_err(|error| self.archive.unavailable(error))
    }

    /// The frames of `draft`, from its first block on.
    fn read_frames<'w>(&'w self, draft: &'w Draft) -> io::Result<Box<dyn Read + 'w>> {
        if let FrameStorage::Chain(read_block) = &self.frames {
            let frames = Frames::new(read_block.as_ref(), &self.archive, self.stored, &draft.blocks);
            return Ok(Box::new(frames));
        }
        let mut file = draft.file.as_ref().expect("with a scratch directory, every draft has a file");
        file.rewind()?;
        Ok(Box::new(file))
    }

    /// Reads the whole segment with the block `last`, and returns its size.
    fn read_back(&self, last: Height) -> Result<u64, ArchiveError> {
        let segment = self.archive.find_segment(last)?.ok_or_else(|| {
            let text = format!("the storage has accepted the segment with block {last}, but does not supply it");
            self.archive.unavailable(io::Error::other(text))
        })?;
        let bytes = segment.bytes();
        let mut reader = SegmentReader::new(segment)?;
        while let Some(recorded) = reader.next_block()? {
            if recorded.height() == last {
                self.check_same(&recorded)?;
            }
        }
        Ok(bytes)
    }

    /// Checks that the stored block at `height` is the writer's.
    fn compare(&self, height: Height) -> Result<(), ArchiveError> {
        self.check_same(&self.archive.segment(height)?.block(height)?)
    }

    fn check_same(&self, stored: &RecordedBlock) -> Result<(), ArchiveError> {
        let own = self.draft_block(stored.height());
        if own.is_some_and(|own| own.context.tip().id() == stored.block().id()) {
            return Ok(());
        }
        let detail = "the archive has a different block at this height";
        Err(ArchiveError::Refused(at_block(FindingKind::Fork, stored.height(), detail)))
    }

    /// Records in the manifest that the archive reaches `last`.
    fn raise_count(&mut self, last: Height) -> Result<(), ArchiveError> {
        let backend = self.archive.backend.clone();
        // If the manifest is gone, the place may be the mount point of a volume that is no longer mounted.
        Archive::open(backend.clone())?;
        let length = self.archive.segment_length();
        self.archive = Archive::open_or_create(backend, self.archive.network(), Some(length))?;
        if self.archive.manifest.last() < Some(last) {
            self.archive.manifest.blocks = last.next().get();
            self.archive.write_manifest()?;
        }
        self.counted_at = Instant::now();
        Ok(())
    }
}

/// Fails if readers could not list an archive that has the segment which starts at `first`.
fn check_listable(first: Height, length: SegmentLength) -> Result<(), ArchiveError> {
    // The rest is for the manifest, and for shorter versions of segments that are not deleted yet.
    let max_segments = u64::try_from(MAX_LISTED - 1000).unwrap_or(u64::MAX);
    if first.get() < max_segments.saturating_mul(length.get()) {
        return Ok(());
    }
    Err(ArchiveError::Settings(format!(
        "the archive is full: it has {max_segments} segments of {length} blocks; start a new one with longer segments"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_takes_no_more_segments_than_a_reader_lists() {
        let fits = |first, length| check_listable(Height(first), SegmentLength::new(length).unwrap()).is_ok();
        assert_eq!([fits(9_998_999, 1), fits(9_999_000, 1), fits(9_999_000, 2)], [true, false, true]);
    }
}
