//! The check that a membership change does not give two nodes the same address.
//!
//! This is not a block validity rule, because existing chains may contain such a pair. The command line and the leader
//! reject a change that would add one.

use std::net::SocketAddr;

use quipu_ledger::membership::{Membership, Node};

/// A change would give two nodes the same address, and only one of them could be reached there.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("node '{node}' would have the same address ({address}) as node '{other}'; give each node its own address")]
pub struct DuplicateAddressError {
    node: String,
    other: String,
    address: String,
}

/// Checks that no node that `after` adds or moves to a new address shares its address with another node.
///
/// # Errors
/// Returns the first such node, together with the node it collides with.
pub fn check_distinct(before: &Membership, after: &Membership) -> Result<(), DuplicateAddressError> {
    let has_moved = |node: &&Node| before.node(node.slot).is_none_or(|old| old.address != node.address);
    for node in after.nodes.iter().filter(has_moved) {
        let shares = |other: &&Node| {
            other.slot != node.slot && normalise_address(&other.address) == normalise_address(&node.address)
        };
        if let Some(other) = after.nodes.iter().find(shares) {
            return Err(DuplicateAddressError {
                node: node.name.clone(),
                other: other.name.clone(),
                address: node.address.clone(),
            });
        }
    }
    Ok(())
}

/// Normalises an address for comparison. Host names are not resolved, because they may resolve differently on another
/// machine.
fn normalise_address(address: &str) -> String {
    let address = address.to_ascii_lowercase();
    match (address.parse::<SocketAddr>(), address.strip_prefix("localhost:")) {
        (Ok(literal), _) => SocketAddr::new(literal.ip().to_canonical(), literal.port()).to_string(),
        (_, Some(port)) => format!("127.0.0.1:{port}"),
        _ => address,
    }
}

#[cfg(test)]
mod tests {
    use super::normalise_address;

    #[test]
    fn spellings_of_one_address_are_equal() {
        for (one, other) in [
            ("[2001:db8::1]:7400", "[2001:DB8:0:0::1]:7400"),
            ("[::ffff:10.0.0.1]:7400", "10.0.0.1:7400"),
            ("localhost:7400", "127.0.0.1:7400"),
            ("Node.example.org:7400", "node.example.org:7400"),
        ] {
            assert_eq!(normalise_address(one), normalise_address(other));
        }
        assert_ne!(normalise_address("10.0.0.1:7400"), normalise_address("10.0.0.1:7401"));
    }
}
