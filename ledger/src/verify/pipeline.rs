//! Keeps the way from bytes to blocks whose signatures are checked: on all cores at once, given back in order.
//!
//! Invariants: it is never more than some jobs ahead of who judges the blocks, so memory does not grow with the chain;
//! what is wrong in a block is told when its turn comes, not when it is found. Leaves every rule that needs the chain
//! to the caller.

use std::collections::VecDeque;
use std::sync::Arc;

use quipu_crypto::id::Height;

use super::report::{Finding, Level, Place, VerifyError};
use super::source::{Packed, RawBlock, Read, Source};
use super::threads::{Pending, Threads};
use crate::block::{Block, Kind as BlockKind};
use crate::certificate::Certificate;
use crate::membership::Membership;
use crate::rules::{ChainTip, ProposerClaims, signatures};

/// A job is full when it has so many bytes: about two thousand small transactions, as many as one batch takes;
const JOB_BYTES: usize = 512 * 1024;
/// or so many blocks.
const JOB_BLOCKS: usize = 1024;

/// Blocks on their way.
pub(super) struct Flow {
    level: Level,
    threads: Threads,
    /// Up to here, signatures were checked before.
    checked: Height,
    /// The next height to be read.
    next: Height,
    /// Jobs that were given out and not taken back, the oldest first.
    ahead: VecDeque<Pending<Job>>,
    most_ahead: usize,
    ended: bool,
    /// What is wrong with the source where it ended.
    flaw: Option<Finding>,
}

/// Blocks that are read and checked together.
pub(super) struct Job {
    level: Level,
    checked: Height,
    first: Height,
    packed: Vec<Packed>,
    /// The membership that was in force when the job began, and its height.
    membership: Arc<Membership>,
    in_force: Height,
    /// The blocks in order, up to the first that cannot be read.
    pub(super) opened: Vec<Result<Opened, Finding>>,
}

/// A block that was read.
pub(super) struct Opened {
    pub(super) read: Read,
    /// Of this very block, not judged yet.
    pub(super) certificate: Option<Certificate>,
    /// The height of the membership under which its proposer's signature was found good; none where it was not checked.
    pub(super) signed_under: Option<Height>,
    /// The first of its transactions that must not stand in it.
    pub(super) bad: Option<Finding>,
}

impl Flow {
    /// Begins above block 0. Up to `checked`, signatures were checked before.
    pub(super) fn new(level: Level, checked: Height, threads: Threads) -> Self {
        Self {
            level,
            most_ahead: threads.count().saturating_mul(2).saturating_add(2),
            threads,
            checked,
            next: Height::ZERO.next(),
            ahead: VecDeque::new(),
            ended: false,
            flaw: None,
        }
    }

    /// The next blocks, none once the source has ended. `tip` is the last block that was judged.
    pub(super) fn next(&mut self, source: &mut dyn Source, tip: &ChainTip) -> Result<Option<Job>, VerifyError> {
        while !self.ended && self.ahead.len() < self.most_ahead {
            self.give_out(source, tip);
        }
        self.ahead.pop_front().map(Pending::take).transpose()
    }

    /// The height above the last block, and what is wrong with the source there.
    pub(super) fn end(self) -> (Height, Option<Finding>) {
        (self.next, self.flaw)
    }

    fn give_out(&mut self, source: &mut dyn Source, tip: &ChainTip) {
        let mut job = Job {
            level: self.level,
            checked: self.checked,
            first: self.next,
            packed: Vec::new(),
            membership: Arc::clone(tip.membership()),
            in_force: tip.membership_height(),
            opened: Vec::new(),
        };
        let mut bytes = 0_usize;
        while bytes < JOB_BYTES && job.packed.len() < JOB_BLOCKS && !self.ended {
            match source.read_packed(self.next) {
                Ok(Some(packed)) => {
                    bytes = bytes.saturating_add(packed.size());
                    job.packed.push(packed);
                    self.next = self.next.next();
                }
                Ok(None) => self.ended = true,
                Err(finding) => (self.ended, self.flaw) = (true, Some(finding)),
            }
        }
        if job.packed.is_empty() {
            return;
        }
        self.ahead.push_back(self.threads.begin(|| job.open()));
    }
}

impl Job {
    /// Reads the blocks, and checks the signatures that need no more than these.
    fn open(mut self) -> Self {
        let mut height = self.first;
        for packed in std::mem::take(&mut self.packed) {
            let opened = packed.unpack(height).and_then(|raw| self.read(raw, height));
            let readable = opened.is_ok();
            self.opened.push(opened);
            if !readable {
                break;
            }
            height = height.next();
        }
        self.check_proposers();
        self.check_transactions();
        self
    }

    fn read(&self, mut raw: RawBlock, height: Height) -> Result<Opened, Finding> {
        if self.level == Level::Headers && raw.is_of_transactions() {
            raw.body = None;
        }
        let certificate = raw.certificate.take();
        Ok(Opened {
            read: raw.open(height)?,
            certificate,
            signed_under: None,
            bad: None,
        })
    }

    /// Those of the membership that was in force when the job began: of others only the chain tells the keys.
    fn check_proposers(&mut self) {
        let mut claims = ProposerClaims::default();
        let mut claimed = Vec::new();
        for opened in self.opened.iter_mut().flatten() {
            let (header, hash, signature) = match &opened.read {
                Read::Whole(block) => (block.header(), block.hash(), block.signature().copied()),
                // A certificate may come that makes up for them.
                Read::Header { .. } if self.level == Level::Headers => continue,
                Read::Header {
                    header,
                    hash,
                    signature,
                } => (header.as_ref(), *hash, *signature),
            };
            let known = header.kind != BlockKind::Membership && header.membership == self.in_force;
            // Also below what was checked before: a block's hash binds its transactions, not this signature.
            if known && claims.push(&self.membership, header, hash, signature).is_ok() {
                claimed.push(&mut opened.signed_under);
            }
        }
        // Where one is wrong, each is looked at again when its turn comes.
        if claims.check().is_ok() {
            for signed_under in claimed {
                *signed_under = Some(self.in_force);
            }
        }
    }

    fn check_transactions(&mut self) {
        let whole = self.opened.iter().flatten().filter_map(|opened| match &opened.read {
            Read::Whole(block) => Some(block).filter(|block| block.header().height > self.checked),
            Read::Header { .. } => None,
        });
        let Err(bad) = signatures::check(&whole.collect::<Vec<&Block>>()) else {
            return;
        };
        let mut blocks = self.opened.iter_mut().flatten();
        if let Some(opened) = blocks.find(|opened| opened.read.header().height == bad.height) {
            opened.bad = Some(Finding {
                place: Place::Height(bad.height),
                kind: bad.fault.code(),
                detail: format!("transaction {} ({}): {}", bad.position, bad.id, bad.fault),
            });
        }
    }
}
