//! The released names of methods.

use std::time::{Duration, Instant};

use quipu_client::protocol::ResponseBody;
use quipu_consensus::input::{PersistSeq, SessionId};
use quipu_consensus::message::Message;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, TimeMs, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::{Signature, SignedHash};
use quipu_ledger::block::{Block, Header};
use quipu_ledger::certificate::Certificate;
use quipu_ledger::evidence::{SignedHeader, VerifiedEvidence};
use quipu_ledger::membership::Membership;
use quipu_ledger::recovery::{RecoverySummary, SignedRecovery};
use quipu_ledger::result::TransactionResult;
use quipu_ledger::rules::Ancestors;
use quipu_ledger::snapshot::{InvalidSyncData, StateSyncError};
use quipu_ledger::store::{Store, StoreError};
use quipu_ledger::vote::VoteStatement;

use crate::api::admin::health::{Health, NodeHandles};
use crate::api::admin::systemd::SystemdNotifier;
use crate::collections::fair::{Capacity, Quotas};
use crate::event_loop::durability_barrier::DurabilityBarrier;
use crate::evidence::divergence::Divergence;
use crate::evidence::equivocation::{EquivocationDetector, EvidenceCandidate};
use crate::evidence::fork::{CertifiedFork, ForkTracker};
use crate::evidence::{EvidenceFiles, EvidenceFilesError};
use crate::membership::keyring::Keyring;
use crate::mempool::ingress::{IngressReceiver, IngressSender, QueuedTransaction};
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::{BlockBytes, TransactionBytes};
use crate::protocol::responder::Responder;
use crate::replica::{Action, Replica, StepContext};
use crate::start::force_recover::{RecoverError, Survivor};
use crate::storage::corruption::{CorruptionReporter, CorruptionStats};
use crate::sync::peer_set::{SyncEnvironment, SyncPeers};
use crate::telemetry::latency::StageLatency;
use crate::telemetry::logging::LogFilter;
use crate::telemetry::status::SharedStatus;
use crate::validation::signature_cache::SignatureCache;
use crate::validation::signature_pool::SignaturePool;
use crate::validation::{CommitSignature, MessageValidator, TipUpdate, ValidatedBlock, ValidationError};

