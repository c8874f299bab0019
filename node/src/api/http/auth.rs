//! Access control: the Host and Origin checks, bearer tokens, and login sessions.
//!
//! Any web page can send requests to 127.0.0.1, also under a name of its own that resolves there (DNS rebinding). So
//! an unknown host name is refused, and so is a foreign origin for everything but the explorer's static files. If
//! there are tokens, nothing of the ledger is served without one. `EventSource` cannot send a token, so a page logs in
//! for a cookie that no script can read and no other site can use. Only hashes of secrets are compared.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use parking_lot::Mutex;
use quipu_crypto::random;
use ring::digest::{SHA256, digest};

use super::Api;
use super::routes::explorer;
use crate::config::http::HttpSettings;
use crate::server::client_limits::ClientAddr;
use crate::server::credentials::{AccessGrant, Credentials};
use crate::server::problem::{FOREIGN_ORIGIN, INTERNAL, Problem, UNAUTHORISED, WRONG_HOST};
use crate::telemetry::access_log::CurrentAccess;

/// The name of the session cookie.
pub(super) const SESSION_COOKIE: &str = "quipu_session";
/// The lifetime of a login session.
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// Maximum number of sessions. The oldest is evicted first.
const MAX_SESSIONS: usize = 1024;
/// Maximum number of session cookies that are checked in one request.
const MAX_SESSION_COOKIES: usize = 8;
/// Security headers for every response. Pages may load resources only from this node, and cannot be framed.
const SECURITY_HEADERS: [(HeaderName, &str); 6] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'none'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
         trusted-types 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (header::CACHE_CONTROL, "no-store"),
];

type Fingerprint = [u8; 32];

/// Decides which requests a listener serves.
pub(crate) struct AccessControl {
    has_tls: bool,
    hosts: Vec<String>,
    origins: Vec<String>,
    credentials: Credentials,
    /// Newest first.
    sessions: Mutex<VecDeque<LoginSession>>,
}

/// A login. It ends early if the token that it was made with is revoked.
struct LoginSession {
    cookie: Fingerprint,
    expires: Instant,
    token_name: String,
    grant: AccessGrant,
}

impl AccessControl {
    pub(crate) fn new(settings: &HttpSettings, credentials: Credentials) -> Self {
        Self {
            has_tls: settings.tls.is_some(),
            hosts: settings.hosts.clone(),
            origins: settings.origins.clone(),
            credentials,
            sessions: Mutex::default(),
        }
    }

    /// Checks the `Host` and `Origin` headers.
    fn check_host_and_origin(&self, request: &Parts) -> Result<(), Problem> {
        let mut host_headers = request.headers.get_all(header::HOST).iter();
        let host = match (request.uri.authority(), host_headers.next(), host_headers.next()) {
            (Some(authority), _, None) => authority.as_str(),
            (None, Some(host), None) => host.to_str().unwrap_or_default(),
            _ => return Err(Problem::invalid("the request must have exactly one Host header")),
        };
        if !self.is_allowed_host(host) {
            return Err(Problem::new(WRONG_HOST, format!("'{host}' is not an allowed host name for this node")));
        }
        let Some(origin) = request.headers.get(header::ORIGIN) else {
            return Ok(());
        };
        let origin = origin.to_str().unwrap_or_default();
        // Browsers send `Origin` for module scripts. The files are public, and the same on every node.
        let is_static = request.method.is_safe() && explorer::file(request.uri.path()).is_some();
        let is_listed = self.origins.iter().any(|allowed| allowed == origin);
        if is_static || is_listed || self.is_own_origin(origin, host, &request.headers) {
            return Ok(());
        }
        Err(Problem::new(FOREIGN_ORIGIN, format!("the origin '{origin}' is not allowed")))
    }

    /// Whether a page of `origin` was served from the address that it is calling, directly or through a proxy.
    fn is_own_origin(&self, origin: &str, host: &str, headers: &HeaderMap) -> bool {
        // A proxy may have replaced `Host`. In that case, rely on the browser's `Sec-Fetch-Site`, which a page cannot
        // forge.
        let same_origin = headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin");
        match origin.split_once("://") {
            // DNS rebinding fails here, because the proxy has no certificate for the foreign name.
            Some(("https", authority)) => authority.eq_ignore_ascii_case(host) || same_origin,
            Some(("http", authority)) if !self.has_tls => {
                authority.eq_ignore_ascii_case(host) || (same_origin && self.is_allowed_host(authority))
            }
            _ => false,
        }
    }

