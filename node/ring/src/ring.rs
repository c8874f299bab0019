//! The client of a ring: finding a peer to start from, and walking the ring from a position.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quipu_archive::{ArchiveError, Location, SegmentLength};
use quipu_chord::{Position, Step, Walk};
use quipu_crypto::id::{Height, NetworkId};
use quipu_crypto::key::{PublicKey, SecretKey};

use crate::claims::{HeldCopy, ReadCache};
use crate::contact::{ContactRecord, PeerContact, check_addresses, segment_position};
use crate::ledger::Ledger;
use crate::protocol::{Damage, Description, Holding, Request, Response, Sender};
use crate::transport::{CallError, Transport};

/// How long a client waits for a further peer to start from, when it has one.
const FURTHER_ENTRY_WAIT: Duration = Duration::from_millis(200);
/// How long walks start from the same peers.
const ENTRY_LIFETIME: Duration = Duration::from_secs(5);
/// The number of peers from earlier walks that are tried besides the configured ones.
const REMEMBERED_PEERS: usize = 8;
/// The number of peers that are asked about a segment at the same time.
const SURVEY_BATCH: usize = 4;
/// Stands for the organisation of all peers whose keys are not known.
const UNKNOWN_ORGANISATION: &str = "(unknown)";

/// What a [`Ring`] needs.
pub struct RingSettings {
    /// The network whose archive the ring holds.
    pub network: NetworkId,
    /// The `host:port` of some peers. One that answers is enough.
    pub peers: Vec<String>,
    /// The key of a member or of a node.
    pub key: SecretKey,
    /// The source of the membership and of block hashes.
    pub ledger: Arc<dyn Ledger>,
    /// The directory in which [`Backend::write`](quipu_archive::Backend::write) keeps a segment while it uploads it. An
    /// `ArchiveWriter` does not use it.
    pub scratch: PathBuf,
    /// Called for each copy that fails a check. The read continues with another copy.
    pub on_damage: Box<dyn Fn(&Damage) + Send + Sync>,
}

/// A client of the ring of archive peers. It is displayed as its place.
pub struct Ring {
    pub(crate) network: NetworkId,
    pub(crate) transport: Arc<Transport>,
    pub(crate) ledger: Arc<dyn Ledger>,
    pub(crate) on_damage: Box<dyn Fn(&Damage) + Send + Sync>,
    pub(crate) scratch: PathBuf,
    pub(crate) cache: ReadCache,
    length: Mutex<Option<SegmentLength>>,
    addresses: Vec<String>,
    remembered: Mutex<Vec<PeerContact>>,
    entries: Mutex<Option<(Instant, Vec<PeerContact>)>>,
    /// The peer whose client this is. Its walks start there.
    home: OnceLock<PeerContact>,
}

/// A peer near a segment's position, and what it says about the segment.
#[derive(Clone, Debug)]
pub(crate) struct Neighbour {
    pub(crate) peer: PeerContact,
    pub(crate) organisation: String,
    pub(crate) holding: Result<Holding, CallError>,
}

impl Neighbour {
    /// The copy that the peer claims to have.
    pub(crate) fn copy(&self) -> Option<HeldCopy> {
        Some(HeldCopy {
            held: self.holding.as_ref().ok()?.held?,
            peer: self.peer.clone(),
            organisation: self.organisation.clone(),
        })
    }
}

impl Ring {
    /// Prepares access to the ring, without contacting it.
    ///
    /// # Errors
    /// If an address or the key is not usable.
    pub fn new(settings: RingSettings) -> Result<Self, ArchiveError> {
        check_addresses(&settings.peers).map_err(ArchiveError::Settings)?;
        let transport = Transport::new(settings.network, &settings.key);
        Ok(Self {
            network: settings.network,
            transport: Arc::new(transport.map_err(|error| ArchiveError::Settings(error.to_string()))?),
            ledger: settings.ledger,
            on_damage: settings.on_damage,
            scratch: settings.scratch,
            cache: ReadCache::default(),
            length: Mutex::default(),
            addresses: settings.peers,
            remembered: Mutex::default(),
            entries: Mutex::default(),
            home: OnceLock::new(),
        })
    }

    /// Runs requests on the transport's runtime, and blocks until they end.
    pub(crate) fn block_on<T>(&self, requests: impl Future<Output = T>) -> T {
        self.transport.runtime.block_on(requests)
    }

