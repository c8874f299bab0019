//! Random bytes from the operating system, for keys, nonces and incarnations.
//!
//! Replicas must never use this module to compute a value that they have to agree on. Random values enter the ledger
//! only as input data.

/// The operating system's random number generator failed. There is no fallback, so the caller must abort the operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "cannot get random bytes from the operating system ({0}); try again, and check the system log if the error \
     persists"
)]
pub struct RandomError(#[from] getrandom::Error);

/// Returns `N` cryptographically secure random bytes.
///
/// # Errors
/// Returns [`RandomError`] if the operating system's generator fails, which is not expected on a running Linux system.
pub fn bytes<const N: usize>() -> Result<[u8; N], RandomError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::bytes;

    #[test]
    fn no_two_draws_are_equal() {
        let drawn: HashSet<[u8; 16]> = (0..1000).map(|_| bytes().unwrap()).collect();
        assert_eq!(drawn.len(), 1000);
    }
}
