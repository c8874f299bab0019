//! The version that both programs report, which also says if they were compiled without optimisation.
//!
//! The mark is part of the version, as SemVer's build metadata. It thus reaches every place that shows a version, and
//! a client learns it from a node's status.

/// The version of this build, such as `0.4.0` or `0.4.0+unoptimised`. `build.rs` sets the `cfg`.
pub const VERSION: &str =
    if cfg!(unoptimised) { concat!(env!("CARGO_PKG_VERSION"), "+unoptimised") } else { env!("CARGO_PKG_VERSION") };

/// Whether a program that reports `version` was compiled without optimisation.
pub fn is_unoptimised(version: &str) -> bool {
    version.ends_with("+unoptimised")
}
