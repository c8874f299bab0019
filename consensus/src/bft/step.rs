//! One step of the BFT engine: dispatching the input, acting on the new state, and emitting the step's one write before
//! its other outputs.

use quipu_crypto::id::{Height, Slot, Term};

use super::{Bft, BftBlock, BftRules};
use crate::bft_message::{BftMessage, Branch, Complaint};
use crate::engine::Role;
use crate::input::{BftInput, Input, PersistSeq, Tick};
use crate::message::{Message, Watermark};
use crate::output::{BftOutput, Halt, LogOperation, Output, RoleChange};
use crate::shared::BlockRepair as _;

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    pub(super) fn run_step(&mut self, now: Tick, out: &mut Vec<Output<B>>, handle: impl FnOnce(&mut Self)) {
        if self.halt.is_some() {
            return;
        }
        let committed = self.commit;
        self.log.trim(committed.height.min(self.durable().height), self.settings.cache_bytes);
        self.advance_clocks(now);
        handle(self);
        if self.halt.is_none() {
            self.act();
            self.halt = self.broken_invariant().map(Halt::Invariant);
        }
        if let Some(halt) = &self.halt {
            self.outputs.clear();
            return out.push(Output::Halt(halt.clone()));
        }
        out.extend(self.take_write());
        out.append(&mut self.effects);
        // This step's write is already taken, so the commit hint goes into a later one, after the certificate.
        if self.commit != committed {
            self.writes.piggyback_commit_hint(self.commit.height, now);
            self.hold_back_new_membership(committed.height);
        }
    }

    /// If a membership block above `committed` has just committed, delays its execution until the next step's write has
    /// synced the certificate. A node restarts with its executed blocks committed. Without the certificate it could not
    /// convince its peers, and would expect other candidates than they do.
    fn hold_back_new_membership(&mut self, committed: Height) {
        if self.membership_certified.block.height > committed {
            self.durable_lock = self.durable_lock.min(committed);
            // The writes in flight precede the certificate, so their completion must not raise `durable_lock`.
            self.lock_writes.clear();
            self.is_lock_staged = true;
        }
    }

    /// Does whatever the state now calls for.
    fn act(&mut self) {
        self.try_finish_recovery();
        self.drop_outdated_pending();
        // Do not end a term that this node has just won: its opening block must be the next change of the state.
        if self.leadership.is_none() || self.is_term_opened() {
            self.review_term();
        }
        self.sign();
        // The leader's own signature can complete a certificate, which raises the lock and calls for another signature.
        while self.release_signatures() {
            self.sign();
        }
        self.count_votes();
        // Statuses go before the requests below, because a peer ignores a new session until it has a status.
        self.send_heartbeats();
        self.send_commit_notices(None);
        self.advance_reads();
        self.start_downloads();
        self.serve_requests();
        self.report_role();
    }

    pub(super) fn on_input(&mut self, input: Input<B>) {
        match input {
            Input::Tick => {
                self.review_work();
                self.request_repairs();
            }
            Input::PeerUp { peer, session } if peer != self.slot && self.session(peer) < Some(session) => {
                self.set_session(peer, Some(session));
            }
            Input::PeerDown { peer, session } if self.session(peer) == Some(session) => self.set_session(peer, None),
            Input::Receive { from, message: Message::Want(request), .. } if self.is_member(from) => {
                self.on_repair_request(from, request);
            }
            Input::Receive { message: Message::Found(response), .. } => self.on_repair_response(response),
            Input::Propose { block, awaited_by } => self.on_own_block(block, awaited_by),
            Input::Persisted { seq } => self.on_persisted(seq),
            Input::PersistFailed { .. } => self.halt = Some(Halt::WriteFailed),
            Input::Loaded { fetch, previous, blocks } => self.on_loaded(fetch, previous, blocks),
            Input::Executed { report } => self.executed = report,
            Input::Read { ticket } => self.reads.waiting.push(ticket),
            Input::Transfer { to } => {
                // The term number determines the next candidate, so a transfer cannot choose its target.
                let has_successor = to != Some(self.slot) && !self.membership.other_voters(self.slot).is_empty();
                if has_successor && self.leader_or_candidate() == Some(self.slot) {
                    self.complain(Complaint::StepDown);
                }
            }
            Input::Distrust { leader } => {
                self.abandon_download(leader);
                if self.leader_or_candidate() == Some(leader) {
                    self.complain(Complaint::NoLeader);
                }
            }
            Input::MayCampaign(may) => self.may_campaign = may,
            Input::MayAppend(may) => self.may_append = may,
            Input::Damaged { height, hash } => self.on_corrupt_block(height, hash),
            // Stale sessions, the other engines' messages, and requests for what every block gets anyway.
            Input::PeerUp { .. }
            | Input::PeerDown { .. }
            | Input::Receive { .. }
            | Input::Certify
            | Input::Certified { .. } => {}
        }
    }

    pub(super) fn on_bft_input(&mut self, input: BftInput<B>) {
        match input {
            BftInput::Receive { from, session, message } => {
                if self.session(from) == Some(session) {
                    self.on_message(from, message);
                }
            }
            BftInput::Checked { block, has_passed } => self.on_checked(block, has_passed),
            BftInput::Waiting { since } => self.work.of_host = since,
        }
    }

    fn on_message(&mut self, from: Slot, message: BftMessage<B>) {
        if let BftMessage::Status(status) = message {
            self.on_status(from, status);
        }
        let is_from_leader = self.leader_or_candidate() == Some(from);
        // Ignore a session until its first status, because that is where the host checks the peer's incarnation.
        let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.status.is_some()) else {
            return;
        };
        peer.heard_at = self.now;
        if is_from_leader {
            self.timers.on_leader_heard();
        }
        match message {
            BftMessage::Status(_) => {}
            BftMessage::Vote(vote) => peer.vote = Some(vote),
            BftMessage::Propose(branch) => drop(self.on_branch(from, &[], &branch)),
            BftMessage::Proposed(block) => peer.download.proposed = Some(block),
            BftMessage::Signed(signed) => self.on_signed(from, signed),
            BftMessage::Certified(certificate) => {
                let blocks = Vec::new();
                let certificates = vec![certificate];
                self.on_branch(from, &[], &Branch { blocks, certificates });
            }
            BftMessage::Fetch(request) => peer.upload.request = Some(request),
            BftMessage::Blocks(branch) => self.on_blocks(from, &branch),
            BftMessage::ReadRequest(number) => {
                self.send_commit_notices(Some(from));
                if let Some(lock) = self.reported_lock() {
                    self.send(from, BftMessage::ReadResponse(number, lock));
                }
            }
            BftMessage::ReadResponse(number, lock) => self.on_read_response(from, number, lock),
        }
    }

    fn on_persisted(&mut self, seq: PersistSeq) {
        self.halt = self.writes.complete(seq).err();
        while let Some((_, height)) = self.lock_writes.pop_front_if(|(write, _)| *write <= seq) {
            self.durable_lock = height;
        }
    }

    pub(super) fn needs_synced_write(&self) -> bool {
        self.is_lock_staged || self.writes.has_staged()
    }

    /// The step's write. Every synced write is counted in the store and in the watermark, so that the loss of any
    /// shows.
    fn take_write(&mut self) -> Option<Output<B>> {
        if self.needs_synced_write() {
            self.synced_writes = self.synced_writes.saturating_add(1);
            // This engine stores its count of writes in place of the start number. Staging it also ensures that there
            // is a synced write if only the lock has changed.
            self.last_synced_write = self.writes.stage(LogOperation::Start(self.synced_writes));
        }
        if std::mem::take(&mut self.is_lock_staged) {
            let seq = self.last_synced_write;
            let lock = self.lock.clone();
            self.lock_writes.push_back((seq, lock.block.height));
            self.outputs.push(BftOutput::Lock { seq, lock });
        }
        let watermark = Watermark {
            start: self.synced_writes,
            vote: self.vote.term,
            accepted: self.commit,
            accepted_in: self.commit.term,
        };
        self.writes.take_write(false, self.now, self.settings.election_max_ms, Some(watermark))
    }

    /// The role, the term and the leader, as operators see them.
    pub(super) fn standing(&self) -> (Role, Term, Option<Slot>) {
        let role = if self.leadership.is_some() {
            return (Role::Leader, self.vote.term, Some(self.slot));
        } else if self.membership.retired().is_some() {
            Role::Retired
        } else if self.lost_in.is_some() {
            Role::Recovering
        } else if !self.is_term_opened() && self.candidate() == Some(self.slot) {
            Role::Candidate
        } else {
            Role::Follower
        };
        // The log may name this node as the leader although it no longer leads, for example after a restart (S6).
        (role, self.vote.term, self.leader.filter(|leader| *leader != self.slot))
    }

    fn report_role(&mut self) {
        let standing @ (role, term, leader) = self.standing();
        if std::mem::replace(&mut self.reported, standing) != standing {
            // The role is never `Leader` here, because `count_votes` has already reported that change.
            self.effects.push(Output::Role(match role {
                Role::Candidate => RoleChange::Candidate { term },
                _ => RoleChange::Follower { term, leader },
            }));
        }
    }
}
