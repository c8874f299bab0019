//! Asks an HTTP or a SOCKS5 proxy for a TCP connection. The proxy looks up the target's name.
//!
//! No message has the proxy's password, or any part of a URL that could not be parsed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::{StatusCode, Uri};
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quipu_genesis::text::check_address;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tower::{ServiceExt as _, service_fn};

use super::TcpRouteError;

const MAX_URL_BYTES: usize = 2_048;
/// The limits on the head of an HTTP proxy's answer.
const MAX_HEAD_BYTES: u64 = 16 * 1024;
const MAX_HEADERS: usize = 256;
/// How long credentials are not sent again after a refusal. Many attempts could lock the user's account.
const CREDENTIALS_PAUSE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug)]
pub(super) struct Proxy {
    /// `host:port`.
    address: String,
    is_socks: bool,
    /// It has the credentials, and does not print them.
    parsed: Box<Intercept>,
    /// When and how the proxy has last refused the credentials.
    refusal: Arc<Mutex<Option<(Instant, String)>>>,
}

impl Proxy {
    pub(super) fn parse(url: &str) -> Result<Self, TcpRouteError> {
        Self::from_url(url.trim()).ok_or_else(|| {
            let form = "the proxy's URL must be http://HOST:PORT or socks5://HOST:PORT, perhaps with USER:PASSWORD@ before \
                        the host; percent-encode the special characters of a password, such as @ as %40; TLS to a proxy is not supported";
            TcpRouteError(form.to_owned())
        })
    }

    fn from_url(url: &str) -> Option<Self> {
        // With one of these in it, a part of the password would be taken for the host.
        let after_scheme = url.split_once("://").map_or(url, |(_, rest)| rest);
        let credentials = after_scheme.rsplit_once('@').map_or("", |(credentials, _)| credentials);
        if url.len() > MAX_URL_BYTES || credentials.contains(['/', '?', '#', '@']) {
            return None;
        }
        let parsed = Matcher::builder().https(url).build().intercept(&Uri::from_static("https://target"))?;
        let is_socks = match parsed.uri().scheme_str()? {
            "http" => false,
            "socks5" | "socks5h" => true,
            _ => return None,
        };
        let mut address = parsed.uri().authority()?.as_str().to_ascii_lowercase();
        if parsed.uri().host()?.len() == address.len() {
            address += if is_socks { ":1080" } else { ":80" };
        }
        check_address(&address).ok()?;
        Some(Self { address, is_socks, parsed: Box::new(parsed), refusal: Arc::default() })
    }

    /// The proxy in the variables that `read` gives, and the list of its exceptions.
    pub(super) fn from_environment(
        read: impl Fn(&str) -> Option<String>,
    ) -> Option<(Result<Self, TcpRouteError>, String)> {
        let first = |names: [&'static str; 2]| {
            names.into_iter().find_map(|name| Some((name, read(name).filter(|value| !value.trim().is_empty())?)))
        };
        let (name, url) = first(["HTTPS_PROXY", "https_proxy"])?;
        let exceptions = first(["NO_PROXY", "no_proxy"]).map(|(_, list)| list).unwrap_or_default();
        Some((Self::parse(&url).map_err(|error| TcpRouteError(format!("{name}: {error}"))), exceptions))
    }

    /// The proxy's refusal of the credentials, if that is too recent for another attempt.
    pub(super) fn recent_refusal(&self) -> Option<String> {
        self.refusal.lock().clone().filter(|(time, _)| time.elapsed() < CREDENTIALS_PAUSE).map(|(_, message)| message)
    }

