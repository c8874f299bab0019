//! The request that is sent to a node. Of the caller's headers it has only `Accept` and `Last-Event-ID`.

use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderValue, Uri, header};
use percent_encoding::percent_decode_str;
use quipu_crypto::id::Height;
use quipu_node::server::Problem;

const LAST_EVENT_ID: &str = "last-event-id";

#[derive(Clone)]
pub(super) struct Target {
    /// Percent-encoded, like the query.
    pub(super) path: String,
    query: Vec<String>,
    pub(super) headers: HeaderMap,
    /// With a body, the request is a POST.
    pub(super) body: Option<Bytes>,
}

impl Target {
    pub(super) fn new(uri: &Uri, headers: &HeaderMap, is_raw: bool) -> Self {
        let fields = uri.query().into_iter().flat_map(|query| query.split('&'));
        let mut target = Self {
            // A URL parser would take a backslash for a slash.
            path: uri.path().replace('\\', "%5C"),
            query: fields.map(str::to_owned).collect(),
            headers: HeaderMap::new(),
            body: None,
        };
        if is_raw {
            let bytes = HeaderValue::from_static("application/octet-stream");
            target.headers.insert(header::ACCEPT, bytes);
        }
        if let Some(id) = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) {
            target.resume_after(id.clone());
        }
        target
    }

    /// A request of the gateway itself.
    pub(super) fn fixed(uri: &'static str) -> Self {
        Self::new(&Uri::from_static(uri), &HeaderMap::new(), false)
    }

    pub(super) fn set_body(&mut self, media_type: &'static str, body: Vec<u8>) {
        self.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
        self.body = Some(body.into());
    }

    /// Refuses a path that could name another route or namespace by the time a node sees it. URL parsers resolve `..`
    /// even if it is percent-encoded. A proxy in front of the node may also decode `%2F` first.
    pub(super) fn check(&self) -> Result<(), Problem> {
        let decoded: Vec<u8> = percent_decode_str(&self.path).collect();
        let mut segments = decoded.split(|byte| b"/\\".contains(byte));
        if segments.any(|segment| matches!(segment, b"." | b"..")) {
            return Err(Problem::invalid(
                "the path has a segment '.' or '..'; write '-' in the key's place, and send the key as 'exact_key'",
            ));
        }
        Ok(())
    }

    pub(super) fn url(&self, base: &str) -> String {
        let separator = if self.query.is_empty() { "" } else { "?" };
        format!("{}{}{separator}{}", base.trim_end_matches('/'), self.path, self.query.join("&"))
    }

    pub(super) fn has_parameter(&self, name: &str) -> bool {
        self.query.iter().any(|field| is_named(field, name))
    }

    pub(super) fn remove_parameter(&mut self, name: &str) {
        self.query.retain(|field| !is_named(field, name));
    }

    /// `value` must be percent-encoded.
    pub(super) fn set_parameter(&mut self, name: &str, value: &str) {
        self.remove_parameter(name);
        self.query.push(format!("{name}={value}"));
    }

    /// The same read at `height`, if this one is of the latest state. A later page has its height in `after`.
    pub(super) fn at_height(&self, height: Height) -> Option<Self> {
        const ROUTES: [&str; 6] =
            ["/v1/state/", "/v1/assets/", "/v1/history/", "/v1/proof/", "/v1/owners/", "/v1/rules/"];
        let takes_height = ROUTES.iter().any(|route| self.path.starts_with(route));
        let has_height = self.has_parameter("at") || self.has_parameter("after");
        let mut target = (takes_height && !has_height).then(|| self.clone())?;
        // It applies only to the latest state.
        target.remove_parameter("max_age");
        target.set_parameter("at", &height.to_string());
        Some(target)
    }

    pub(super) fn resume_after(&mut self, id: HeaderValue) {
        self.headers.insert(LAST_EVENT_ID, id);
    }

    /// Moves a stream's position to the event `id`. A node checks `block_hash`, and so notices a restored chain.
    pub(super) fn advance_to(&mut self, id: &str, block_hash: Option<&str>) -> Option<()> {
        let header = match block_hash {
            Some(hash) => format!("{id}@{hash}"),
            // A keep-alive repeats the id without the hash.
            None if self.checked_id() == Some(id) => return Some(()),
            None => id.to_owned(),
        };
        self.resume_after(header.parse().ok()?);
        Some(())
    }

    /// Removes the block's hash from a stream's position. Returns `None` if it has none.
    pub(super) fn forget_block_hash(&mut self) -> Option<()> {
        let id: HeaderValue = self.checked_id()?.parse().ok()?;
        self.resume_after(id);
        Some(())
    }

    /// The event id of a stream's position, if that has a block's hash too.
    fn checked_id(&self) -> Option<&str> {
        let header = self.headers.get(LAST_EVENT_ID)?.to_str().ok()?;
        header.split_once('@').map(|(id, _)| id)
    }

    /// Whether a stream resumes after a transaction, and not after a whole block.
    pub(super) fn resumes_within_block(&self) -> bool {
        self.headers.get(LAST_EVENT_ID).is_some_and(|id| id.as_bytes().contains(&b'.'))
    }

    /// Whether a stream starts at the same event on every node.
    pub(super) fn has_position(&self) -> bool {
        self.headers.contains_key(LAST_EVENT_ID) || self.has_parameter("from")
    }

    pub(super) fn is_local(&self) -> bool {
        self.query.iter().any(|field| field == "consistency=local")
    }

    pub(super) fn is_stream(&self) -> bool {
        self.path == "/v1/events"
    }

    /// Whether a node answers from the blocks that it has, even if it lags behind the caller's last write.
    pub(super) fn may_lag(&self) -> bool {
        self.path.starts_with("/v1/blocks") || self.path == "/v1/transactions"
    }
}