    /// The number of blocks in a full segment, which is the same for all peers of a ring.
    pub(crate) fn segment_length(&self) -> io::Result<SegmentLength> {
        if self.length.lock().is_none() {
            self.entries()?;
        }
        let length = *self.length.lock();
        length.ok_or_else(|| io::Error::other("its peer reports no valid segment length"))
    }

    /// Makes the client of a peer use that peer's segment length.
    pub(crate) fn set_segment_length(&self, length: SegmentLength) {
        *self.length.lock() = Some(length);
    }

    pub(crate) fn set_home(&self, peer: PeerContact) {
        self.home.get_or_init(|| peer);
    }

    /// The organisation of the member with this key, or `None` if its peers must not be used.
    pub(crate) fn organisation(&self, key: &PublicKey) -> Option<String> {
        let members = self.ledger.members();
        if members.is_hosted(key) {
            return None;
        }
        let known = members.get(key).map(|member| member.organisation.clone());
        known.or_else(|| self.ledger.is_membership_outdated().then(|| UNKNOWN_ORGANISATION.to_owned()))
    }

    /// The peer of a record, unless the record is invalid or its key is not a member's.
    pub(crate) fn locate(&self, record: ContactRecord) -> Option<PeerContact> {
        self.organisation(&record.key)?;
        record.locate(self.network)
    }

    /// Asks the peer at `address` to describe itself.
    pub(crate) async fn describe(&self, address: &str) -> Result<(PeerContact, Description), String> {
        let described = self.transport.describe(address, |key| self.organisation(key).is_some());
        let described = described.await.and_then(|(key, response)| match response {
            Response::Description(description) if description.contact.key == key => {
                let contact = description.contact.clone().locate(self.network);
                Ok((contact.ok_or(CallError::Unexpected)?, *description))
            }
            _ => Err(CallError::Unexpected),
        });
        described.map_err(|error| match error {
            CallError::OtherKey(key) => format!("{address}: its key {key} is not that of a current member"),
            other => format!("{address}: {other}"),
        })
    }

    /// Remembers peers as ways into the ring, for when the configured ones are gone.
    pub(crate) fn remember(&self, peers: impl IntoIterator<Item = PeerContact>) {
        let mut remembered = self.remembered.lock();
        for peer in peers {
            remembered.retain(|other| other.position() != peer.position());
            remembered.insert(0, peer);
        }
        remembered.truncate(REMEMBERED_PEERS);
    }

    /// The running peers that walks start from, so that no single one decides what the client sees. A peer that knows
    /// no others is the last choice, because it may just have started.
    fn entries(&self) -> io::Result<Vec<PeerContact>> {
        if let Some(home) = self.home.get() {
            return Ok(vec![home.clone()]);
        }
        let recent = self.entries.lock().clone();
        if let Some((_, peers)) = recent.filter(|(found_at, _)| found_at.elapsed() < ENTRY_LIFETIME) {
            return Ok(peers);
        }
        let mut found = self.block_on(self.describe_known_peers())?;
        let is_linked = found.iter().any(|(_, description)| !description.is_alone);
        found.retain(|(_, description)| description.is_alone != is_linked);
        let organisations_with = |blocks: u64| {
            let agreeing = found.iter().filter(|(_, description)| description.segment_blocks == blocks);
            BTreeSet::from_iter(agreeing.map(|(peer, _)| self.organisation(&peer.key()))).len()
        };
        let known = *self.length.lock();
        let lengths = found.iter().filter_map(|(_, description)| description.segment_length());
        let length = lengths.max_by_key(|length| (organisations_with(length.get()), Some(*length) == known));
        *self.length.lock() = length.or(known);
        found.retain(|(_, description)| description.segment_length() == length);
        let peers = Vec::from_iter(found.into_iter().map(|(peer, _)| peer));
        *self.entries.lock() = is_linked.then(|| (Instant::now(), peers.clone()));
        Ok(peers)
    }

    /// Asks all configured and remembered peers, but waits only briefly for the others once a linked one has answered.
    async fn describe_known_peers(&self) -> io::Result<Vec<(PeerContact, Description)>> {
        let mut addresses: BTreeSet<String> = self.addresses.iter().cloned().collect();
        addresses.extend(self.remembered.lock().iter().map(|peer| peer.address().to_owned()));
        let mut answers: FuturesUnordered<_> = addresses.iter().map(|address| self.describe(address)).collect();
        let mut found = Vec::new();
        let mut errors = Vec::new();
        let mut wait = Duration::MAX;
        while let Ok(Some(answer)) = tokio::time::timeout(wait, answers.next()).await {
            match answer {
                Ok((peer, description)) => {
                    wait = if description.is_alone { wait } else { FURTHER_ENTRY_WAIT };
                    found.push((peer, description));
                }
                Err(error) => errors.push(error),
            }
        }
        if found.is_empty() {
            return Err(io::Error::other(format!("no peer can be used; {}", errors.join("; "))));
        }
        Ok(found)
    }

