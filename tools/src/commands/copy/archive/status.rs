//! `archive status`: prints the peers of a ring, the segments that lack copies, and the peers with damaged copies.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc;

use clap::Args;
use quipu_archive::{ArchiveError, Location};
use quipu_node::config;
use quipu_ring::{COPIES, Damage, PeerContact, PeerStatus, RingStatus, SegmentStatus};
use serde_json::{Value, json};

use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::output::table::{or_dash, table};
use crate::session::archive::RingAccess;
use crate::session::genesis_of;

/// The number of under-replicated segments that the text lists.
const MAX_LISTED_SEGMENTS: usize = 20;

/// Show the peers of a ring and the segments that lack copies.
#[derive(Args, Debug)]
pub(crate) struct Status {
    /// The ring, as ring://HOST:PORT of any peer (default: the archive of the development network in --network).
    place: Option<String>,
    /// The network's genesis file (default: --network).
    #[arg(long, value_name = "FILE")]
    genesis: Option<PathBuf>,
    #[command(flatten)]
    identity: IdentityArgs,
}

struct Report {
    place: String,
    ring: RingStatus,
    /// The copies that failed this command's own checks.
    found: Vec<Damage>,
}

/// What is known against one peer.
struct Suspect<'r> {
    /// One of its damaged copies.
    example: &'r Damage,
    /// The number of its copies that failed this command's checks.
    failed_checks: usize,
    reporters: Vec<&'r PeerContact>,
}

impl Status {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let place = self.place.clone().map_or_else(|| development_place(global), Ok)?;
        let Location::Ring { peers } = Location::parse(&place)? else {
            return Err(CliError::usage(format!("{place} is not a ring of archive peers"))
                .hint("give ring://HOST:PORT; `quipu archive list` shows an archive in a directory or in S3"));
        };
        let access = RingAccess { genesis: self.genesis.as_deref(), identity: &self.identity, global, output };
        let (sender, found) = mpsc::channel();
        let collect = move |damage: &Damage| drop(sender.send(damage.clone()));
        let ring = access
            .connect(peers, collect)?
            .status()
            .map_err(|error| ArchiveError::Unavailable { place: place.clone(), error })?;
        let found = found.try_iter().collect();
        let report = Report { place, ring, found };
        output.data(&report.json(), report.text())?;
        report.ring.missing().first().map_or(Ok(()), |missing| {
            let text = format!("no peer has a sound copy of the blocks {} to {}", missing.first, missing.last);
            Err(CliError::verification("archive_damaged", text)
                .hint("start the peers that are down, or run `quipu archive create` with a source that has the blocks"))
        })
    }
}

/// The place that the founders of a development network archive to.
fn development_place(global: &GlobalArgs) -> Result<String, CliError> {
    let configured = || {
        let dir = global.network.as_ref()?;
        let place_of = |name: &str| Some(config::read_all(&dir.join(name)).ok()?.1.archive?.place);
        genesis_of(global).ok()?.membership().nodes.iter().find_map(|node| place_of(&node.name))
    };
    configured().ok_or_else(|| {
        CliError::usage("no ring was given")
            .hint("give ring://HOST:PORT of any peer, or start some with `quipu network up --archive-peers 4`")
    })
}

impl Report {
    fn under_replicated(&self) -> impl Iterator<Item = &SegmentStatus> {
        self.ring.segments.iter().filter(|segment| segment.is_under_replicated)
    }

