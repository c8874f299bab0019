//! Limits on genesis files and their fields, and the default network parameters.
//!
//! A file's size is checked before it is read, so an untrusted file cannot cause an unbounded allocation. The limits on
//! transactions and blocks are defined in `quipu_ledger`.

use quipu_ledger::limits::MAX_LIFETIME_RANGE_MS;

/// The maximum size of a genesis, organisation or node file, in bytes.
pub const MAX_FILE_BYTES: usize = 1024 * 1024;
/// The maximum length of the name of a network, organisation, member, node or role, in bytes.
pub const MAX_NAME_BYTES: usize = 64;
/// The maximum number of roles per member.
pub const MAX_ROLES: usize = 64;
/// The maximum number of write grants per namespace.
pub const MAX_GRANTS: usize = 256;
/// The maximum length of `host:port` in bytes. It allows for a domain name of 253 characters.
pub const MAX_ADDRESS_BYTES: usize = 260;
/// The latest allowed genesis time in Unix milliseconds: the end of the year 9998, which can still be formatted as RFC
/// 3339.
pub const MAX_TIME_MS: u64 = 253_370_764_799_999;

/// The default `max_lifetime` of a transaction: ten minutes. Nodes remember transaction ids for up to this long to
/// reject replays.
pub const DEFAULT_MAX_LIFETIME_MS: u64 = 600_000;

/// Commit certificates are on by default. A network without them cannot change its membership, so it can never enable
/// them later.
pub const DEFAULT_CERTIFICATES: bool = true;

/// State proofs are on by default. The authenticated state journal behind them cannot be enabled later, and a client
/// that does not trust the nodes needs it to verify the values it reads.
pub const DEFAULT_STATE_PROOFS: bool = true;

const _: () = assert!(DEFAULT_MAX_LIFETIME_MS >= *MAX_LIFETIME_RANGE_MS.start());
const _: () = assert!(DEFAULT_MAX_LIFETIME_MS <= *MAX_LIFETIME_RANGE_MS.end());
