//! One peer's copy of a segment, as a read-only backend of an archive.

use std::fmt;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::sync::Arc;

use quipu_archive::{Backend, SegmentName, StoredObject};

use crate::contact::PeerContact;
use crate::protocol::{Held, Refusal, Request, Response};
use crate::transport::{CallError, Transport};

/// The copy that `peer` said it has, or the longer one with which the peer has replaced it.
pub(crate) struct RemoteCopy {
    pub(crate) transport: Arc<Transport>,
    pub(crate) peer: PeerContact,
    pub(crate) held: Held,
}

impl RemoteCopy {
    /// The copy that has this file name.
    fn find(&self, name: &str) -> io::Result<Held> {
        if name == self.held.name.to_string() {
            return Ok(self.held);
        }
        let current = self.current()?.filter(|held| held.name.to_string() == name);
        current.ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn current(&self) -> io::Result<Option<Held>> {
        let call = self.transport.call(&self.peer, Request::Holding(self.held.name.first));
        match self.transport.runtime.block_on(call).map_err(io_error)? {
            Response::Holding(holding) => Ok(holding.held),
            _ => Err(io_error(CallError::Unexpected)),
        }
    }

    fn read_range(&self, name: SegmentName, range: Range<u64>) -> io::Result<Vec<u8>> {
        self.transport.read(&self.peer, name, range).map_err(io_error)
    }
}

impl Backend for RemoteCopy {
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>> {
        let objects = self.current()?.map(stored_object);
        Ok(Vec::from_iter(objects.filter(|object| object.name.starts_with(prefix))))
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        self.read_range(self.find(name)?.name, range)
    }

    fn read_tail(&self, name: &str, length: u64) -> io::Result<(Vec<u8>, u64)> {
        let Held { name, bytes, .. } = self.find(name)?;
        Ok((self.read_range(name, bytes.saturating_sub(length)..bytes)?, bytes))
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

pub(crate) fn stored_object(held: Held) -> StoredObject {
    StoredObject {
        name: held.name.to_string(),
        bytes: held.bytes,
    }
}

fn io_error(error: CallError) -> io::Error {
    match error {
        CallError::Refused(Refusal::NotFound) => ErrorKind::NotFound.into(),
        other => io::Error::other(other),
    }
}
