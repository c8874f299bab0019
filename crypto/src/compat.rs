//! Paths and method names of release `cee339a` that have changed since.
//!
//! They keep released programs compiling and are hidden from the documentation. Code in this workspace uses the new
//! names. Each `in_*` module is re-exported by the module that it is named after.
#![allow(missing_docs, reason = "the items are documented under their new names")]

pub(crate) mod in_root {

    pub mod lattice {
        pub use crate::lthash::{LTHASH_LENGTH as LATTICE_LENGTH, LtHash as LatticeHash};
    }

    pub mod tally {
        pub use crate::multiset_checksum::{MultisetChecksum as Tally, MultisetChecksumKey as TallyKey};
    }
}
