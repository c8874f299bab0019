//! The interfaces that a node serves: the QUIC client service, the HTTP API and the admin server.

pub mod admin;
pub mod http;
mod peer_statuses;
pub mod service;
