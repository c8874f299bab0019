//! The packets that stages exchange, their framing in a stream, and the batching of rows into packets.

use std::io::{self, BufRead, Write};
use std::num::NonZeroU16;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_ledger::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::AuditError;
use super::finding::Finding;
use super::list::ArchiveSummary;
use super::map::SegmentSummary;
use super::plan::Plan;
use super::sorter::{self, Sorter};

/// The partition of packets for the stages that run only once.
pub const COORDINATOR: u32 = u32::MAX;
/// The maximum size of a packet in bytes.
pub const MAX_PACKET_BYTES: usize = 4 * 1024 * 1024;
/// How many bytes of rows a task buffers for all partitions together, roughly.
const BUFFERED_BYTES: usize = 16 * 1024 * 1024;
/// The first byte of every packet. It changes whenever the stages of two versions cannot work together.
const VERSION: u8 = 4;

#[derive(Serialize, Deserialize)]
pub(super) enum Packet {
    /// From `list` to `map`: the first and the last block of a segment, and [`ArchiveSummary::whole_values`].
    Task(Height, Height, bool),
    /// From `list` to `plan`.
    Archive(ArchiveSummary),
    /// From `map` to `plan`.
    Segment(Box<SegmentSummary>),
    /// From `map` to `reduce`, and from there to `replay`.
    Rows(ByteBuf),
    /// From `plan` to all later stages.
    Plan(Box<Plan>),
    /// From `map` to `plan`, and then a part of the plan: the prefixes of state keys that may have to be unused before a block.
    Probes(Vec<(Height, ByteBuf)>),
    /// From `reduce` and `replay` to `report`.
    Partial(Partial),
}

/// What one task of `reduce` or `replay` contributes to the report.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Partial {
    /// The rows that the task sent, minus those that it received.
    pub(super) balance: Balance,
    /// The task's share of the state hash's change up to each checkpoint of the plan.
    pub(super) state_changes: Vec<ByteBuf>,
    pub(super) findings: Vec<Finding>,
}

/// A wrapping sum of packets' checksums. A sender adds and a receiver subtracts, so all tasks together must give zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Balance(u64);

impl Balance {
    fn of(rows: &[u8]) -> Self {
        let hash = Hash::of(Context::ArchiveChecksum, &[rows]);
        Self(hash.as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)))
    }

    pub(super) const fn add(&mut self, other: Self) {
        self.0 = self.0.wrapping_add(other.0);
    }
}

/// Decodes what another stage has encoded.
pub(super) fn decode<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, AuditError> {
    codec::decode(bytes, MAX_PACKET_BYTES).map_err(|_| MALFORMED)
}

pub(super) const MALFORMED: AuditError = AuditError::Packets("one is malformed");
pub(super) const UNEXPECTED: AuditError = AuditError::Packets("one belongs to another stage");

impl Packet {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, AuditError> {
        match bytes.split_first() {
            Some((&VERSION, packet)) => decode(packet),
            _ => Err(AuditError::Packets("one is from another version of quipu")),
        }
    }
}

/// The packets that a task receives.
pub(super) type Input<'i> = dyn Iterator<Item = Result<Packet, AuditError>> + 'i;

/// Adds the rows of all remaining packets to `sorter`, and returns what that contributes to the balance.
pub(super) fn receive_rows(input: &mut Input<'_>, sorter: &mut Sorter) -> Result<Balance, AuditError> {
    let mut received = Balance::default();
    for packet in input {
        let Packet::Rows(rows) = packet? else {
            return Err(UNEXPECTED);
        };
        received.add(Balance::of(&rows));
        let mut rest = rows.as_slice();
        while !rest.is_empty() {
            let (key, value, next) = sorter::split_row(rest).ok_or(MALFORMED)?;
            sorter.push(key, value).map_err(AuditError::Scratch)?;
            rest = next;
        }
    }
    Ok(Balance(received.0.wrapping_neg()))
}

/// Takes an encoded packet and its partition.
pub type PacketSink<'o> = dyn FnMut(u32, &[u8]) -> Result<(), AuditError> + 'o;

/// Where a task sends its packets.
pub(super) struct Output<'o> {
    sink: &'o mut PacketSink<'o>,
    partitions: NonZeroU16,
    /// The rows that wait for each partition.
    buffers: Vec<Vec<u8>>,
    sent: Balance,
}

impl<'o> Output<'o> {
    pub(super) fn new(partitions: NonZeroU16, sink: &'o mut PacketSink<'o>) -> Self {
        Self { sink, partitions, buffers: vec![Vec::new(); partitions.get().into()], sent: Balance::default() }
    }

    pub(super) fn send(&mut self, partition: u32, packet: &Packet) -> Result<(), AuditError> {
        let bytes = codec::encode(&(VERSION, packet));
        if bytes.len() > MAX_PACKET_BYTES {
            return Err(AuditError::Packets("one is too large"));
        }
        (self.sink)(partition, &bytes)
    }

    /// Sends a row to the partition of `group`. Rows of the same group go to the same partition.
    pub(super) fn send_row(&mut self, group: u64, key: &[u8], value: &[u8]) -> Result<(), AuditError> {
        let partition = u16::try_from(group.rem_euclid(self.partitions.get().into())).unwrap_or_default();
        let limit = BUFFERED_BYTES.div_euclid(self.buffers.len().max(64));
        let buffer = self.buffers.get_mut(usize::from(partition));
        let buffer = buffer.expect("each partition has a buffer");
        sorter::encode_row(buffer, key, value);
        if buffer.len() >= limit { self.flush_partition(partition) } else { Ok(()) }
    }

    fn flush_partition(&mut self, partition: u16) -> Result<(), AuditError> {
        let rows = self.buffers.get_mut(usize::from(partition)).map(std::mem::take);
        let Some(rows) = rows.filter(|rows| !rows.is_empty()) else {
            return Ok(());
        };
        self.sent.add(Balance::of(&rows));
        self.send(partition.into(), &Packet::Rows(rows.into()))
    }

    /// Sends all waiting rows. Returns the balance of the rows that were sent since the last call.
    pub(super) fn flush(&mut self) -> Result<Balance, AuditError> {
        (0..self.partitions.get()).try_for_each(|partition| self.flush_partition(partition))?;
        Ok(std::mem::take(&mut self.sent))
    }
}

/// Writes a packet to a stream: its partition and its length, each as 4 bytes in little-endian order, and its bytes.
///
/// # Errors
/// If writing fails.
pub fn write_packet(stream: &mut impl Write, partition: u32, packet: &[u8]) -> io::Result<()> {
    let length = u32::try_from(packet.len()).map_err(io::Error::other)?;
    stream.write_all([partition.to_le_bytes(), length.to_le_bytes()].as_flattened())?;
    stream.write_all(packet)
}

/// Reads the packets that [`write_packet`] has written to a stream, without their partitions.
pub fn read_packets(mut stream: impl BufRead) -> impl Iterator<Item = io::Result<Vec<u8>>> {
    let mut read = move || {
        if stream.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut prefix = [0; 8];
        stream.read_exact(&mut prefix)?;
        let [_, _, _, _, length @ ..] = prefix;
        let length = usize::try_from(u32::from_le_bytes(length)).unwrap_or(usize::MAX);
        if length > MAX_PACKET_BYTES {
            return Err(io::Error::other("a packet is larger than 4 MiB"));
        }
        let mut packet = vec![0; length];
        stream.read_exact(&mut packet).map(|()| Some(packet))
    };
    std::iter::from_fn(move || read().transpose())
}