    /// Whether `host` is an IP address, `localhost` or a configured name. Any other name could be rebound to this node
    /// by its owner.
    fn is_allowed_host(&self, host: &str) -> bool {
        let name = match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
            _ => host,
        };
        let address = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
        address.unwrap_or(name).parse::<IpAddr>().is_ok()
            || name.eq_ignore_ascii_case("localhost")
            || self.hosts.iter().any(|allowed| allowed.eq_ignore_ascii_case(name))
    }

    /// Checks the caller's bearer token or session cookie.
    fn check_token(&self, headers: &HeaderMap) -> Result<AccessGrant, Problem> {
        if let Some(grant) = self.credentials.anonymous() {
            return Ok(grant);
        }
        match bearer_token(headers)? {
            Some(token) => self.authenticate_token(token).map(|(_, grant)| grant),
            None => self
                .find_session(headers)
                .ok_or_else(|| Problem::new(UNAUTHORISED, "the request has no token or valid session")),
        }
    }

    fn authenticate_token(&self, token: &[u8]) -> Result<(String, AccessGrant), Problem> {
        self.credentials.find(&fingerprint(token)).inspect(|(name, _)| note_caller(name)).ok_or_else(unknown_token)
    }

    /// Authorises a write on a listener where reads are public, and returns the caller's name for the log.
    ///
    /// The caller needs a valid token, or must connect from loopback and pass the Host and Origin checks.
    pub(crate) fn authorise_write(&self, client: ClientAddr, request: &Parts) -> Result<String, Problem> {
        if let Some(token) = bearer_token(&request.headers)? {
            return self.authenticate_token(token).map(|(name, _)| name);
        }
        if !client.address().is_loopback() {
            let text = "without a token, only programs on the node's own machine may change this";
            return Err(Problem::new(UNAUTHORISED, text));
        }
        self.check_host_and_origin(request).map(|()| "a program on this machine".to_owned())
    }

    fn find_session(&self, headers: &HeaderMap) -> Option<AccessGrant> {
        let presented = session_cookies(headers);
        let now = Instant::now();
        let sessions = self.sessions.lock();
        let mut matching = sessions.iter().filter(|session| presented.contains(&session.cookie));
        let valid = matching.find(|session| session.expires > now && session.grant.is_valid())?;
        note_caller(&valid.token_name);
        Some(valid.grant.clone())
    }

    /// Starts a session for a token, and returns its `Set-Cookie` value; `None` if the listener requires no token.
    pub(super) fn log_in(&self, token: &[u8], headers: &HeaderMap) -> Result<Option<String>, Problem> {
        if self.credentials.anonymous().is_some() {
            return Ok(None);
        }
        let (token_name, grant) = self.authenticate_token(token)?;
        let random_bytes = random::bytes::<32>().map_err(|error| Problem::new(INTERNAL, error.to_string()))?;
        let secret = hex::encode(random_bytes);
        let mut sessions = self.sessions.lock();
        sessions.truncate(MAX_SESSIONS.saturating_sub(1));
        sessions.push_front(LoginSession {
            cookie: fingerprint(secret.as_bytes()),
            expires: Instant::now().checked_add(SESSION_LIFETIME).unwrap_or_else(Instant::now),
            token_name,
            grant,
        });
        Ok(Some(self.set_cookie_value(&secret, SESSION_LIFETIME.as_secs(), headers)))
    }

    /// Ends the caller's session, and returns the `Set-Cookie` value that deletes its cookie.
    pub(super) fn log_out(&self, headers: &HeaderMap) -> String {
        let presented = session_cookies(headers);
        let mut sessions = self.sessions.lock();
        sessions.retain(|session| !presented.contains(&session.cookie));
        self.set_cookie_value("", 0, headers)
    }

    /// The cookie has no `Path`, so browsers limit it to the directory of `/login` (RFC 6265, section 5.1.4). Behind a
    /// proxy, that is the node's sub-path.
    fn set_cookie_value(&self, secret: &str, max_age_seconds: u64, headers: &HeaderMap) -> String {
        // These headers need not be trusted: forging them only restricts the caller's own cookie.
        let is_https = |name| headers.get(name).is_some_and(|value| value.as_bytes().starts_with(b"https"));
        let is_secure = self.has_tls || is_https("origin") || is_https("x-forwarded-proto");
        let secure = if is_secure { "; Secure" } else { "" };
        format!("{SESSION_COOKIE}={secret}; Max-Age={max_age_seconds}; HttpOnly; SameSite=Strict{secure}")
    }
}

