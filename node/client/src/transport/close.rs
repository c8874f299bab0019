//! Closing QUIC connections with an application close code.

use quinn::{ConnectionError, VarInt};

use crate::protocol::CloseCode;

impl CloseCode {
    /// Every code.
    const ALL: [Self; 5] = [Self::Stopping, Self::Stranger, Self::Protocol, Self::Replaced, Self::Full];

    /// The error code in QUIC's application close frame.
    pub const fn number(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }

    /// A human-readable description, which is also sent as the close frame's reason phrase.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::Stopping => "the node is shutting down",
            Self::Stranger => "the key is not in any membership known to this node",
            Self::Protocol => "protocol violation",
            Self::Replaced => "replaced by a newer connection",
            Self::Full => "too many connections",
        }
    }

    /// The code with which the other side closed a connection, if it did.
    #[must_use]
    pub fn from_error(error: &ConnectionError) -> Option<Self> {
        match error {
            ConnectionError::ApplicationClosed(close) => {
                Self::ALL.into_iter().find(|code| code.number() == close.error_code)
            }
            _ => None,
        }
    }
}

/// Closes a connection immediately. Data that the other side has not acknowledged may be lost.
pub fn close(connection: &quinn::Connection, code: CloseCode) {
    connection.close(code.number(), code.meaning().as_bytes());
}
