//! A TCP relay that cuts a client off in the middle of an upload, or delays its requests.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

/// Forwards connections to a loopback port until its clients have sent a given number of bytes in all. From then on the
/// server gets nothing, as if the clients had been killed. Its threads end with the process.
pub struct Relay {
    port: u16,
    /// The number of bytes that are still to be forwarded.
    budget: Arc<AtomicUsize>,
}

impl Relay {
    /// Starts to forward up to `bytes` bytes to the port `target`.
    ///
    /// # Errors
    /// If there is no free port.
    pub fn start(target: u16, bytes: usize) -> io::Result<Self> {
        Self::start_with(target, bytes, Duration::ZERO)
    }

    /// Starts a relay without a limit, which waits for `delay` before it forwards each piece of a request.
    pub fn delayed(target: u16, delay: Duration) -> io::Result<Self> {
        Self::start_with(target, usize::MAX, delay)
    }

    fn start_with(target: u16, bytes: usize, delay: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let port = listener.local_addr()?.port();
        let budget = Arc::new(AtomicUsize::new(bytes));
        let shared = Arc::clone(&budget);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let budget = Arc::clone(&shared);
                thread::spawn(move || forward(&client, target, &budget, delay));
            }
        });
        Ok(Self { port, budget })
    }

    /// The URL that stands in for the server's.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Whether the limit has been reached.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.budget.load(Ordering::SeqCst) == 0
    }
}

fn forward(mut client: &TcpStream, target: u16, budget: &AtomicUsize, delay: Duration) -> io::Result<()> {
    if budget.load(Ordering::SeqCst) == 0 {
        return Ok(());
    }
    let server = TcpStream::connect(("127.0.0.1", target))?;
    thread::scope(|scope| {
        let mut answers = client;
        let server = &server;
        scope.spawn(move || (io::copy(&mut &*server, &mut answers), answers.shutdown(Shutdown::Both)));
        let mut buffer = vec![0; 64 * 1024];
        while let Ok(count @ 1..) = client.read(&mut buffer) {
            thread::sleep(delay);
            let spend = |left: usize| Some(left.saturating_sub(count));
            let left = budget.fetch_update(Ordering::SeqCst, Ordering::SeqCst, spend).unwrap_or(0);
            let allowed = buffer.get(..count.min(left)).unwrap_or_default();
            if (&*server).write_all(allowed).is_err() || left < count {
                break;
            }
        }
        server.shutdown(Shutdown::Both)
    })
}
