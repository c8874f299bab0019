//! A blocking HTTP/1.1 client for servers on this machine. It checks nothing that it sends, so tests can also send
//! invalid requests.

use std::collections::VecDeque;
use std::fmt::{self, Display};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::str::FromStr;
use std::time::{Duration, Instant};

use serde_json::Value;

/// How long the client waits for a byte or an event.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Sends one request on a connection of its own. See [`Connection::open`] and [`Connection::send`] for the arguments.
pub fn request(address: impl Display, line: &str, headers: &[(&str, &str)], body: &[u8]) -> io::Result<Response> {
    Connection::open(address)?.request(line, headers, body)
}

/// Sends a GET request to a server that must be running.
///
/// # Panics
/// If there is no response.
#[track_caller]
pub fn get(address: impl Display, path: &str) -> Response {
    match request(&address, &format!("GET {path}"), &[], b"") {
        Ok(response) => response,
        Err(error) => panic!("no response to GET {path} from {address}: {error}"),
    }
}

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// A connection, which stays open between requests.
pub struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    host: String,
    /// The part of an event stream that has been received but not parsed.
    unread: VecDeque<u8>,
}

impl Connection {
    /// Connects to `host:port`, or to `http://host:port`.
    pub fn open(address: impl Display) -> io::Result<Self> {
        let address = address.to_string();
        let host = address.trim_start_matches("http://");
        let stream = TcpStream::connect(host)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self::over(host, stream))
    }

    /// Uses a stream that the caller has opened, such as a TLS session. `host` is the default `Host` header.
    pub fn over(host: &str, stream: impl Read + Write + Send + 'static) -> Self {
        Self { stream: BufReader::new(Box::new(stream)), host: host.to_owned(), unread: VecDeque::new() }
    }

    /// Writes raw bytes, and returns whether the connection took them all.
    pub fn write(&mut self, bytes: &[u8]) -> bool {
        self.stream.get_mut().write_all(bytes).is_ok()
    }

    /// Sends a request. `line` is the method and the path, such as `GET /v1/status`. Adds `Host` unless `headers` has
    /// it, and `Content-Length` if there is a body.
    ///
    /// A server may respond and close the connection before it has read the whole request. So a failed write is not
    /// an error: only a missing response is.
    pub fn send(&mut self, line: &str, headers: &[(&str, &str)], body: &[u8]) {
        let mut head = format!("{line} HTTP/1.1\r\n");
        if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("host")) {
            head.extend(["Host: ", &self.host, "\r\n"]);
        }
        head.extend(headers.iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]));
        if !body.is_empty() {
            head.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        self.write(&[head.as_bytes(), b"\r\n", body].concat());
    }

    /// Sends a request, and reads its response.
    pub fn request(&mut self, line: &str, headers: &[(&str, &str)], body: &[u8]) -> io::Result<Response> {
        self.send(line, headers, body);
        self.response()
    }

    /// Reads the status and the headers of the next response, and leaves its body unread.
    pub fn head(&mut self) -> io::Result<Response> {
        let line = self.line()?;
        let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.ok_or_else(|| io::Error::other(format!("invalid status line {line:?}")))?;
        let mut headers = Vec::new();
        let body = Vec::new();
        while let Some((name, value)) = self.line()?.split_once(':') {
            headers.push((name.to_owned(), value.trim().to_owned()));
        }
        Ok(Response { status, headers, body })
    }

    /// Reads the next response. Its body is empty unless it has a `Content-Length` or is chunked.
    pub fn response(&mut self) -> io::Result<Response> {
        let mut response = self.head()?;
        if let Some(length) = response.header("content-length") {
            response.body = self.bytes(length, 10)?;
        } else if response.header("transfer-encoding") == Some("chunked") {
            while let chunk @ [_, ..] = self.chunk()?.as_slice() {
                response.body.extend(chunk);
            }
        }
        Ok(response)
    }

    /// Requests a stream of server-sent events.
    ///
    /// # Panics
    /// If the server does not start one.
    #[must_use]
    #[track_caller]
    pub fn subscribe(mut self, path: &str, headers: &[(&str, &str)]) -> Self {
        self.send(&format!("GET {path}"), headers, b"");
        let head = self.head().unwrap_or_else(|error| panic!("{path}: {error}"));
        let found = (head.status, head.header("content-type"));
        assert_eq!(found, (200, Some("text/event-stream")), "{path}");
        self
    }

    /// Reads the next server-sent event. The error at the end of the stream is [`ErrorKind::UnexpectedEof`].
    pub fn event(&mut self) -> io::Result<Event> {
        let mut event = Event::default();
        let started = Instant::now();
        // Keep-alive comments would otherwise prolong the wait for ever.
        while started.elapsed() < TIMEOUT {
            let line = self.event_line()?;
            match line.split_once(": ") {
                Some(("event", name)) => name.clone_into(&mut event.name),
                Some(("id", id)) => id.clone_into(&mut event.id),
                Some(("data", data)) => event.data = serde_json::from_str(data).map_err(io::Error::other)?,
                _ if line.is_empty() && event != Event::default() => return Ok(event),
                _ => {}
            }
        }
        Err(ErrorKind::TimedOut.into())
    }

    /// The events with this name, until the server ends the stream or closes the connection.
    ///
    /// # Panics
    /// After any other error, such as a timeout.
    pub fn events(&mut self, name: &str) -> impl Iterator<Item = Event> {
        let next = || match self.event() {
            Ok(event) => Some(event),
            Err(error) if matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => None,
            Err(error) => panic!("cannot read the next event: {error}"),
        };
        std::iter::from_fn(next).filter(move |event| event.name == name)
    }

    /// Discards all input, and returns whether the server closes the connection before the timeout.
    pub fn is_ended(&mut self) -> bool {
        let copied = io::copy(&mut self.stream, &mut io::sink());
        copied.err().is_none_or(|error| error.kind() == ErrorKind::ConnectionReset)
    }

    fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        match self.stream.read_line(&mut line)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(line.trim_end().to_owned()),
        }
    }

    /// A proxy may end a chunk anywhere, so a line can span several.
    fn event_line(&mut self) -> io::Result<String> {
        while !self.unread.contains(&b'\n') {
            match self.chunk()? {
                chunk if chunk.is_empty() => return Err(ErrorKind::UnexpectedEof.into()),
                chunk => self.unread.extend(chunk),
            }
        }
        let mut line = Vec::new();
        self.unread.read_until(b'\n', &mut line)?;
        Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
    }

    /// Reads one chunk of a chunked body. The last one is empty.
    fn chunk(&mut self) -> io::Result<Vec<u8>> {
        let length = self.line()?;
        let chunk = self.bytes(&length, 16)?;
        self.line().map(|_| chunk)
    }

    fn bytes(&mut self, length: &str, radix: u32) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::from_str_radix(length, radix).map_err(io::Error::other)?];
        self.stream.read_exact(&mut bytes)?;
        Ok(bytes)
    }
}