/// The bearer token in the `Authorization` header, if that header is present.
fn bearer_token(headers: &HeaderMap) -> Result<Option<&[u8]>, Problem> {
    let Some(authorization) = headers.get(header::AUTHORIZATION) else {
        return Ok(None);
    };
    match authorization.as_bytes().split_at_checked(7) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case(b"Bearer ") => Ok(Some(token)),
        _ => Err(Problem::new(UNAUTHORISED, "the Authorization header must be `Bearer TOKEN`")),
    }
}

fn note_caller(token_name: &str) {
    CurrentAccess::note(|line| line.set("caller", format_args!("token:{token_name}")));
}

fn unknown_token() -> Problem {
    Problem::new(UNAUTHORISED, "the node does not know this token").with_invalid_token()
}

fn fingerprint(secret: &[u8]) -> Fingerprint {
    let mut fingerprint = [0; 32];
    fingerprint.copy_from_slice(digest(&SHA256, secret).as_ref());
    fingerprint
}

/// The fingerprints of a request's session cookies. There are several if nodes share a host under nested paths.
fn session_cookies(headers: &HeaderMap) -> Vec<Fingerprint> {
    let cookies = headers.get_all(header::COOKIE).iter();
    let cookies = cookies.flat_map(|cookies| cookies.as_bytes().split(|byte| *byte == b';'));
    cookies
        .filter_map(|cookie| cookie.trim_ascii().strip_prefix(SESSION_COOKIE.as_bytes())?.strip_prefix(b"="))
        .take(MAX_SESSION_COOKIES)
        .map(fingerprint)
        .collect()
}