    fn suspects(&self) -> Vec<Suspect<'_>> {
        let mut suspects = BTreeMap::new();
        let reported = self.ring.peers.iter();
        let reported = reported.flat_map(|peer| peer.reports.iter().map(|damage| (damage, Some(&peer.contact))));
        for (example, reporter) in self.found.iter().map(|damage| (damage, None)).chain(reported) {
            let suspect = suspects.entry(example.peer.position()).or_insert(Suspect {
                example,
                failed_checks: 0,
                reporters: Vec::new(),
            });
            suspect.failed_checks = suspect.failed_checks.saturating_add(usize::from(reporter.is_none()));
            suspect.reporters.extend(reporter);
        }
        suspects.into_values().collect()
    }

    fn json(&self) -> Value {
        let missing = self.ring.missing();
        let segments = &self.ring.segments;
        let suspects = self.suspects().into_iter().map(|suspect| {
            json!({
                "address": suspect.example.peer.address(),
                "key": suspect.example.peer.key().to_string(),
                "index": suspect.example.peer.index().to_string(),
                "segment": suspect.example.segment.to_string(),
                "reason": suspect.example.reason,
                "failed_checks": suspect.failed_checks.to_string(),
                "reported_by": Vec::from_iter(suspect.reporters.iter().map(|peer| peer.address())),
            })
        });
        let ranges =
            missing.iter().map(|range| json!({"first": range.first.to_string(), "last": range.last.to_string()}));
        json!({
            "ok": missing.is_empty() && self.under_replicated().next().is_none() && self.found.is_empty(),
            "archive": self.place,
            "segment_blocks": self.ring.segment_length.to_string(),
            "peers": Vec::from_iter(self.ring.peers.iter().map(|peer| peer_json(peer, self.state(peer)))),
            "segments": segments.len().to_string(),
            "last": segments.last().map(|segment| segment.name.last.to_string()),
            "under_replicated": Vec::from_iter(self.under_replicated().map(segment_json)),
            "missing": Vec::from_iter(ranges),
            "suspects": Vec::from_iter(suspects),
        })
    }

    fn text(&self) -> String {
        let mut peers = table(&["PEER", "MEMBER", "INDEX", "ORGANISATION", "STATE", "SEGMENTS", "BYTES", "FREE"]);
        peers.add_rows(self.ring.peers.iter().map(|peer| {
            [
                peer.contact.to_string(),
                or_dash(peer.member.as_ref()),
                peer.contact.index().to_string(),
                peer.organisation.clone(),
                self.state(peer).to_owned(),
                peer.segments.to_string(),
                peer.used_bytes.to_string(),
                peer.free_bytes.to_string(),
            ]
        }));
        let segments = &self.ring.segments;
        let short = self.under_replicated().count();
        let blocks = segments.last().map(|last| format!(", up to block {}", last.name.last));
        let mut lines =
            vec![peers.trim_fmt(), format!("segments      {}{}", segments.len(), blocks.unwrap_or_default())];
        if short > 0 {
            lines.push(format!("copies        {short} segment(s) under-replicated"));
        } else if !segments.is_empty() && self.ring.missing().is_empty() {
            lines.push(format!("copies        every segment has {COPIES}"));
        }
        lines.extend(self.under_replicated().take(MAX_LISTED_SEGMENTS).map(|segment| {
            let copies = segment.copies.iter().map(|copy| format!("{} ({})", copy.peer, copy.organisation));
            let copies = Some(Vec::from_iter(copies).join(", ")).filter(|copies| !copies.is_empty());
            format!("too few       {}: {}", segment.name, copies.as_deref().unwrap_or("no sound copy"))
        }));
        let missing = self.ring.missing().into_iter();
        lines.extend(missing.map(|range| format!("missing       blocks {} to {}", range.first, range.last)));
        let failures = self.ring.peers.iter().filter_map(|peer| Some((&peer.contact, peer.failure.as_ref()?)));
        lines.extend(failures.map(|(peer, failure)| format!("unreachable   {peer}: {failure}")));
        lines.extend(self.suspects().iter().map(Suspect::line));
        lines.join("\n")
    }

    fn state(&self, peer: &PeerStatus) -> &'static str {
        let largest = self.ring.segments.iter().map(|segment| segment.bytes).max();
        match peer {
            PeerStatus { failure: Some(_), .. } => "unreachable",
            PeerStatus { is_leaving: true, .. } => "leaving",
            _ if peer.free_bytes < largest.unwrap_or(1) => "full",
            _ => "up",
        }
    }
}

impl Suspect<'_> {
    fn line(&self) -> String {
        let Damage { peer, segment, reason, .. } = self.example;
        let name = |reporter: &&PeerContact| {
            if *reporter == peer { "itself".to_owned() } else { reporter.to_string() }
        };
        let reporters = Vec::from_iter(self.reporters.iter().map(name)).join(", ");
        let evidence = match self.failed_checks {
            0 => format!("reported within the last hour by {reporters}"),
            count => format!("{count} of its copies failed just now"),
        };
        let reason =
            if reason.contains(&segment.to_string()) { reason.clone() } else { format!("{segment}: {reason}") };
        format!("damaged       {peer}, {evidence}: {reason}")
    }
}

fn peer_json(peer: &PeerStatus, state: &str) -> Value {
    json!({
        "address": peer.contact.address(),
        "key": peer.contact.key().to_string(),
        "index": peer.contact.index().to_string(),
        "position": peer.contact.position().to_string(),
        "member": peer.member,
        "organisation": peer.organisation,
        "state": state,
        "error": peer.failure,
        "segments": peer.segments.to_string(),
        "bytes": peer.used_bytes.to_string(),
        "free_bytes": peer.free_bytes.to_string(),
    })
}

fn segment_json(segment: &SegmentStatus) -> Value {
    let copies = segment.copies.iter();
    json!({
        "file": segment.name.to_string(),
        "first": segment.name.first.to_string(),
        "last": segment.name.last.to_string(),
        "copies": Vec::from_iter(copies.map(|copy| json!({"address": copy.peer.address(), "organisation": copy.organisation}))),
    })
}
