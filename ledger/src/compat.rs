//! Paths and method names of release `cee339a` that have changed since.
//!
//! They keep released programs compiling and are hidden from the documentation. Code in this workspace uses the new
//! names. Each `in_*` module is re-exported by the module that it is named after.
#![allow(missing_docs, reason = "the items are documented under their new names")]

pub(crate) mod in_root {

    pub mod electorate {
        pub use crate::voter_set::{Voter, VoterSet as Electorate};
    }

    pub mod shown {
        pub use crate::display::{escape_inline as in_line, escape_multiline as alone};
    }
}

#[cfg(feature = "store")]
pub(crate) mod in_backup {
    #[cfg(feature = "store")]
    pub use crate::backup::{
        BackupManifest as Manifest, BackupProgress as Progress, FileMismatch as FileFault,
        read_store_summary as standing,
    };
}

pub(crate) mod in_block {
    pub use crate::block::{BlockKind as Kind, ExecutionCommitment as Executed};
}

pub(crate) mod in_certificate {
    pub use crate::certificate::{
        CertificateError as CertificateFault, verify as judge, verify_with_voter_set as judge_unless,
    };
}

pub(crate) mod in_evidence {
    pub use crate::evidence::{
        EvidenceError as EvidenceFault, HALT_PROOF_VERSION as OVERRULED_VERSION, HaltProof as Overruled,
        LocalClaim as Held, Misbehaviour as Lie, MisbehaviourProof as Proof, Offence as Said,
        VerifiedEvidence as Guilty, VerifiedHaltProof as Ruling, VerifiedLocalClaim as Side,
        WrongResultProof as FalseResult,
    };
}

pub(crate) mod in_execute {
    pub use crate::execute::{
        ExecutionProgress as Progress, KeyWrite as Written, Parallelism as Crew, ReplayKey as Remembered,
        Sequential as Alone, execute_with as execute_by,
    };
}

pub(crate) mod in_export {
    pub use crate::export::{
        ExportReader as Reader, ExportRecordError as ExportFault, ExportWriter as Writer, ExportedBlock as Exported,
    };
    #[cfg(feature = "store")]
    pub use crate::transfer::{
        ExportBlocks as Blocks, ExportSource as Chain, ExportSourceError as ChainError, import, read, verify,
    };
}

pub(crate) mod in_journal {
    pub use crate::journal::{
        ActiveEntries as Places, ActiveEntry as Place, InMemoryEntries as Current, JournalEntry as Entry,
        KeyLink as Link, SUBTREE_ENTRIES as PIECE, Subtree as Piece, entries_for_block as entries,
    };
}

pub(crate) mod in_limits {
    pub use crate::limits::{
        BLOCK_BATCH_BYTES as RUN_BYTES, MAX_HEADER_BATCH as MAX_HEADER_RUN,
        MAX_SNAPSHOT_MANIFEST_BYTES as MAX_IMAGE_MANIFEST_BYTES,
    };
}

pub(crate) mod in_proof {
    pub use crate::proof::{
        EntryInclusion as Place, EntryValidity as Held, ProofEntry as Shown, StateProofError as ProofFault,
        StateQuery as Question, VerifiedState as ProvenState,
    };
    #[cfg(feature = "store")]
    pub use crate::prover::{AssembledProof, HistoricalPage as PastPage};
}

pub(crate) mod in_receipt {
    #[cfg(feature = "store")]
    pub use crate::prover::{AssembledReceipt as Assembled, ReceiptOptions as Reach};
    pub use crate::receipt::{
        CertifiedHeader as Attested, MembershipAnchor as Footing, MembershipBlockProof as Change,
        ReceiptError as ReceiptFault, ResultHeaderProof as Naming, TrustedCheckpoint as Since,
        VerifiedCertification as Certified, VerifiedReceipt as Proven, VerifyPolicy as Demands, VoterSetProof as Roll,
        VoterSetTransition as Step,
    };
}

pub(crate) mod in_recovery {
    pub use crate::recovery::{RECOVERY_TERM_JUMP as RECOVERY_LEAP, RecoverySummary as Recovered};
}

