//! The server behind `quipu gateway`. It takes plain JSON over HTTP, and signs, routes and retries for its callers.
//!
//! Start reading at `write`, which takes a request through these modules:
//!
//! | Step | Module |
//! | --- | --- |
//! | Accepted by the node's listener, with its timeouts, TLS, quotas and access log | `server` |
//! | Authenticated, and mapped to a member key and namespaces | `auth`, `auth_log`, `config`, `member` |
//! | Parsed, and checked against those namespaces | `planner`, `scope`, `own_part` |
//! | Looked up by its idempotency key; or else planned, signed, recorded and sent | `delivery`, `audit`, `log` |
//! | Answered | `reply` |
//!
//! `reads` serves the reads and events of the node's API, `private` the private values, `health` the probes, `metrics`
//! the metrics, and `openapi` the description. `lockout` refuses the callers of a key that the ledger has revoked.
//! `shares` divides the capacity among callers, and `hosted` checks those that sign for themselves.
//!
//! # Invariants
//!
//! - Only the configuration names keys and files. Nothing in a request does.
//! - Nothing is signed or replayed before every operation of the request has passed the scope check.
//! - A write that the gateway signs is answered with 200 only if it was applied. A relayed one gets a node's answer.
//! - A write that has begun continues if its caller disconnects.
//! - No private value, and no unsalted hash of one, is logged, stored outside the vault, or quoted in an error.
#![cfg_attr(test, allow(deprecated, reason = "tests build and inspect membership blocks"))]
#![forbid(unsafe_code)]

mod audit;
mod auth;
mod auth_log;
mod config;
mod delivery;
mod health;
mod hosted;
mod lockout;
mod log;
mod member;
mod metrics;
mod openapi;
mod own_part;
mod planner;
mod private;
mod reads;
mod reply;
mod rotation;
mod scope;
mod server;
mod shares;
mod state;
mod write;

pub use self::config::{Access, ConfigError, ConfigFile, Grant};
pub use self::log::LogWriter;
pub use self::planner::{Connect, Draft, MemberPlanner, PlanError, PlanOptions, Planned, Planner, Source};
pub use self::private::PrivateValues;
pub use self::server::{Server, Settings, StartError};
