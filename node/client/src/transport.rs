//! HEADER

pub(crate) mod close;
pub(crate) mod connect;
pub(crate) mod frame;
pub(crate) mod quic;
pub(crate) mod resolve;
pub(crate) mod runtime;
pub(crate) mod tls;