/// A server-sent event. One without a name only advances the stream's id.
#[derive(Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Event {
    /// The field `event`.
    pub name: String,
    /// The field `id`.
    pub id: String,
    /// The field `data`, or null.
    pub data: Value,
}

/// A response. Its methods that check or parse something panic if they fail.
#[non_exhaustive]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// Names and values, as they were sent.
    pub headers: Vec<(String, String)>,
    /// The body, without chunk framing.
    pub body: Vec<u8>,
}

impl Response {
    /// The value of the first header with this name, in any case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(sent, _)| sent.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The value of a series in a page of metrics. `series` is the name, with the labels if it has any.
    #[track_caller]
    pub fn metric<T: FromStr>(&self, series: &str) -> T {
        let page = self.text();
        let value = |line: &str| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok();
        page.lines().find_map(value).unwrap_or_else(|| panic!("no {series} in:\n{page}"))
    }

    /// Checks the status, and returns the JSON.
    #[track_caller]
    pub fn expect(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", self.text());
        self.json()
    }

    /// Checks that the response is a problem document (RFC 9457) with this status and code.
    #[track_caller]
    #[expect(clippy::indexing_slicing, reason = "a missing JSON field reads as null")]
    pub fn refused(&self, status: u16, code: &str) {
        let problem = self.expect(status);
        assert_eq!(self.header("content-type"), Some("application/problem+json"));
        assert_eq!(problem["code"], code, "{problem}");
        assert_eq!(problem["type"], format!("urn:quipu:problem:{code}"));
        assert_eq!(problem["status"], status);
        assert!(problem["detail"].as_str().is_some_and(|detail| !detail.is_empty()));
    }
}

impl fmt::Debug for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {:?} {}", self.status, self.headers, self.text())
    }
}
