//! Placing the copies of one segment. Writers and the peers' repair do this in the same way.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::thread;
use std::time::{Duration, Instant};

use quipu_chord::{Candidate, CopyState, Repair};

use crate::claims::HeldCopy;
use crate::contact::PeerContact;
use crate::protocol::{Held, Refusal};
use crate::ring::{Neighbour, Ring};
use crate::transport::CallError;

/// How long a peer that is receiving the segment from somebody else is waited for.
const MAX_BUSY_WAIT: Duration = Duration::from_secs(60);
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Starts to read a local copy from its beginning.
pub(crate) type OpenCopy<'a> = &'a dyn Fn() -> io::Result<Box<dyn Read + 'a>>;

/// Reads `file` from its beginning.
pub(crate) fn rewound(mut file: &File) -> io::Result<Box<dyn Read + '_>> {
    file.rewind()?;
    Ok(Box::new(file))
}

/// A local copy that is to be placed.
pub(crate) struct LocalCopy<'a> {
    pub(crate) held: Held,
    /// `None` if the copy is damaged or unreadable.
    pub(crate) contents: Option<OpenCopy<'a>>,
    /// The peer that has the copy, and whether that may keep it. `None` for a writer.
    pub(crate) owner: Option<(&'a PeerContact, bool)>,
}

/// The state of a segment after an attempt to place it.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    /// The other peers that should hold the segment and passed a check.
    pub(crate) copies: Vec<HeldCopy>,
    /// Whether there are three copies, counting the local one, in as many organisations as have a running peer.
    pub(crate) is_complete: bool,
    /// Whether the other copies make the local one unnecessary.
    pub(crate) is_surplus: bool,
    /// The number of uploads that succeeded.
    pub(crate) sent: u64,
    /// Whether a peer refused the local copy as invalid.
    pub(crate) was_refused: bool,
    /// Why peers have no copy.
    pub(crate) failures: Vec<String>,
}

impl Ring {
    /// Checks the copies of a segment, and uploads it to the peers that should have one and do not.
    pub(crate) fn spread(&self, local: &LocalCopy<'_>) -> io::Result<Placement> {
        let mut survey = self.survey(local.held.name.first)?;
        let mut neighbours = Vec::<Neighbour>::new();
        let mut candidates = Vec::<Candidate<String>>::new();
        let mut placement = Placement::default();
        let mut own = None;
        let mut may_send = local.contents.is_some();
        loop {
            while !quipu_chord::is_enough(&candidates)
                && let Some(neighbour) = survey.next()?
            {
                let copy = match local.owner.filter(|(owner, _)| owner.position() == neighbour.peer.position()) {
                    Some((_, may_keep)) => {
                        own = Some(candidates.len());
                        if may_keep && may_send { CopyState::Intact } else { CopyState::Unusable }
                    }
                    None => placement.state(&neighbour.peer, self.examine(&neighbour, local.held)),
                };
                let is_longer = neighbour.copy().is_some_and(|copy| copy.held.name > local.held.name);
                if is_longer && matches!(copy, CopyState::Intact) && local.owner.is_some() {
                    // The local copy is out of date, and the holder of the longer one will replace it.
                    may_send = false;
                }
                let organisation = neighbour.organisation.clone();
                candidates.push(Candidate { organisation, copy });
                neighbours.push(neighbour);
            }
            let repair = quipu_chord::next_repair(&candidates, own);
            placement.is_surplus = matches!(repair, Repair::HandOver);
            let (Repair::SendTo(index), Some(open)) = (repair, local.contents.filter(|_| may_send)) else {
                break;
            };
            let Some((neighbour, candidate)) = neighbours.get_mut(index).zip(candidates.get_mut(index)) else {
                break;
            };
            let sent = self.send(neighbour, local.held, open, &mut placement);
            candidate.copy = placement.state(&neighbour.peer, sent);
        }
        placement.finish(&neighbours, &candidates, own);
        Ok(placement)
    }

