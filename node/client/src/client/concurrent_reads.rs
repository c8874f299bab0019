//! Runs many small reads without flooding a node.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};

/// Maximum number of reads that await a response.
pub(crate) const CONCURRENT_READS: usize = 128;

/// Runs `reads`, [`CONCURRENT_READS`] at a time. Returns their results in order, or the first error.
pub(crate) async fn read_all<T, E>(reads: Vec<impl Future<Output = Result<T, E>>>) -> Result<Vec<T>, E> {
    stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await
}