/// Middleware for every request: applies the rate limit and the Host and Origin checks, and adds the security headers.
pub(super) async fn check_request(api: Api, client: ClientAddr, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let checked = api.limits.check_rate(client).and_then(|()| api.access.check_host_and_origin(&parts));
    let mut response = match checked {
        Ok(()) => next.run(Request::from_parts(parts, body)).await,
        Err(problem) => problem.into_response(),
    };
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Middleware for the routes that serve ledger data: requires a token or a session, if the listener uses tokens.
pub(super) async fn require_token(api: Api, mut request: Request, next: Next) -> Response {
    match api.access.check_token(request.headers()) {
        Ok(grant) => {
            request.extensions_mut().insert(grant);
            next.run(request).await
        }
        Err(problem) => problem.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use axum::http;

    use super::*;
    use crate::config::http::Token;

    fn guard() -> AccessControl {
        let settings = HttpSettings {
            hosts: vec!["node1.example.org".to_owned()],
            origins: vec!["https://app.example.org".to_owned()],
            tokens: vec![Token { name: "one".to_owned(), sha256: fingerprint(b"secret") }],
            ..HttpSettings::local(7400)
        };
        AccessControl::new(&settings, Credentials::load(".".as_ref(), &settings).unwrap())
    }

    fn request(headers: &[(HeaderName, &str)]) -> Parts {
        let mut request = http::Request::get("/v1/status").body(()).unwrap();
        for (name, value) in headers {
            request.headers_mut().append(name.clone(), value.parse().unwrap());
        }
        request.into_parts().0
    }

    #[test]
    fn the_challenge_names_an_error_only_if_the_request_has_a_token() {
        let challenge = |headers: &[(HeaderName, &str)]| {
            let problem = guard().check_token(&request(headers).headers).err().unwrap();
            problem.into_response().headers()[header::WWW_AUTHENTICATE].clone()
        };
        assert_eq!(challenge(&[]), "Bearer");
        assert_eq!(challenge(&[(header::AUTHORIZATION, "Basic c2VjcmV0")]), "Bearer");
        assert_eq!(challenge(&[(header::AUTHORIZATION, "Bearer wrong")]), r#"Bearer error="invalid_token""#);
    }

    #[test]
    fn a_name_that_is_not_allowed_is_refused() {
        let status = |host: &str| guard().check_host_and_origin(&request(&[(header::HOST, host)])).is_ok();
        for host in ["127.0.0.1:7400", "localhost:1", "[::1]:7400", "LOCALHOST", "Node1.Example.org", "10.0.0.1"] {
            assert!(status(host), "{host}");
        }
        for host in ["evil.example", "127.0.0.1.evil.example:7400", "localhost.evil:7400", "", "localhost@evil"] {
            assert!(!status(host), "{host}");
        }
        assert!(guard().check_host_and_origin(&request(&[])).is_err());
        let twice = [(header::HOST, "localhost"), (header::HOST, "localhost")];
        assert!(guard().check_host_and_origin(&request(&twice)).is_err());
    }

    #[test]
    fn pages_of_other_sites_are_refused_but_for_those_that_are_listed() {
        let from = |origin: &str| {
            let headers = [(header::HOST, "localhost:7400"), (header::ORIGIN, origin)];
            guard().check_host_and_origin(&request(&headers)).is_ok()
        };
        assert!(from("http://localhost:7400") && from("https://app.example.org"));
        assert!(from("https://localhost:7400"), "a proxy has terminated TLS");
        for origin in ["null", "http://localhost:3000", "https://localhost:3000", "http://127.0.0.1:7400", ""] {
            assert!(!from(origin), "{origin}");
        }
    }

    #[test]
    fn a_plain_proxy_that_replaces_the_host_serves_only_pages_of_known_names() {
        let from = |origin: &str, site: &str| {
            let site = (HeaderName::from_static("sec-fetch-site"), site);
            let headers = [(header::HOST, "127.0.0.1:7400"), (header::ORIGIN, origin), site];
            guard().check_host_and_origin(&request(&headers)).is_ok()
        };
        assert!(from("http://localhost:8080", "same-origin"));
        assert!(!from("http://localhost:8080", "same-site") && !from("http://rebound.example", "same-origin"));
    }

    #[test]
    fn a_token_or_the_cookie_for_it_lets_in_and_nothing_else_does() {
        let guard = guard();
        let shows = |name: HeaderName, value: &str| guard.check_token(&request(&[(name, value)]).headers).is_ok();
        assert!(shows(header::AUTHORIZATION, "Bearer secret"));
        assert!(shows(header::AUTHORIZATION, "bearer secret"));
        for wrong in ["Bearer secre", "Bearer ", "secret", "Basic secret"] {
            assert!(!shows(header::AUTHORIZATION, wrong), "{wrong}");
        }
        assert!(guard.log_in(b"wrong", &HeaderMap::new()).is_err());
        let cookie = guard.log_in(b"secret", &HeaderMap::new()).unwrap().unwrap();
        let cookie = cookie.split(';').next().unwrap();
        assert!(shows(header::COOKIE, &format!("a=b; {SESSION_COOKIE}=other; {cookie}")));
        assert!(!shows(header::COOKIE, &format!("{SESSION_COOKIE}=")));
        guard.log_out(&request(&[(header::COOKIE, cookie)]).headers);
        assert!(!shows(header::COOKIE, cookie));
    }

    #[test]
    fn a_write_needs_a_token_or_a_local_caller_that_is_not_a_web_page() {
        let guard = guard();
        let who = |from: &str, headers: &[(HeaderName, &str)]| {
            let visitor = ClientAddr::from(from.parse::<IpAddr>().unwrap());
            guard.authorise_write(visitor, &request(headers)).ok()
        };
        let named = |from: &str, host: &str| who(from, &[(header::HOST, host)]).is_some();
        for here in ["127.0.0.1", "::1", "::ffff:127.0.0.1"] {
            assert!(named(here, "localhost:7500") && named(here, "127.0.0.1"), "{here}");
        }
        assert!(!named("192.0.2.1", "localhost:7500") && !named("127.0.0.1", "evil.example:7500"));
        let page = [(header::HOST, "localhost:7500"), (header::ORIGIN, "http://evil.example")];
        assert_eq!(who("127.0.0.1", &page), None);
        let shows = |token: &str| who("192.0.2.1", &[(header::AUTHORIZATION, token)]);
        assert_eq!(shows("Bearer secret").as_deref(), Some("one"));
        for wrong in ["Bearer secre", "Bearer ", "secret", "Basic secret"] {
            let here = [(header::HOST, "localhost"), (header::AUTHORIZATION, wrong)];
            assert!(shows(wrong).is_none() && who("127.0.0.1", &here).is_none(), "{wrong}");
        }
    }
}