    /// The state of a peer's copy, or why the peer cannot be a holder.
    fn examine(&self, neighbour: &Neighbour, local: Held) -> Result<CopyState, String> {
        let holding = neighbour.holding.as_ref().map_err(ToString::to_string)?;
        if holding.is_leaving {
            return Err(Refusal::Leaving.to_string());
        }
        if let Some(copy) = neighbour.copy().filter(|copy| copy.held.name >= local.name) {
            let checked = self.spot_check(&copy, local);
            return checked.map(|()| CopyState::Intact).map_err(|error| error.to_string());
        }
        let needed = local.bytes;
        let free = holding.free_bytes;
        if needed > free {
            return Err(Refusal::Full { needed, free }.to_string());
        }
        if self.ledger.members().reader(&neighbour.peer.key()).is_none() {
            return Err("no node has confirmed that its key is a member's".to_owned());
        }
        Ok(CopyState::Missing)
    }

    /// Uploads the segment, and then checks the peer's copy like any other.
    fn send(
        &self,
        neighbour: &mut Neighbour,
        local: Held,
        open: OpenCopy<'_>,
        placement: &mut Placement,
    ) -> Result<CopyState, String> {
        let started = Instant::now();
        loop {
            let mut contents = open().map_err(|error| error.to_string())?;
            match self.transport.store(&neighbour.peer, local.name, local.bytes, &mut contents) {
                Ok(()) => break,
                Err(CallError::Refused(Refusal::Busy)) if started.elapsed() < MAX_BUSY_WAIT => {
                    thread::sleep(BUSY_RETRY_DELAY);
                }
                Err(error) => {
                    placement.was_refused |= matches!(error, CallError::Refused(Refusal::Invalid(_)));
                    return Err(error.to_string());
                }
            }
        }
        let holding = self.holding(&neighbour.peer, local.name.first);
        neighbour.holding = self.block_on(holding);
        match self.examine(neighbour, local)? {
            CopyState::Intact => {
                placement.sent = placement.sent.saturating_add(1);
                Ok(CopyState::Intact)
            }
            _ => Err("it confirmed the upload, but has no copy".to_owned()),
        }
    }
}

impl Placement {
    fn state(&mut self, peer: &PeerContact, examined: Result<CopyState, String>) -> CopyState {
        examined.unwrap_or_else(|failure| {
            self.failures.push(format!("{peer}: {failure}"));
            CopyState::Unusable
        })
    }

    fn finish(&mut self, neighbours: &[Neighbour], candidates: &[Candidate<String>], own: Option<usize>) {
        let is_intact = |index: &usize| {
            let candidate = candidates.get(*index);
            candidate.is_some_and(|candidate| matches!(candidate.copy, CopyState::Intact))
        };
        let holders: Vec<usize> = quipu_chord::holders(candidates).into_iter().filter(is_intact).collect();
        let organisations = holders.iter().filter_map(|index| neighbours.get(*index));
        let running =
            neighbours.iter().filter(|neighbour| neighbour.holding.as_ref().is_ok_and(|holding| !holding.is_leaving));
        self.is_complete = is_fully_replicated(
            organisations.map(|holder| holder.organisation.as_str()),
            running.map(|neighbour| neighbour.organisation.as_str()),
        );
        let others = holders.into_iter().filter(|index| Some(*index) != own);
        self.copies = others.filter_map(|index| neighbours.get(index)?.copy()).collect();
    }
}

/// Whether there are three copies, in as many organisations as possible. The arguments have the organisation of each
/// copy and of each running peer.
pub(crate) fn is_fully_replicated<'o>(
    copies: impl IntoIterator<Item = &'o str>,
    running: impl IntoIterator<Item = &'o str>,
) -> bool {
    let copies: Vec<&str> = copies.into_iter().collect();
    let possible = BTreeSet::from_iter(running).len().min(quipu_chord::COPIES);
    copies.len() >= quipu_chord::COPIES && BTreeSet::from_iter(copies).len() >= possible
}
