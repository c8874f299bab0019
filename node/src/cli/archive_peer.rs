//! `quipu-node archive-peer`: runs a peer of the archive that the members hold together.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, value_parser};
use quipu_archive::SegmentLength;
use quipu_client::SeedNode;
use quipu_crypto::key_file;
use quipu_genesis::ceremony;
use quipu_node::api::admin::archive_peer::PeerAdminServer;
use quipu_node::config::{node_dir, owner};
use quipu_node::passphrase::PassphraseArgs;
use quipu_node::telemetry::logging::LogFilter;
use quipu_ring::{ArchivePeer, MAX_PEERS_PER_MEMBER, PeerSettings};

use super::{raise_open_file_limit, signals};

const MAX_INDEX: i64 = MAX_PEERS_PER_MEMBER as i64 - 1;

#[derive(Debug, Args)]
pub(super) struct ArchivePeerArgs {
    /// The peer's own directory, which is created if necessary
    #[arg(long)]
    dir: PathBuf,
    /// The network's genesis file
    #[arg(long, value_name = "FILE")]
    genesis: PathBuf,
    /// The private key file of a member
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// host:port at which peers, nodes and clients will reach this peer (UDP)
    #[arg(long)]
    address: String,
    /// The most that the segments may take together, such as 500MiB, 20GB or 2TiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    max_size: u64,
    /// host:port of any running peer; can be repeated. Omit it for the first peer of a ring
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    join: Vec<String>,
    /// Which of the member's peers this is, from 0 to 15. Peers with the same key need different indexes
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = value_parser!(u8).range(..=MAX_INDEX))]
    index: u8,
    /// Hand over all segments to other peers, and then exit
    #[arg(long)]
    leave: bool,
    /// Address to listen on (default: the port of --address on every interface)
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// TCP address of the health and metrics endpoints (default: none)
    #[arg(long, value_name = "LISTEN")]
    operations: Option<SocketAddr>,
    /// A node to ask first for the membership, if those of the genesis have moved; can be repeated
    #[arg(long, value_name = "KEY@HOST:PORT", value_parser = |text: &str| SeedNode::try_from(text.to_owned()))]
    contact: Vec<SeedNode>,
    /// Blocks in a segment of a new ring: a power of two up to 1024 (default: as in the ring, or 1024)
    #[arg(long, value_name = "N")]
    segment_blocks: Option<SegmentLength>,
    /// Time between two checks of the neighbours, from 50 to 60000. The periods of repair are multiples of it
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = value_parser!(u64).range(50..=60_000))]
    interval_ms: u64,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    /// Log filter, such as info or info,quipu_ring=debug
    #[arg(long, env = "QUIPU_LOG", hide_env_values = true)]
    log: Option<String>,
}

impl ArchivePeerArgs {
    pub(super) fn run(self) -> anyhow::Result<()> {
        // Exit code 0 after --leave says that no segment is left.
        if self.leave {
            signals::ignore_harmless();
        } else {
            signals::cover_start()?;
        }
        owner::check(&self.dir, "peer.lock")?;
        let address = self.address;
        let listen = self
            .listen
            .or_else(|| node_dir::default_listen_address(&address))
            .with_context(|| format!("--address {address}: expected host:port, for example peer.example.org:7600"))?;
        let settings = PeerSettings {
            dir: self.dir,
            genesis: ceremony::read_complete(&self.genesis)?.block(),
            contacts: self.contact,
            key: key_file::read(&self.key, self.passphrase.read(true)?.as_deref())?,
            index: self.index,
            address,
            listen,
            join: self.join,
            max_bytes: self.max_size,
            segment_length: self.segment_blocks,
            interval: Duration::from_millis(self.interval_ms),
            is_leaving: self.leave,
        };
        LogFilter::begin_queued(&node_dir::default_config(listen), self.log.as_deref())?;
        raise_open_file_limit();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("cannot start the async runtime")?;
        runtime.block_on(async {
            // The handler comes first, and the start has its own thread, because it may wait for a node indefinitely.
            let signal = signals::shutdown_signal()?;
            let is_stopped = Cell::new(false);
            let mut stop = std::pin::pin!(async {
                signal.await;
                is_stopped.set(true);
            });
            let check_left = || {
                let advice =
                    "stopped before it had handed over all its segments; keep its directory, and repeat --leave";
                anyhow::ensure!(!(self.leave && is_stopped.get()), "the archive peer was {advice}");
                Ok(())
            };
            let (sender, started) = tokio::sync::oneshot::channel();
            std::thread::Builder::new()
                .spawn(move || drop(sender.send(ArchivePeer::start(settings))))
                .context("cannot start a thread")?;
            let peer = tokio::select! {
                biased;
                peer = started => peer.context("the start of the archive peer panicked")??,
                () = &mut stop => return check_left(),
            };
            let admin = self.operations.map(|listen| PeerAdminServer::start(listen, peer.metrics()));
            let _admin = admin.transpose()?;
            peer.run_until(stop).await?;
            tracing::info!("archive peer stopped");
            check_left()
        })
    }
}

/// Parses a number of bytes, with an optional decimal or binary unit. A unit of one letter is binary.
fn parse_size(text: &str) -> Result<u64, String> {
    let expected = || "expected a whole number with an optional unit, such as 500MiB, 20GB or 2TiB".to_owned();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let unit = unit.trim().to_ascii_lowercase();
    let (power, suffix) = (1..)
        .zip(['k', 'm', 'g', 't', 'p'])
        .find_map(|(power, prefix)| Some((power, unit.strip_prefix(prefix)?)))
        .unwrap_or((0, &unit));
    let base: u64 = match suffix {
        "b" => 1000,
        "" => 1024,
        "ib" if power > 0 => 1024,
        _ => return Err(expected()),
    };
    let number: u64 = number.parse().map_err(|_| expected())?;
    base.checked_pow(power).and_then(|scale| number.checked_mul(scale)).ok_or_else(|| "it is too large".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_or_binary_units() {
        let sizes = ["7", "7B", "2kB", "2K", "3 MiB", "1gb", "1TiB"].map(|text| parse_size(text).unwrap());
        assert_eq!(sizes, [7, 7, 2000, 2048, 3 << 20, 1_000_000_000, 1 << 40]);
        for text in ["", "GB", "1.5GB", "-1", "1iB", "1 bit", "99999PiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn only_text_that_starts_with_a_digit_is_a_size(text in "[0-9]{0,25}\\PC{0,4}") {
            assert!(parse_size(&text).is_err() || text.starts_with(|c: char| c.is_ascii_digit()));
        }
    }
}
