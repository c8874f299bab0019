//! Paths and method names of release `cee339a` that have changed since.
//!
//! They keep released programs compiling and are hidden from the documentation. Code in this workspace uses the new
//! names. Each `in_*` module is re-exported by the module that it is named after.
#![allow(missing_docs, reason = "the items are documented under their new names")]

pub(crate) mod in_root {
    pub use crate::{
        GenesisDiagnostic as Finding, GenesisDiagnostics as Findings, GenesisProblem as Problem, TomlLocation as Place,
    };

    pub mod finding {
        pub use crate::{
            GenesisDiagnostic as Finding, GenesisDiagnostics as Findings, GenesisProblem as Problem,
            TomlLocation as Place,
        };
    }

    pub mod parties {
        pub use crate::{NodeFile, OrganisationFile};
    }
}
