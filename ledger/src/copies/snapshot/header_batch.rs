//! Header batches, which carry the chain without its bodies, and their verification.
//!
//! A batch ends with a certified block, so every header that is accepted is proven final. Membership blocks include
//! their bodies, from which the receiver learns who may sign.

use std::collections::BTreeMap;
use std::sync::Arc;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;

use super::backfill::header;
use crate::chain::block::{Block, BlockError, BlockKind, Header};
use crate::chain::certificate::{self, Certificate, CertificateError};
use crate::chain::membership::Membership;
use crate::chain::rules::{Ancestors, BlockValidationError, ChainTip, ProposerSignatures};
use crate::encoding::codec;
use crate::encoding::limits::{BLOCK_BATCH_BYTES, MAX_HEADER_BATCH, MAX_HEADER_BYTES};
use crate::storage::store::schema::{Family, decode_height_key, height_key};
use crate::storage::store::{Store, StoreError};
use crate::storage::sync::{HeaderBatch, HeaderLink};

/// A batch has at most this many bytes, unless it needs more to reach its first certificate.
const MAX_BATCH_BYTES: usize = BLOCK_BATCH_BYTES * 3 / 2;

/// Why a header batch is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderBatchError {
    /// The batch is empty.
    #[error("the batch has no headers")]
    Empty,
    /// A header or a membership block is malformed.
    #[error("header {height}: {error}")]
    Form {
        /// The height of the malformed header or block.
        height: Height,
        /// The decoding or structural error.
        error: BlockError,
    },
    /// A header breaks a rule of the chain.
    #[error("header {height}: {fault}")]
    Rule {
        /// The height of the invalid header.
        height: Height,
        /// The rule that it breaks.
        fault: Box<BlockValidationError>,
    },
    /// The certificate does not prove the last header final.
    #[error("the certificate of header {height}: {fault}")]
    Certificate {
        /// The height of the last header.
        height: Height,
        /// Why the certificate is invalid.
        fault: CertificateError,
    },
}

/// A header batch that has passed verification.
pub(crate) struct VerifiedHeaderBatch {
    /// The chain tip after the last header.
    pub(crate) tip: ChainTip,
    /// The verified headers, in ascending order of height.
    pub(crate) links: Vec<(Height, Hash, HeaderLink)>,
    /// The commit certificate of the last header.
    pub(crate) certificate: Certificate,
    /// The same headers in decoded form, for verifying later batches.
    pub(super) decoded: VerifiedHeaders,
}

/// The verified headers by which a [`HeaderBatch`] extends a chain.
#[derive(Debug)]
#[non_exhaustive]
pub struct ChainExtension {
    /// The chain tip after the last header.
    pub tip: ChainTip,
    /// The headers, in ascending order of height. Exactly the membership blocks have a body.
    pub links: Vec<(Height, Hash, HeaderLink)>,
    /// The commit certificate of the last header.
    pub certificate: Certificate,
}

impl Store {
    /// Reads a batch of headers from `first` up to a certified block. Returns `None` if no block within
    /// [`MAX_HEADER_BATCH`] headers has a certificate.
    ///
    /// # Errors
    /// If a record is corrupt.
    pub fn header_run(&self, first: Height) -> Result<Option<HeaderBatch>, StoreError> {
        let mut links = Vec::new();
        let mut bytes = 0_usize;
        let mut next = first;
        let mut last: Option<Height> = None;
        // Membership blocks can be large, so the batch grows from one certified block to the next while it has room.
        for end in self.batch_ends(first)? {
            let max_bytes = if last.is_some() { MAX_BATCH_BYTES } else { usize::MAX };
            let mut added = Vec::new();
            while next <= end && bytes <= max_bytes {
                let link = self.header_link(next)?;
                bytes = bytes.saturating_add(link.length());
                added.push(link);
                next = next.next();
            }
            if bytes > max_bytes {
                break;
            }
            links.append(&mut added);
            last = Some(end);
        }
        let Some(last) = last else {
            return Ok(None);
        };
        Ok(self.certificate(last)?.map(|certificate| HeaderBatch { links, certificate }))
    }

    /// The certified heights at which a batch from `first` may end, in ascending order: those in the first half of
    /// [`MAX_HEADER_BATCH`] headers or, failing that, the first one in the second half.
    fn batch_ends(&self, first: Height) -> Result<Vec<Height>, StoreError> {
        let max_headers = u64::try_from(MAX_HEADER_BATCH).unwrap_or(u64::MAX);
        let mut ends = Vec::new();
        for record in self.view()?.records_from(Family::Certificates, &height_key(first))? {
            let height = decode_height_key(&record?.0).unwrap_or(Height::MAX);
            let length = height.since(first).saturating_add(1);
            if length > max_headers || (!ends.is_empty() && length > max_headers.div_ceil(2)) {
                break;
            }
            ends.push(height);
        }
        let tip = self.tip().height;
        ends.retain(|end| *end <= tip);
        Ok(ends)
    }