    fn on_refused_credentials(&self, message: String) -> String {
        *self.refusal.lock() = Some((Instant::now(), message.clone()));
        message
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Turns a `stream` to the proxy into one to `target`.
    pub(super) async fn connect<S>(&self, mut stream: S, target: &str) -> Result<S, String>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        if self.is_socks {
            return self.connect_by_socks(stream, target).await;
        }
        // The library's CONNECT does not tell the proxy's status.
        let credentials = self.parsed.basic_auth().and_then(|value| value.to_str().ok());
        let credentials = credentials.map(|value| format!("Proxy-Authorization: {value}\r\n")).unwrap_or_default();
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{credentials}\r\n");
        stream.write_all(request.as_bytes()).await.map_err(|error| format!("cannot write to the proxy: {error}"))?;
        let status = read_status(&mut stream).await?;
        let advice = match status {
            _ if status.is_success() => return Ok(stream),
            StatusCode::PROXY_AUTHENTICATION_REQUIRED | StatusCode::UNAUTHORIZED => {
                let advice = "its URL needs the right USER:PASSWORD@, and it must accept Basic authentication";
                return Err(self.on_refused_credentials(format!("the proxy answers {status}; {advice}")));
            }
            StatusCode::FORBIDDEN | StatusCode::METHOD_NOT_ALLOWED => "ask its operator to allow this host and port",
            _ => "check that it can reach this host and port",
        };
        Err(format!("the proxy answers {status}; {advice}"))
    }

    async fn connect_by_socks<S>(&self, stream: S, target: &str) -> Result<S, String>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut stream = Some(TokioIo::new(stream));
        let connected =
            service_fn(move |_: Uri| std::future::ready(stream.take().ok_or(std::io::ErrorKind::NotConnected)));
        let mut socks = SocksV5::new(self.parsed.uri().clone(), connected);
        if let Some((user, password)) = self.parsed.raw_auth() {
            socks = socks.with_auth(user.to_owned(), password.to_owned());
        }
        let result = socks.oneshot(target_uri(target)?).await;
        result.map(TokioIo::into_inner).map_err(|error| match error.to_string() {
            // The library does not export the error's type.
            text if text.contains("credentials") || text.contains("auth") => self.on_refused_credentials(
                "the proxy refuses the credentials, or wants some; its URL needs the right USER:PASSWORD@".to_owned(),
            ),
            text => format!("{text}; check that the proxy speaks SOCKS5, and can reach this host and port"),
        })
    }
}

/// Whether `target` is on loopback, or matches an entry of `exceptions`, which is the value of `NO_PROXY`.
pub(super) fn is_excepted(target: &str, exceptions: &str) -> bool {
    // The library knows neither ports, brackets, spaces nor `*.`, and its `*` covers only names.
    let port = target.rfind(':').and_then(|colon| target.get(colon..)).unwrap_or_default();
    let hosts = exceptions.split([',', ' ']).map(|entry| entry.strip_suffix(port).unwrap_or(entry));
    let hosts = Vec::from_iter(hosts.map(|host| host.strip_prefix("*.").unwrap_or(host).trim_matches(['[', ']'])));
    let matcher = Matcher::builder().https("http://proxy").no(format!("localhost,{}", hosts.join(","))).build();
    hosts.contains(&"*")
        || target.parse().is_ok_and(|address: SocketAddr| address.ip().to_canonical().is_loopback())
        || target_uri(target).is_ok_and(|uri| matcher.intercept(&uri).is_none())
}

fn target_uri(target: &str) -> Result<Uri, String> {
    format!("https://{target}").parse().map_err(|error| format!("{target}: {error}"))
}

