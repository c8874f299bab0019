//! One peer's copy of a segment, as a read-only backend of an archive.

use std::fmt;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::sync::Arc;

use quipu_archive::{Backend, StoredObject};

use crate::contact::PeerContact;
use crate::protocol::{Held, Refusal};
use crate::transport::{CallError, Transport};

/// The copy that `peer` said it has. If the peer replaces it or hands it over during a read, that is a failure of the
/// storage, so that it is not mistaken for damage.
pub(crate) struct RemoteCopy {
    pub(crate) transport: Arc<Transport>,
    pub(crate) peer: PeerContact,
    pub(crate) held: Held,
}

impl Backend for RemoteCopy {
    fn list(&self, _: &str) -> io::Result<Vec<StoredObject>> {
        Err(ErrorKind::Unsupported.into())
    }

    fn read(&self, _: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        self.transport.read(&self.peer, self.held, range).map_err(io::Error::other)
    }

    fn read_tail(&self, _: &str, length: u64) -> io::Result<(Vec<u8>, u64)> {
        let bytes = self.held.bytes;
        match self.transport.read(&self.peer, self.held, bytes.saturating_sub(length)..bytes) {
            Err(CallError::Refused(Refusal::NotFound)) => Err(ErrorKind::NotFound.into()),
            tail => Ok((tail.map_err(io::Error::other)?, bytes)),
        }
    }

    fn write(&self, _: &str, _: &mut dyn Read) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn delete(&self, _: &str) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }
}

impl fmt::Display for RemoteCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "peer {}", self.peer)
    }
}
