//! A time limit for file system calls. A call to a hung mount cannot be cancelled, so it runs on a thread of its own,
//! which the caller leaves behind.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// With this many threads left behind in a directory, further calls to it fail at once.
const MAX_HUNG_CALLS: usize = 64;

/// The threads that were left behind. The list is global, because a caller opens a new backend after an error.
static HUNG_CALLS: Mutex<Vec<(PathBuf, JoinHandle<()>)>> = Mutex::new(Vec::new());

/// Runs `call` with `dir`, and waits at most `limit` for it. A call that has timed out may still take effect later.
pub(super) fn run<T: Send + 'static>(
    dir: &Path,
    limit: Duration,
    call: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let hung_calls = || HUNG_CALLS.lock().unwrap_or_else(PoisonError::into_inner);
    hung_calls().retain(|(_, thread)| !thread.is_finished());
    if hung_calls().iter().filter(|(hung, _)| hung == dir).count() < MAX_HUNG_CALLS {
        let (sender, receiver) = mpsc::channel();
        let path = dir.to_owned();
        let thread = thread::Builder::new().name("archive-io".to_owned());
        let thread = thread.spawn(move || drop(sender.send(call(&path))))?;
        match receiver.recv_timeout(limit) {
            Ok(result) => return result,
            Err(_) => hung_calls().push((dir.to_owned(), thread)),
        }
    }
    let text = format!("the file system did not answer within {limit:?}; check for a hung mount");
    Err(io::Error::new(ErrorKind::TimedOut, text))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_hung_directory_takes_a_bounded_number_of_threads_and_recovers() {
        let mount = Arc::new(Mutex::new(()));
        let hung = mount.lock().unwrap();
        for _ in 0..2 * MAX_HUNG_CALLS {
            let mount = Arc::clone(&mount);
            let result = run(Path::new("hung"), Duration::ZERO, move |_| Ok(mount.lock().is_ok()));
            assert_eq!(result.unwrap_err().kind(), ErrorKind::TimedOut);
        }
        assert_eq!(Arc::strong_count(&mount), MAX_HUNG_CALLS + 1);
        let answers = |dir: &str| run(Path::new(dir), Duration::MAX, |_| Ok(())).is_ok();
        assert!(answers("other") && !answers("hung"));
        drop(hung);
        quipu_testkit::wait_until("the directory answers again", || answers("hung"));
    }
}