fn is_named(field: &str, name: &str) -> bool {
    percent_decode_str(field.split_once('=').map_or(field, |(name, _)| name)).eq(name.bytes())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use reqwest::Url;

    use super::*;

    #[test]
    fn a_position_keeps_its_block_hash_until_it_moves() {
        let mut target = Target::fixed("/v1/events");
        for (id, hash, header) in [("7", Some("ab"), "7@ab"), ("7", None, "7@ab"), ("8", None, "8")] {
            target.advance_to(id, hash).unwrap();
            assert_eq!(target.headers[LAST_EVENT_ID], header);
        }
        assert_eq!(target.forget_block_hash(), None);
        target.advance_to("9.0", Some("cd")).unwrap();
        assert_eq!(target.forget_block_hash(), Some(()));
        assert_eq!(target.headers[LAST_EVENT_ID], "9.0");
    }

    proptest! {
        #[test]
        fn an_accepted_path_reaches_the_node_unchanged(key in r"(\.|\.\.|%2e|%2E|/|%2f|\\|%5c|a){1,8}") {
            let path = format!("/v1/state/mine/{key}");
            let target = Target::new(&path.parse().unwrap(), &HeaderMap::new(), false);
            let plain = key.to_lowercase().replace("%2e", ".").replace("%2f", "/").replace("%5c", "/").replace('\\', "/");
            let has_dot_segment = ["/./", "/../"].iter().any(|dots| format!("/{plain}/").contains(dots));
            prop_assert_eq!(target.check().is_err(), has_dot_segment);
            if !has_dot_segment {
                let sent = Url::parse(&target.url("http://node/")).unwrap();
                prop_assert!(percent_decode_str(sent.path()).eq(percent_decode_str(&path)));
                let proxied = Url::parse(&percent_decode_str(sent.as_str()).decode_utf8_lossy()).unwrap();
                prop_assert!(proxied.path().starts_with("/v1/state/mine/"));
            }
        }
    }
}