/// Reads the head of an HTTP answer. Nothing follows that of a success, because a tunnel port waits for the greeting.
async fn read_status(stream: impl AsyncRead + Unpin) -> Result<StatusCode, String> {
    let not_http = || "the proxy's answer is not HTTP; check its port, and the scheme of its URL".to_owned();
    let mut stream = stream.take(MAX_HEAD_BYTES);
    let mut head = Vec::new();
    loop {
        let mut headers = vec![httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut response = httparse::Response::new(&mut headers);
        if let httparse::Status::Complete(length) = response.parse(&head).map_err(|_| not_http())? {
            let status = response.code.and_then(|code| StatusCode::from_u16(code).ok()).ok_or_else(not_http)?;
            if !status.is_informational() {
                return Ok(status);
            }
            head.drain(..length);
        } else if !matches!(stream.read_buf(&mut head).await, Ok(1..)) {
            return Err(if head.is_empty() {
                "the proxy closes the connection unanswered".to_owned()
            } else {
                not_http()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use futures_util::FutureExt as _;

    use super::*;

    fn answered(url: &str, answer: &[u8]) -> Result<String, String> {
        let stream = tokio::io::join(Cursor::new(answer.to_vec()), Vec::new());
        let stream = Proxy::parse(url).unwrap().connect(stream, "edge:7600").now_or_never().unwrap()?;
        Ok(String::from_utf8_lossy(stream.writer()).into_owned())
    }

    #[test]
    fn the_environment_names_a_proxy_except_for_loopback_and_its_exceptions() {
        let proxy = |target, url: &str, exceptions: &str| {
            let read = |name: &str| match name {
                "https_proxy" => Some(url.to_owned()),
                "no_proxy" => Some(exceptions.to_owned()),
                _ => Some(String::new()),
            };
            let found = Proxy::from_environment(read).filter(|(_, exceptions)| !is_excepted(target, exceptions));
            found.map(|(proxy, _)| proxy.map(|proxy| proxy.address)).transpose()
        };
        for (url, address) in
            [("gate:3128", "gate:3128"), ("http://u:p@Gate/", "gate:80"), ("socks5h://[::1]", "[::1]:1080")]
        {
            assert_eq!(proxy("edge.example:1", url, "ample,10.0.0.0/8,edge.example:2,"), Ok(Some(address.to_owned())));
        }
        for (target, exceptions) in [
            ("localhost:1", ""),
            ("127.0.0.2:1", ""),
            ("[::1]:1", ""),
            ("edge.example:1", "other, .example"),
            ("10.1.1.1:1", "10.0.0.0/8"),
            ("10.1.1.1:1", "*"),
            ("edge.example:1", "other *.example"),
            ("edge.example:1", "edge.example:1"),
            ("[2001:db8::2]:1", "[2001:db8::2]"),
        ] {
            assert_eq!(proxy(target, "ftp://unusable", exceptions), Ok(None), "{target}");
        }
        assert_eq!(proxy("edge:1", "", ""), Ok(None));
        for wrong in ["https://gate:1", "socks4://gate:1", "http://gate:port", "http://", "gate gate"] {
            assert!(proxy("edge:1", wrong, "").unwrap_err().to_string().starts_with("https_proxy: the proxy's URL"));
        }
    }

    #[test]
    fn an_http_proxy_gets_the_name_and_the_credentials_and_its_status_is_shown() {
        let request = answered("http://me:p%40ss@gate:1", b"HTTP/1.0 200 Connection established\r\n\r\n").unwrap();
        let expected =
            "CONNECT edge:7600 HTTP/1.1\r\nHost: edge:7600\r\nProxy-Authorization: Basic bWU6cEBzcw==\r\n\r\n";
        assert_eq!(request, expected);
        assert!(answered("gate:1", b"HTTP/1.1 403 \r\n\r\n").unwrap_err().contains("403 Forbidden"));
        answered("gate:1", b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\n").unwrap();
        let endless = [&b"HTTP/1.1 200 OK\r\nName: "[..], &[b'x'; 20_000], b"\r\n\r\n"].concat();
        assert!(answered("gate:1", &endless).unwrap_err().contains("not HTTP"));
    }

    proptest::proptest! {
        #[test]
        fn no_part_of_a_password_is_printed(scheme in "(http://|socks5://)?", password in "[7/?#@:% é]{0,3}77[7/?#@:%]{0,3}") {
            let printed = format!("{:?}", Proxy::parse(&format!("{scheme}me:{password}@gate:3128")));
            assert!(!printed.contains('7'), "{printed}");
        }

        #[test]
        fn any_answer_of_a_proxy_is_a_success_only_if_it_says_so(
            start in proptest::sample::select(vec![&b""[..], b"HTTP/1.1 ", b"\x05\x00\x05", b"\x05\x00\x05\x00\x00\x03"]),
            rest in proptest::collection::vec(proptest::prop_oneof![0..6_u8, 0_u8..], 0..40),
        ) {
            let answer = [start, &rest].concat();
            assert!(answered("http://gate:1", &answer).is_err() || answer.starts_with(b"HTTP/1.1 2"));
            assert!(answered("socks5://gate:1", &answer).is_err() || answer.starts_with(b"\x05\x00\x05\x00"));
        }
    }
}