pub(crate) mod in_rules {
    pub use crate::rules::{
        BlockValidationError as Fault, MembershipError as MembershipFault, ProposerSignatures as ProposerClaims,
        RecoveryBlockError as RecoveryFault,
    };

    pub mod quorum {
        pub use crate::quorum::{
            QuorumError as QuorumFault, check, check_with_voter_set as check_unless, majority,
            require_majority as demand,
        };
    }
}

pub(crate) mod in_rules_signatures {
    pub use crate::rules::signatures::{
        SIGNATURE_BATCH_SIZE as BATCH, TransactionValidationError as TransactionFault,
        check_unverified as check_unless, collect_signatures as claims,
    };
}

#[cfg(feature = "store")]
pub(crate) mod in_snapshot {
    #[cfg(feature = "store")]
    pub use crate::snapshot::{
        Backfill as Past, CertifiedTip as Outlook, HeaderBatchError as RunFault, InvalidSyncData as Deceit,
        NextFetch as Wanted, RestoreOutcome as Assembled, SnapshotDownload as Arrival, StateSnapshot as Image,
        StateSyncError as ArrivalError,
    };
    pub use crate::sync::{
        BackfillBlock as PastBlock, HeaderBatch as HeaderRun, HeaderLink, SignedManifest, SnapshotManifest as Manifest,
    };
}

pub(crate) mod in_state {
    pub use crate::state::{DigestMode as Digesting, PriorValue as Held, StateEntry as Entry};
}

#[cfg(feature = "store")]
pub(crate) mod in_store {
    #[cfg(feature = "store")]
    pub use crate::store::{
        BlockCorruption as BlockDamage, ExecutionPool as Workers, RecordCorruption as RecordDamage, StoreStats as Load,
        StoreSummary as Standing, UncachedReader as Tables,
    };

    pub mod record {
        #[cfg(feature = "store")]
        pub use crate::store::schema::{
            FORMAT_VERSION, Family, HeaderRecord, HistoryRecord, PeerWatermarkRecord as PromiseRecord, ResultsRecord,
            SignedRecord, VoteRecord, decode_frontier, decode_hash, decode_header_record, decode_height_key,
            decode_history_key, decode_history_record, decode_id, decode_incarnation, decode_index,
            decode_peer_watermark as decode_promise, decode_peer_watermark_key as decode_promise_key, decode_place,
            decode_position, decode_recent_key, decode_results_record, decode_state_value, encode_place,
            encode_position, encode_state_value, eviction_range as forgotten_range, height_key, history_key,
            history_prefix, index_key, meta, peer_watermark_key as promise_key, recent_key,
        };
    }
}

#[cfg(feature = "store")]
pub(crate) mod in_verify {
    #[cfg(feature = "store")]
    pub use crate::verify::{
        AuditFinding as Finding, BlockSource as Source, DivergentBlock as First, FindingKind as Kind,
        FindingLocation as Place, OpenedCopy as Chain, SnapshotVerdict as ImageVerdict, VerifyPhase as Step,
        VerifyProgress as Progress, VerifyReport as Report, verify_snapshot as judge_image,
    };
}

/// Defines methods under their released names. Each one calls the method that follows its `=`.
#[doc(hidden)]
#[macro_export]
macro_rules! renamed_methods {
    ($(impl $type:ty $(where [$($generics:tt)*])? {
        $($($word:ident)+ ($($argument:ident: $argument_type:ty),*) $(-> $result:ty)? = $current:ident;)*
    })*) => {$(
        impl $(<$($generics)*>)? $type {$(
            #[doc(hidden)]
            pub $($word)+ ($($argument: $argument_type),*) $(-> $result)? {
                Self::$current($($argument),*)
            }
        )*}
    )*};
}

mod methods {
    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::{Height, NetworkId};

    use crate::block::Block;
    use crate::evidence::{EvidenceError, Misbehaviour, Offence};
    use crate::journal::{InMemoryEntries, Journal, JournalEntry, Subtree};
    use crate::proof::StateProofError;
    use crate::receipt::{Certification, ReceiptError, VerifiedCertification, VerifyPolicy};
    use crate::result::Reason;
    use crate::rules::{Ancestors, BlockValidationError, ChainTip, ProposerSignatures};
    use crate::state::{DigestMode, PriorValue, StoredValue};

