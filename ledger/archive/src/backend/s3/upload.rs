//! Uploading a file, in one request or in parts.

use std::io::{self, Read};

use object_store::aws::AmazonS3;
use object_store::{MultipartUpload, ObjectStoreExt as _, PutPayload};

use super::{S3, failure};
use crate::backend::Backend as _;
use crate::segment::to_u64;

/// The size of a part of a multipart upload. S3 requires at least 5 MiB.
const PART_BYTES: u64 = 8 * 1024 * 1024;

/// A multipart upload that has its first part, or `None` if one request has stored the whole file.
type Started = Option<Box<dyn MultipartUpload>>;

impl S3 {
    pub(super) fn upload(&self, name: &str, contents: &mut dyn Read) -> io::Result<()> {
        let action = &format!("write {name}");
        let mut next_part = || {
            let mut part = Vec::new();
            (&mut *contents).take(PART_BYTES).read_to_end(&mut part).map(|_| part)
        };
        let Some(mut upload) = self.start(name, next_part()?.into())? else {
            return Ok(());
        };
        let mut send = || {
            let mut part = next_part()?;
            let mut size = PART_BYTES;
            while !part.is_empty() {
                size = size.saturating_add(to_u64(part.len()));
                self.wait(action, upload.put_part(part.into()))?;
                part = next_part()?;
            }
            let is_stored = || self.read_tail(name, 1).is_ok_and(|(_, stored)| stored == size);
            match self.wait(action, upload.complete()) {
                // An earlier attempt has completed the upload, but its answer was lost.
                Err(error) if error.kind() == failure::UPLOAD_ENDED && is_stored() => Ok(()),
                completed => completed.map(drop),
            }
        };
        send().inspect_err(|_| drop(self.wait(action, upload.abort())))
    }

    /// Sends the first part, with a checksum unless the server does not implement checksums.
    fn start(&self, name: &str, part: PutPayload) -> io::Result<Started> {
        if let Some(store) = self.without_checksums.get() {
            return self.start_with(store, name, part);
        }
        let refusal = match self.start_with(&self.store, name, part.clone()) {
            Err(error) if error.kind() == failure::BAD_REQUEST => error,
            started => return started,
        };
        if let Ok(store) = self.builder.clone().build()
            && let Ok(started) = self.start_with(&store, name, part)
        {
            self.without_checksums.get_or_init(|| store);
            return Ok(started);
        }
        Err(refusal)
    }

    fn start_with(&self, store: &AmazonS3, name: &str, part: PutPayload) -> io::Result<Started> {
        let path = self.path(name)?;
        let action = &format!("write {name}");
        if to_u64(part.content_length()) < PART_BYTES {
            return self.wait(action, store.put(&path, part)).map(|_| None);
        }
        let mut upload = self.wait(action, store.put_multipart(&path))?;
        let sent = self.wait(action, upload.put_part(part));
        sent.inspect_err(|_| drop(self.wait(action, upload.abort())))?;
        Ok(Some(upload))
    }
}
