//! An HTTP server on loopback with scripted answers, for faults that a real server does not show on demand.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

/// A server that takes one request at a time, until the process ends.
pub struct ScriptedServer {
    /// The server's URL.
    pub endpoint: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl ScriptedServer {
    /// Starts a server that sends the text `answer(number, head)` for each request, and closes the connection. For
    /// `None`, it stays silent until the client gives up. Requests are numbered from 0.
    ///
    /// # Errors
    /// If no port is free.
    pub fn start(answer: impl Fn(usize, &str) -> Option<String> + Send + 'static) -> io::Result<Self> {
        Self::start_binary(move |number, head| answer(number, head).map(String::into_bytes))
    }

    /// Like [`Self::start`], for answers that are not text.
    ///
    /// # Errors
    /// If no port is free.
    pub fn start_binary(answer: impl Fn(usize, &str) -> Option<Vec<u8>> + Send + 'static) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let log = Arc::clone(&requests);
        thread::spawn(move || {
            for (number, mut stream) in listener.incoming().flatten().enumerate() {
                let head = read_request(&stream);
                log.lock().unwrap_or_else(PoisonError::into_inner).push(head.clone());
                let _client_may_leave = match answer(number, &head) {
                    Some(bytes) => stream.write_all(&bytes),
                    None => io::copy(&mut stream, &mut io::sink()).map(drop),
                };
            }
        });
        Ok(Self { endpoint, requests })
    }

    /// The request line and the headers of each request so far.
    #[must_use]
    pub fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The text of an answer. Each line of `headers` must end with CRLF.
    #[must_use]
    pub fn answer(status: u16, headers: &str, body: &str) -> String {
        let length = body.len();
        format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}")
    }
}

/// Returns the head of a request, and discards its body.
fn read_request(stream: &TcpStream) -> String {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let _client_may_leave = io::copy(&mut reader.take(length.unwrap_or(0)), &mut io::sink());
    head.join("\n")
}
