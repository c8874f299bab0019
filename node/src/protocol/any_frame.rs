//! A frame of any version of the protocol between nodes. All versions take the same way to the replica.

use quipu_ledger::codec::DecodeError;

use super::peer::{PeerFrame, decode_frame};
use super::peer_extension::ExtendedPeerFrame;
use super::peer_v3::PeerFrameV3;

/// A decoded frame, by the version of `quipu-peer` that introduced it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AnyFrame {
    V1(PeerFrame),
    V2(ExtendedPeerFrame),
    V3(PeerFrameV3),
}

/// The versions after the first whose frames a session may carry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Versions {
    pub(crate) has_v2: bool,
    pub(crate) has_v3: bool,
}

impl Versions {
    #[cfg(test)]
    pub(crate) const ALL: Self = Self { has_v2: true, has_v3: true };
}

impl AnyFrame {
    /// Decodes a frame without its length prefix. A frame of a version that the session lacks is malformed.
    pub(crate) fn decode(bytes: &[u8], versions: Versions) -> Result<Self, DecodeError> {
        if let Some(frame) = ExtendedPeerFrame::decode(bytes).filter(|_| versions.has_v2) {
            return frame.map(Self::V2);
        }
        if let Some(frame) = PeerFrameV3::decode(bytes).filter(|_| versions.has_v3) {
            return frame.map(Self::V3);
        }
        decode_frame(bytes).map(Self::V1)
    }
}
