//! Paths and method names of release `cee339a` that have changed since.
//!
//! They keep released programs compiling and are hidden from the documentation. Code in this workspace uses the new
//! names. Each `in_*` module is re-exported by the module that it is named after.
#![allow(missing_docs, reason = "the items are documented under their new names")]

pub(crate) mod in_engine {
    pub use crate::engine::{
        AllowedChange as Change, EngineSettings as Settings, EngineStatus as Status, RestoredState as Restored,
    };
}

pub(crate) mod in_message {
    pub use crate::message::{
        AppendAck as Accepted, AppendRejection as Rejected, ExecutionReport as Report, RepairRequest as Want,
        RepairResponse as Found, VoteResponse as VoteAnswer, Watermark as Promise,
    };
}

pub(crate) mod in_output {
    pub use crate::output::{ConflictEvidence as Evidence, StreamClass as Class};
}

pub(crate) mod in_quorum {
    pub use crate::quorum::{is_majority as majority, is_quorum as reached, quorum_height as height};
}

pub(crate) mod in_simulator {

    pub mod participant {
        pub use crate::simulator::process::{
            ChainLink as Link, DiskFault as Damage, DurabilityClaim as Claim, ProcessEvent as Event,
            SimEffect as Effect, SimProcess as Participant,
        };
    }
}

pub(crate) mod in_simulator_certificates {
    pub use crate::simulator::certificates::SimCommitStatement as Statement;
}

pub(crate) mod in_simulator_checkers {
    pub use crate::simulator::checkers::{
        InvariantResult as Verdict, SimNodeView as View, describe_invariant as meaning,
    };
}

pub(crate) mod in_simulator_coverage {
    pub use crate::simulator::coverage::{CoverageMark as Sight, can_affect as can_strike};
}

pub(crate) mod in_simulator_disk {
    pub use crate::simulator::disk::SimDisk as Disk;
}

pub(crate) mod in_simulator_faults {
    pub use crate::simulator::faults::{FaultConfig as Faults, FaultUnit as Dose};
}

pub(crate) mod in_simulator_network {
    pub use crate::simulator::network::{DeliveryOutcome as Passage, SimNetwork as Network};
}

pub(crate) mod in_simulator_random {
    pub use crate::simulator::random::SimRng as Random;
}

pub(crate) mod in_simulator_run {
    pub use crate::simulator::run::{RunOptions as Options, RunReport as Report};
}

mod methods {
    use std::collections::BTreeSet;

    use quipu_crypto::id::{BlockId, Slot};

    use crate::block::Configuration;
    use crate::engine::Role;
    use crate::input::PersistSeq;
    use crate::simulator::block::SimulatedBlock;
    use crate::simulator::checkers::{InvariantResult, Oracle, SimNodeView};
    use crate::simulator::coverage::{Coverage, CoverageMark};
    use crate::simulator::disk::SimDisk;
    use crate::simulator::faults::{Fault, FaultConfig};
    use crate::simulator::network::{DeliveryOutcome, SimNetwork};
    use crate::simulator::process::{DurabilityClaim, SimProcess};
    use crate::simulator::random::SimRng;

    impl SimNetwork {
        #[doc(hidden)]
        pub fn pass(
            &mut self,
            from: Slot,
            to: Slot,
            now: u64,
            faults: &FaultConfig,
            random: &mut SimRng,
        ) -> DeliveryOutcome {
            self.route(from, to, now, faults, random)
        }

        #[doc(hidden)]
        pub fn mend(&mut self) {
            self.heal();
        }
    }

    impl FaultConfig {
        #[doc(hidden)]
        pub fn ailing(&self, nags: bool) -> Self {
            self.healed_with_mild_faults(nags)
        }

        #[doc(hidden)]
        pub fn parted(self, random: &mut SimRng) -> Self {
            self.with_divergent_logs(random)
        }

        #[doc(hidden)]
        pub fn on_frail_disks(self, random: &mut SimRng, voters: &BTreeSet<Slot>) -> Self {
            self.with_lossy_disks(random, voters)
        }
    }

    impl<P: SimProcess> SimDisk<P> {
        #[doc(hidden)]
        pub fn mend(&mut self, mend: impl Fn(&mut P::Image)) {
            self.heal(mend);
        }

        #[doc(hidden)]
        pub fn strike(&mut self, strike: impl FnOnce(&mut P::Image) -> bool) -> bool {
            self.corrupt(strike)
        }

        #[doc(hidden)]
        pub fn is_still(&self) -> bool {
            self.is_synced()
        }

        #[doc(hidden)]
        pub fn ask(&mut self, seq: PersistSeq, write: P::Write, sync: bool) {
            self.submit(seq, write, sync);
        }
    }

    impl Coverage {
        #[doc(hidden)]
        pub fn see(&mut self, sight: CoverageMark) {
            self.record_mark(sight);
        }

        #[doc(hidden)]
        pub fn strike(&mut self, fault: Fault, role: Option<Role>) {
            self.record_fault(fault, role);
        }
    }

    impl Oracle {
        #[doc(hidden)]
        pub fn leaves(&mut self, node: SimNodeView<'_>, to: Slot, claim: DurabilityClaim) -> InvariantResult {
            self.on_send(node, to, claim)
        }

        #[doc(hidden)]
        pub fn forgot(&mut self, node: SimNodeView<'_>, before: &[BlockId]) -> InvariantResult {
            self.on_disk_fault(node, before)
        }
    }

    impl SimulatedBlock {
        #[doc(hidden)]
        pub fn is_sound(&self) -> bool {
            self.has_valid_hash()
        }
    }

    impl Configuration {
        #[doc(hidden)]
        pub fn names(&self, slot: Slot) -> bool {
            self.contains(slot)
        }

        #[doc(hidden)]
        pub fn votes(&self, slot: Slot) -> bool {
            self.is_voter(slot)
        }
    }
}