    renamed_methods! {
        impl DigestMode {
            fn held(self: Self, stored: StoredValue) -> PriorValue = prior_value;
        }
        impl ProposerSignatures {
            fn forget(self: &mut Self, last: Height) = discard_up_to;
        }
        impl ChainTip {
            fn asked(self: &Self) -> Option<Hash> = pending_change;
            fn check_signed(self: &Self, block: &Block, ancestors: &dyn Ancestors)
                -> Result<Self, BlockValidationError> = check_except_signature;
            fn check_among(self: &Self, block: &Block, ancestors: &dyn Ancestors)
                -> Result<Self, BlockValidationError> = check_with_ancestors;
        }
        impl Reason {
            const fn is_last_word(self: Self) -> bool = is_definitive;
        }
        impl ReceiptError {
            const fn is_lie(self: &Self) -> bool = is_invalid;
        }
        impl VerifiedCertification {
            fn meet(self: &Self, demands: &VerifyPolicy) -> Result<(), ReceiptError> = check_policy;
        }
        impl Certification {
            fn judge(self: &Self, genesis: &Block, trust: Option<(Height, Hash)>)
                -> Result<VerifiedCertification, ReceiptError> = verify;
        }
        impl StateProofError {
            const fn is_lie(self: &Self) -> bool = is_invalid;
        }
        impl Journal {
            fn keep(self: &mut Self, current: &mut InMemoryEntries, entries: &[JournalEntry]) = append_in_memory;
        }
        impl Subtree {
            fn holds(bits: &[u8; 32], index: u64) -> bool = is_active;
        }
        impl JournalEntry {
            const fn holds(self: &Self) -> bool = starts_active;
        }
        impl Misbehaviour {
            fn judge(self: &Self, network: NetworkId) -> Result<Offence, EvidenceError> = check_conflict;
        }
    }
}

#[cfg(feature = "store")]
mod store_methods {
    use std::collections::BTreeMap;
    use std::path::Path;

    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::{Height, Incarnation, Slot};

    use crate::store::schema::PeerWatermarkRecord;
    use crate::store::{OnDisk, OpenError, ReadView, Store, StoreError, StoreStats, StoreSummary, UncachedReader};
    use crate::sync::BackfillBlock;

    impl Store {
        #[doc(hidden)]
        pub fn at_hand<T>(
            &self,
            read: impl FnOnce(&ReadView<'_>) -> Result<T, StoreError>,
        ) -> Result<Option<T>, StoreError> {
            self.try_read_cached(read)
        }
    }

    renamed_methods! {
        impl Store {
            fn promises(self: &Self) -> Result<BTreeMap<Slot, PeerWatermarkRecord>, StoreError> = peer_watermarks;
            fn load_now(self: &Self) -> Result<StoreStats, StoreError> = stats;
            fn longest_memory(self: &Self) -> Result<u64, StoreError> = replay_window_ms;
            fn renew(dir: &Path, incarnation: Incarnation) -> Result<(), OpenError> = reset_incarnation;
            fn standing(self: &Self) -> Result<StoreSummary, StoreError> = summary;
            fn cut_at_opening(self: &Self) -> bool = had_corrupt_tail;
            fn past(self: &Self, first: Height, last: Height, max_bytes: usize)
                -> Result<Vec<BackfillBlock>, StoreError> = backfill_blocks;
        }
        impl UncachedReader {
            fn look(self: &Self, height: Height, hash: Hash) -> Result<OnDisk, StoreError> = check_block;
        }
        impl StoreError {
            const fn may_pass(self: &Self) -> bool = is_transient;
        }
    }
}

/// These types were unwind-safe in the release, whose locks were the standard library's.
#[cfg(feature = "store")]
mod unwind_safety {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use crate::store::UncachedReader;

    impl UnwindSafe for UncachedReader {}
    impl RefUnwindSafe for UncachedReader {}
}