    /// Sends one request of Chord. Returns `None` if the peer does not give a usable answer.
    pub(crate) async fn ask(
        &self,
        peer: &PeerContact,
        from: Option<Sender>,
        request: quipu_chord::Request,
    ) -> Option<quipu_chord::Response<PeerContact>> {
        self.organisation(&peer.key())?;
        let Ok(Response::Chord(response)) = self.transport.call(peer, Request::Chord { from, request }).await else {
            return None;
        };
        let response = response.locate(|record| self.locate(record));
        response.filter(|response| response.own.position() == peer.position())
    }

    /// The peers in ring order from `position` on, without those that do not answer.
    pub(crate) fn walk(&self, position: Position) -> io::Result<PeerWalk<'_>> {
        Ok(PeerWalk { ring: self, position, walk: Walk::new(position, self.entries()?), may_restart: true })
    }

    /// The peers in ring order from the position of the segment that starts at `first`.
    pub(crate) fn survey(&self, first: Height) -> io::Result<Survey<'_>> {
        Ok(Survey { peers: self.walk(segment_position(self.network, first))?, first, asked: Vec::new().into_iter() })
    }

    /// Asks `peer` about the segment that starts at `first`. A claim about another segment counts as no answer.
    pub(crate) async fn holding(&self, peer: &PeerContact, first: Height) -> Result<Holding, CallError> {
        let is_plausible = |holding: &Holding| {
            let fits = |length: &SegmentLength| holding.held.is_none_or(|held| held.name.fits(*length));
            holding.held.is_none_or(|held| held.name.first == first) && self.length.lock().as_ref().is_some_and(fits)
        };
        match self.transport.call(peer, Request::Holding(first)).await? {
            Response::Holding(holding) if is_plausible(&holding) => Ok(holding),
            _ => Err(CallError::Unexpected),
        }
    }
}

impl fmt::Display for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peers = self.addresses.clone();
        Location::Ring { peers }.fmt(f)
    }
}

/// A walk that performs its requests.
pub(crate) struct PeerWalk<'r> {
    ring: &'r Ring,
    position: Position,
    walk: Walk<PeerContact>,
    /// Whether it has found no peer yet, and has not tried a second entry.
    may_restart: bool,
}

impl PeerWalk<'_> {
    /// The next peer, or `None` after the last one.
    pub(crate) fn next(&mut self) -> io::Result<Option<PeerContact>> {
        loop {
            match self.walk.poll() {
                Step::Ask(peer, request) => {
                    let asked = self.ring.ask(&peer, None, request);
                    let response = self.ring.block_on(asked);
                    self.ring.remember(response.as_ref().map(|response| response.own.clone()));
                    self.walk.on_response(response);
                }
                Step::Peer(peer) => {
                    self.may_restart = false;
                    return Ok(Some(peer));
                }
                Step::End => return Ok(None),
                Step::Failed if std::mem::take(&mut self.may_restart) => {
                    self.ring.entries.lock().take();
                    let entries = self.ring.entries()?;
                    entries.iter().for_each(|entry| self.ring.transport.forget_failure(entry));
                    self.walk = Walk::new(self.position, entries);
                }
                Step::Failed => return Err(io::Error::other("a lookup failed, because the peers do not answer")),
            }
        }
    }
}

/// A walk that asks each peer about one segment.
pub(crate) struct Survey<'r> {
    peers: PeerWalk<'r>,
    first: Height,
    asked: std::vec::IntoIter<Neighbour>,
}

impl Survey<'_> {
    /// The next peer, or `None` after the last one.
    pub(crate) fn next(&mut self) -> io::Result<Option<Neighbour>> {
        if self.asked.len() == 0 {
            let ring = self.peers.ring;
            let first = self.first;
            let mut batch = Vec::new();
            while batch.len() < SURVEY_BATCH
                && let Some(peer) = self.peers.next()?
            {
                batch.extend(ring.organisation(&peer.key()).map(|organisation| (peer, organisation)));
            }
            let answers = batch.into_iter().map(async |(peer, organisation)| Neighbour {
                holding: ring.holding(&peer, first).await,
                peer,
                organisation,
            });
            self.asked = ring.block_on(join_all(answers)).into_iter();
        }
        Ok(self.asked.next())
    }
}
