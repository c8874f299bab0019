//! Opening the archive that a command names: in a directory, in S3, or on a ring of archive peers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quipu_archive::{Archive, Backend, Location};
use quipu_client::ClientError;
use quipu_ring::{Damage, RemoteLedger, Ring, RingSettings};

use super::{CLIENT_KEY_FILE, known_network, locate, missing_key_error, passphrase, read_genesis};
use crate::args::archive::S3Args;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::session::keys::refuse_agent;

/// The options with which a command reaches an archive.
#[derive(Clone, Copy)]
pub(crate) struct ArchiveAccess<'a> {
    s3: &'a S3Args,
    ring: RingAccess<'a>,
}

/// The options with which a command reaches a ring, which admits only members.
#[derive(Clone, Copy)]
pub(crate) struct RingAccess<'a> {
    /// The value of `--genesis`, which takes precedence over `--network`.
    pub(crate) genesis: Option<&'a Path>,
    pub(crate) identity: &'a IdentityArgs,
    pub(crate) global: &'a GlobalArgs,
    pub(crate) output: Output,
}

impl<'a> ArchiveAccess<'a> {
    pub(crate) const fn new(
        s3: &'a S3Args,
        genesis: Option<&'a Path>,
        identity: &'a IdentityArgs,
        global: &'a GlobalArgs,
        output: Output,
    ) -> Self {
        let ring = RingAccess { genesis, identity, global, output };
        Self { s3, ring }
    }

    /// Prepares access to `place`. Each peer of a ring that serves damaged data is named once, in a warning.
    pub(crate) fn connect(&self, place: &str) -> Result<Arc<dyn Backend>, CliError> {
        let peers = match Location::parse(place)? {
            Location::Ring { peers } => peers,
            other => return Ok(other.connect(|| self.s3.settings())?),
        };
        let output = self.ring.output;
        let named = Mutex::new(BTreeSet::new());
        let warn = move |damage: &Damage| {
            if named.lock().is_ok_and(|mut named| named.insert(damage.peer.clone())) {
                let Damage { peer, segment, reason, .. } = damage;
                output.warn(format_args!("peer {peer} has a damaged copy of {segment}: {reason}"));
            }
        };
        Ok(Arc::new(self.ring.connect(peers, warn)?))
    }

    /// Opens the existing archive in `place`.
    pub(crate) fn open(&self, place: &str) -> Result<Archive, CliError> {
        Ok(Archive::open(self.connect(place)?)?)
    }
}

impl RingAccess<'_> {
    /// Asks the ledger for the membership, and prepares a client of the ring with these peers. Without a ledger, the
    /// ring can still be read.
    pub(crate) fn connect(
        &self,
        peers: Vec<String>,
        on_damage: impl Fn(&Damage) + Send + Sync + 'static,
    ) -> Result<Ring, CliError> {
        quipu_ring::check_addresses(&peers).map_err(CliError::usage)?;
        let (genesis, default_key) = self.files()?;
        let genesis = read_genesis(&genesis)?;
        let given = self.global.connect_key.clone().or(self.identity.given());
        let file = given.or(default_key).ok_or_else(missing_key_error)?;
        refuse_agent(&file, "the archive ring")?;
        let key = passphrase::load_secret_key(&file)?;
        let network = known_network(genesis.block(), &self.global.contacts());
        let ledger = RemoteLedger::new(network, genesis.block(), &key)?;
        match ledger.refresh() {
            Ok(_) => {}
            Err(error @ ClientError::Refused { .. }) => return Err(error.into()),
            Err(_) => {
                let warning = "no node reports the membership, so peers of revoked members are not recognised";
                self.output.warn(warning);
                ledger.mark_outdated();
            }
        }
        Ok(Ring::new(RingSettings {
            network: genesis.network_id(),
            peers,
            key,
            ledger: Arc::new(ledger),
            scratch: std::env::temp_dir(),
            on_damage: Box::new(on_damage),
        })?)
    }

    /// The genesis file, and a development network's key if there is one.
    fn files(&self) -> Result<(PathBuf, Option<PathBuf>), CliError> {
        let of_network = locate(self.global, CLIENT_KEY_FILE);
        let Some(genesis) = self.genesis else {
            return of_network.map_err(|error| match self.global.network {
                Some(_) => error,
                None => CliError::usage("a ring admits only members of its network")
                    .hint("give --network, or --genesis and a member's --key"),
            });
        };
        let beside = Some(genesis.with_file_name(CLIENT_KEY_FILE)).filter(|key| key.is_file());
        Ok((genesis.to_owned(), beside.or_else(|| of_network.ok()?.1)))
    }
}