quipu_ledger::renamed_methods! {
    impl SystemdNotifier {
        fn stops(self: &Self) = stopping;
    }
    impl Health {
        fn takes_part(self: &Self, running: NodeHandles) = set_running;
    }
    impl SyncPeers<O> where [O: SyncEnvironment] {
        fn leave_out(self: &mut Self, signer: PublicKey, reason: &str) = ban_for_unusable_snapshot;
        fn blame(self: &mut Self, deceit: &InvalidSyncData, liar: PublicKey) = ban_for_invalid_data;
        fn honest(self: &Self) -> usize = usable_count;
        fn pass(self: &mut Self) = next_peer;
        fn turn(self: &Self) -> Option<PublicKey> = current_key;
        fn shown(self: &mut Self, store: &Store, enough: Height)
            -> Result<Height, StateSyncError> = verified_height;
        fn newest(self: &Self) -> Option<Height> = highest_reported_height;
        const fn outside(self: &Self) -> &O = environment;
    }
    impl Survivor {
        fn go_on(self: Self, request: SignedRecovery) -> Result<RecoverySummary, RecoverError> = force_recover;
    }
    impl LogFilter {
        fn now(self: &Self) -> String = current;
    }
    impl EquivocationDetector {
        fn suspect(self: &mut Self, found: Option<EvidenceCandidate>) = push_candidate;
        fn certificate(self: &mut Self, header: &Header, certificate: &Certificate) = record_certificate;
        fn vote(self: &mut Self, vote: (VoteStatement, Signature)) = record_vote;
        fn opening(self: &mut Self, block: &Block, last: BlockId) = record_opening_votes;
        fn block(self: &mut Self, header: &Header, signature: Option<Signature>) = record_header;
    }
    impl SignatureCache {
        fn are_good(self: &Self, claims: &[SignedHash]) -> bool = are_valid;
    }
    impl SharedStatus {
        fn keep(self: &Self, block: &Block, results: &[TransactionResult]) = cache_block;
        fn since_turn(self: &Self) -> Duration = since_last_tick;
        fn turn(self: &Self) = record_tick;
    }
    impl StageLatency {
        fn served(self: &Self, begun: Instant, count: u64) = record_batch;
    }
    impl Responder {
        fn give(self: Self, answer: ResponseBody) = respond;
    }
    impl Replica {
        fn flow(self: &mut Self, moment: &mut StepContext<'_>, out: &mut Vec<Action>) = advance;
        fn hands_over(self: &Self) -> bool = can_transfer_leadership;
    }
    impl Keyring {
        fn suffice(self: &Self, slot: Slot, membership: &Membership) -> bool = has_all_keys;
    }
    impl MessageValidator {
        fn certificate(
            self: &mut Self, stored: &dyn Ancestors, certificate: &Certificate, shown: Option<SignedHeader>
        ) -> Result<bool, ValidationError> = validate_certificate;
        fn signed(self: &mut Self, from: Slot, block: BlockId, outgoing: bool, signature: Signature)
            -> Result<Option<CommitSignature>, ValidationError> = validate_commit_signature;
        fn inspect(self: &mut Self, stored: &dyn Ancestors, from: Slot, message: Message<BlockBytes>)
            -> Result<Message<ChainBlock>, ValidationError> = validate;
        fn remember(self: &mut Self, known: ValidatedBlock) = cache_block;
        fn hear(self: &mut Self, news: TipUpdate) = on_tip_update;
        fn suspicions(self: &mut Self) -> Vec<EvidenceCandidate> = take_evidence_candidates;
        fn contradiction(self: &mut Self) -> Option<CertifiedFork> = take_fork;
        fn remembering(self: Self, most: usize) -> Self = with_cache_limit;
    }
    impl DurabilityBarrier<T> where [T] {
        fn open(self: &mut Self, seq: PersistSeq) -> impl Iterator<Item = T> + '_ = release;
        fn pass(self: &mut Self, after: Option<PersistSeq>, message: T) -> Option<T> = pass_or_hold;
    }
    impl Quotas<K> where [K: Copy + Eq + std::hash::Hash] {
        fn take(self: &mut Self, sender: K, bytes: usize) = acquire;
        fn give_back(self: &mut Self, sender: &K, bytes: usize) = release;
        const fn held(self: &Self) -> Capacity = used;
    }
    impl EvidenceFiles {
        fn look_again(self: &mut Self) -> Result<Vec<VerifiedEvidence>, EvidenceFilesError> = recheck_pending;
        fn take(self: &mut Self, suspicion: EvidenceCandidate)
            -> Result<Option<VerifiedEvidence>, EvidenceFilesError> = examine;
    }
    impl IngressReceiver {
        fn disbelieve(self: &Self, slot: Slot) = mark_untrusted;
        fn batch(self: &Self) -> Option<Vec<QueuedTransaction>> = next_batch;
    }
    impl IngressSender {
        fn forwarded(self: &Self, slot: Slot, session: SessionId, transactions: Vec<TransactionBytes>)
            -> Vec<TransactionId> = offer_forwarded;
    }
    impl Divergence {
        fn keep(self: &Self, store: &Store) -> String = save_evidence;
    }
    impl CorruptionReporter {
        fn ask(self: &Self, height: Height, hash: Hash) -> bool = request_repair;
        fn tell(self: &Self, error: &StoreError) -> bool = report;
        fn tally(self: &Self) -> &CorruptionStats = stats;
    }
    impl CorruptionStats {
        fn passed(self: &Self) -> Option<TimeMs> = last_scrub_time;
    }
    impl ForkTracker {
        fn judge(self: &mut Self, stored: &dyn Ancestors, end: Height, certificate: &Certificate)
            = observe_certificate;
        fn see(self: &mut Self, stored: &dyn Ancestors, end: Height, hash: Hash, shown: &SignedHeader)
            = observe_header;
    }
    impl CertifiedFork {
        fn keep(self: &Self, store: &Store) -> String = save_evidence;
    }
    impl SignaturePool {
        fn are_good(self: &Self, claims: &[SignedHash]) -> bool = are_valid;
    }
}
