//! Keeps what a copy of the chain shows of an image of the state that a node has signed: whether it is false, and whose
//! word it is.
//!
//! Invariants: the state is what the replay makes of blocks that were found good, and the key belongs to whom their
//! membership blocks say. An image of another history, which the organisations have given up, accuses nobody.

use super::Audit;
use super::report::VerifyError;
use crate::evidence::Guilty;
use crate::membership::Membership;
use crate::snapshot::Image;
use crate::sync::SignedManifest;

/// What a chain shows of an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageVerdict {
    /// It is not the state after that block.
    False(Box<Guilty>),
    /// It is.
    True,
    /// The chain has another block there, or ends before, or no node has that key.
    Open,
}

/// An image that is looked into while the chain is verified.
pub(super) struct Suspect {
    signed: SignedManifest,
    signer: Option<Guilty>,
    is_true: Option<bool>,
}

impl Suspect {
    pub(super) const fn of(signed: SignedManifest) -> Self {
        Self {
            signed,
            signer: None,
            is_true: None,
        }
    }

    fn name(&mut self, membership: &Membership) {
        if self.signer.is_none() {
            self.signer = self.signed.accuse(membership);
        }
    }

    pub(super) fn verdict(self) -> ImageVerdict {
        match (self.signer, self.is_true) {
            (Some(signer), Some(false)) => ImageVerdict::False(Box::new(signer)),
            (Some(_), Some(true)) => ImageVerdict::True,
            _ => ImageVerdict::Open,
        }
    }
}

impl Audit<'_> {
    /// The tip may be the block after which the state is said to be that of the image.
    pub(super) fn look_at_image(&mut self) -> Result<(), VerifyError> {
        let Some(suspect) = &mut self.image else {
            return Ok(());
        };
        suspect.name(self.tip.membership());
        let (tip, manifest) = (self.tip.id(), &suspect.signed.manifest);
        if (tip.height, tip.hash) != (manifest.height, manifest.block) {
            return Ok(());
        }
        self.flush()?;
        if let (Some(replay), Some(suspect)) = (&self.replay, &mut self.image) {
            let image = Image::take(&replay.store).map_err(|error| VerifyError::Scratch(error.to_string()))?;
            suspect.is_true = Some(image.is_some_and(|image| *image.manifest() == suspect.signed.manifest));
        }
        Ok(())
    }
}