    fn header_link(&self, height: Height) -> Result<HeaderLink, StoreError> {
        let record = self.header_record(height)?;
        let kind = header(self, height)?.kind;
        let body = match kind {
            BlockKind::Membership => self.block(height)?.map(|block| block.body_bytes().to_vec().into()),
            BlockKind::Opening | BlockKind::Transactions => None,
        };
        Ok(HeaderLink { header: record.header, signature: record.signature, body })
    }
}

impl HeaderBatch {
    /// Verifies the batch as state sync does, for a caller that stores the headers itself, such as a witness.
    ///
    /// `stored` provides the chain up to `tip`. It is read only for the certificates in membership blocks, which may
    /// name any earlier block. Time and memory depend on the batch, not on the length of the chain.
    ///
    /// # Errors
    /// If the batch does not start right after `tip`, breaks a rule of the chain, or is not certified.
    pub fn verify_extension(self, tip: &ChainTip, stored: &dyn Ancestors) -> Result<ChainExtension, HeaderBatchError> {
        self.verify(tip, stored).map(|verified| ChainExtension {
            tip: verified.tip,
            links: verified.links,
            certificate: verified.certificate,
        })
    }

    /// Verifies that the batch extends `tip` and is certified. `stored` provides the chain up to `tip`.
    pub(crate) fn verify(
        self,
        tip: &ChainTip,
        stored: &dyn Ancestors,
    ) -> Result<VerifiedHeaderBatch, HeaderBatchError> {
        let mut tip = tip.clone();
        let mut ancestors = ExtendedAncestors::new(stored);
        let mut signatures = ProposerSignatures::default();
        let mut links = Vec::with_capacity(self.links.len());
        for link in self.links {
            let height = tip.id().height.next();
            let form_error = |error| HeaderBatchError::Form { height, error };
            let rule_error = |fault: BlockValidationError| HeaderBatchError::Rule { height, fault: Box::new(fault) };
            tip = if let Some(body) = &link.body {
                let block =
                    Block::from_parts(link.header.clone(), link.signature, body.to_vec()).map_err(form_error)?;
                if block.header().kind != BlockKind::Membership {
                    return Err(form_error(BlockError::WrongKind));
                }
                tip.check_with_ancestors(&block, &ancestors).map_err(rule_error)?
            } else {
                let error = |error| form_error(BlockError::Decode { part: "header", error });
                let header: Header = codec::decode(&link.header, MAX_HEADER_BYTES).map_err(error)?;
                let hash = Hash::of(Context::Header, &[&link.header]);
                let next = tip.check_header(&header, hash).map_err(rule_error)?;
                signatures.push(tip.membership(), &header, hash, link.signature).map_err(rule_error)?;
                next
            };
            ancestors.extend(&tip);
            links.push((height, tip.id().hash, link));
        }
        let height = links.last().map(|(height, ..)| *height).ok_or(HeaderBatchError::Empty)?;
        signatures.check().map_err(|(height, fault)| HeaderBatchError::Rule { height, fault: Box::new(fault) })?;
        certificate::verify(&self.certificate, tip.header(), tip.membership())
            .map_err(|fault| HeaderBatchError::Certificate { height, fault })?;
        Ok(VerifiedHeaderBatch { tip, links, certificate: self.certificate, decoded: ancestors.verified })
    }
}

/// Verified headers and the memberships among them, by height.
#[derive(Default)]
pub(super) struct VerifiedHeaders {
    pub(super) headers: BTreeMap<Height, (Hash, Header)>,
    pub(super) memberships: BTreeMap<Height, Arc<Membership>>,
}

/// The stored chain, extended by the headers verified so far.
struct ExtendedAncestors<'a> {
    stored: &'a dyn Ancestors,
    verified: VerifiedHeaders,
}

impl<'a> ExtendedAncestors<'a> {
    fn new(stored: &'a dyn Ancestors) -> Self {
        let verified = VerifiedHeaders::default();
        Self { stored, verified }
    }

    fn extend(&mut self, tip: &ChainTip) {
        let id = tip.id();
        self.verified.headers.insert(id.height, (id.hash, tip.header().clone()));
        if tip.header().kind == BlockKind::Membership {
            let membership = Arc::clone(tip.membership());
            self.verified.memberships.insert(id.height, membership);
        }
    }
}

impl Ancestors for ExtendedAncestors<'_> {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        let verified = self.verified.headers.get(&height).cloned();
        verified.or_else(|| self.stored.header(height))
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        let verified = self.verified.memberships.get(&height).cloned();
        verified.or_else(|| self.stored.membership(height))
    }
}
