//! Waiting for enough of the peers' answers, and not for a peer that is down.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

/// How long further answers are awaited once there are enough. A liar may be the fastest to answer.
const GRACE: Duration = Duration::from_millis(300);

/// Runs `requests` at once, and returns their answers in the order of arrival. Stops when all have ended, or shortly after
/// the answers satisfy `is_enough`.
pub(crate) async fn gather<T>(
    requests: impl IntoIterator<Item: Future<Output = Option<T>>>,
    is_enough: impl Fn(&[T]) -> bool,
) -> Vec<T> {
    let mut pending = FuturesUnordered::from_iter(requests);
    let mut answers = Vec::new();
    while !is_enough(&answers)
        && let Some(answer) = pending.next().await
    {
        answers.extend(answer);
    }
    let end = Instant::now().checked_add(GRACE).unwrap_or_else(Instant::now);
    while let Ok(Some(answer)) = timeout_at(end, pending.next()).await {
        answers.extend(answer);
    }
    answers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_peer_is_not_awaited_once_enough_others_have_answered() {
        let ask = async |peer: u8| match peer {
            0 => std::future::pending().await,
            1 => None,
            _ => Some(peer),
        };
        assert_eq!(gather([0, 1, 2, 3, 4].map(&ask), |answers| answers.len() >= 2).await, [2, 3, 4]);
        assert_eq!(gather([1, 2].map(&ask), |answers| answers.len() >= 2).await, [2]);
    }
}
