//! The "bare put": the least work that a replicated write needs on this machine, as a baseline for latency.
//!
//! The client and each voter are a thread with a UDP socket on the loopback interface. The leader verifies the sender's
//! signature and signs the block, the followers verify both signatures, and a majority does a synced write. There is no
//! encryption, chain or state, so any further latency of a real put is software overhead.
//!
//! Every wait is limited by `RECEIVE_TIMEOUT`. If anything fails, the report omits this figure and the benchmark
//! continues.

use std::fs::File;
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::key::SecretKey;
use quipu_crypto::signature::{SignedHash, verify_batch};
use quipu_ledger::transaction::SignedTransaction;

use super::calibration::{CALIBRATION_TIME, WRITE_PAYLOAD};

const RECEIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The put number that tells a node to exit.
const STOP_MESSAGE: u64 = u64::MAX;
/// The size of a message: about that of a put with a 200-byte value.
const MESSAGE_BYTES: usize = 400;

/// Returns a message that is filled with the number of a put.
fn message(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(MESSAGE_BYTES / 8)
}

fn receive(socket: &UdpSocket) -> io::Result<(u64, SocketAddr)> {
    let mut message = [0; MESSAGE_BYTES];
    let (_, from) = socket.recv_from(&mut message)?;
    let number = message.first_chunk().copied().unwrap_or_default();
    Ok((u64::from_le_bytes(number), from))
}

fn socket() -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.set_read_timeout(Some(RECEIVE_TIMEOUT))?;
    Ok(socket)
}

/// The signatures of a put: the sender's, and the leader's for the block.
type PutSignatures = (SignedHash, SignedHash);

/// A simulated voter.
struct BaselineNode<'a> {
    socket: UdpSocket,
    file: File,
    puts: &'a [PutSignatures],
}

impl<'a> BaselineNode<'a> {
    fn new(dir: &Path, puts: &'a [PutSignatures]) -> io::Result<Self> {
        Ok(Self { socket: socket()?, file: tempfile::tempfile_in(dir)?, puts })
    }

    fn signed(&self, number: u64) -> io::Result<&PutSignatures> {
        let index = usize::try_from(number).ok();
        let index = index.and_then(|index| index.checked_rem(self.puts.len()));
        let put = index.and_then(|index| self.puts.get(index));
        put.ok_or_else(|| io::Error::other("there are no sample transactions"))
    }

    fn store(&mut self) -> io::Result<()> {
        self.file.write_all(&WRITE_PAYLOAD)?;
        self.file.sync_data()
    }

    fn follow(mut self) -> io::Result<()> {
        loop {
            let (number, leader) = receive(&self.socket)?;
            if number == STOP_MESSAGE {
                return Ok(());
            }
            let (sender, block) = self.signed(number)?;
            verify_signatures(&[*sender, *block])?;
            self.store()?;
            self.socket.send_to(&message(number), leader)?;
        }
    }

    /// Serves `client`. A put is complete once a majority that includes this node has stored it.
    fn lead(mut self, key: &SecretKey, client: SocketAddr, followers: &[SocketAddr]) -> io::Result<()> {
        let acks_needed = followers.len().div_ceil(2);
        loop {
            let (number, from) = receive(&self.socket)?;
            if from != client {
                continue; // a late acknowledgement from a follower
            }
            if number != STOP_MESSAGE {
                let (sender, block) = self.signed(number)?;
                verify_signatures(&[*sender])?;
                let _signature = key.sign(&block.hash);
            }
            for follower in followers {
                self.socket.send_to(&message(number), follower)?;
            }
            if number == STOP_MESSAGE {
                return Ok(());
            }
            self.store()?;
            for _ in 0..acks_needed {
                while receive(&self.socket)?.0 != number {}
            }
            self.socket.send_to(&message(number), client)?;
        }
    }
}

fn verify_signatures(signed: &[SignedHash]) -> io::Result<()> {
    let error = || io::Error::other("a signature that was just made does not verify");
    verify_batch(signed).then_some(()).ok_or_else(error)
}

/// The latency of a bare put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BarePut {
    pub(super) p50: Duration,
    pub(super) p99: Duration,
}

/// Measures sequential puts on `nodes` voters, which write their files in `dir`.
pub(super) fn measure_bare_put(dir: &Path, nodes: usize, transactions: &[SignedTransaction]) -> io::Result<BarePut> {
    let key = SecretKey::generate().map_err(io::Error::other)?;
    let with_block = |transaction: &SignedTransaction| {
        let sender = transaction.signed_hash();
        let hash = Hash::of(Context::Header, &[sender.hash.as_bytes()]);
        let block = SignedHash { key: key.public(), hash, signature: key.sign(&hash) };
        (sender, block)
    };
    let puts: Vec<PutSignatures> = transactions.iter().map(with_block).collect();
    let leader = BaselineNode::new(dir, &puts)?;
    let leader_address = leader.socket.local_addr()?;
    let followers = (1..nodes).map(|_| BaselineNode::new(dir, &puts));
    let followers = followers.collect::<io::Result<Vec<BaselineNode<'_>>>>()?;
    let follower_addresses = followers.iter().map(|follower| follower.socket.local_addr());
    let follower_addresses = follower_addresses.collect::<io::Result<Vec<SocketAddr>>>()?;
    let client = socket()?;
    let client_address = client.local_addr()?;
    // A node that fails stops responding, so the client times out and the measurement ends.
    thread::scope(|scope| {
        for follower in followers {
            scope.spawn(|| follower.follow());
        }
        let key = &key;
        scope.spawn(move || leader.lead(key, client_address, &follower_addresses));
        let latency = send(&client, leader_address);
        client.send_to(&message(STOP_MESSAGE), leader_address)?;
        latency
    })
}

fn send(client: &UdpSocket, leader: SocketAddr) -> io::Result<BarePut> {
    let started = Instant::now();
    let mut latencies = Vec::new();
    for number in 0..STOP_MESSAGE {
        let sent = Instant::now();
        if sent.duration_since(started) >= CALIBRATION_TIME {
            break;
        }
        client.send_to(&message(number), leader)?;
        receive(client)?;
        latencies.push(sent.elapsed());
    }
    latencies.sort_unstable();
    let percentile = |percent: usize| latencies.get(latencies.len().saturating_mul(percent) / 100).copied();
    Ok(BarePut { p50: percentile(50).unwrap_or_default(), p99: percentile(99).unwrap_or_default() })
}
