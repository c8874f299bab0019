//! The ids by which a caller finds its request in logs: `X-Request-Id`, and the trace id in
//! [`traceparent`](https://www.w3.org/TR/trace-context/#traceparent-header).
//!
//! Invariant: an id is short, and is printable ASCII without spaces, quotes or backslashes, so it cannot forge a line or
//! a field. A bad id never fails its request.

use std::sync::{Arc, OnceLock};

use axum::http::{HeaderMap, HeaderName, HeaderValue};

pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
pub(crate) const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const MAX_ID_BYTES: usize = 200;

tokio::task_local! {
    static CURRENT: RequestIds;
}

/// The ids of one HTTP request, if it has any. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct RequestIds(Option<Arc<Ids>>);

#[derive(Debug)]
struct Ids {
    request: Option<String>,
    traceparent: Option<String>,
    transaction: OnceLock<Option<String>>,
}

impl RequestIds {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let request = headers.get(REQUEST_ID).filter(|id| !id.is_empty()).map(sanitise);
        let mut parents = headers.get_all(TRACEPARENT).iter();
        let only_parent = parents.next().filter(|_| parents.next().is_none());
        let traceparent = only_parent.map(sanitise).filter(|text| is_traceparent(text));
        let has_any = request.is_some() || traceparent.is_some();
        Self(has_any.then(|| Arc::new(Ids { request, traceparent, transaction: OnceLock::new() })))
    }

    /// The ids of the request that the current task serves.
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Makes these the [current](Self::current) ids while `future` runs.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The caller's `X-Request-Id`.
    pub fn request_id(&self) -> Option<&str> {
        self.0.as_ref()?.request.as_deref()
    }

    /// The 32 digits that identify the caller's trace.
    pub fn trace_id(&self) -> Option<&str> {
        self.traceparent()?.split('-').nth(1)
    }

    fn traceparent(&self) -> Option<&str> {
        self.0.as_ref()?.traceparent.as_deref()
    }

    /// Adds a transaction's id to the request's log line. `id` is called only if the request has ids.
    pub fn set_transaction(&self, id: impl FnOnce() -> Option<String>) {
        if let Some(ids) = &self.0 {
            ids.transaction.get_or_init(id);
        }
    }

    pub(crate) fn transaction(&self) -> Option<&str> {
        self.0.as_ref()?.transaction.get()?.as_deref()
    }

    /// Adds the ids to the headers of a response, or of a request to another server.
    pub fn add_to(&self, headers: &mut HeaderMap) {
        for (name, text) in [(REQUEST_ID, self.request_id()), (TRACEPARENT, self.traceparent())] {
            if let Some(Ok(value)) = text.map(HeaderValue::from_str) {
                headers.insert(name, value);
            }
        }
    }
}

fn sanitise(value: &HeaderValue) -> String {
    let is_safe = |byte: u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\\');
    let bytes = value.as_bytes().iter().take(MAX_ID_BYTES);
    bytes.map(|byte| if is_safe(*byte) { char::from(*byte) } else { '_' }).collect()
}

fn is_traceparent(text: &str) -> bool {
    let is_hex = |field: &str, digits| {
        field.len() == digits && field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |field: &str, digits| is_hex(field, digits) && field.bytes().any(|byte| byte != b'0');
    let mut fields = text.split('-');
    let [version, trace, parent, flags] = std::array::from_fn(|_| fields.next().unwrap_or_default());
    // Later versions may append fields.
    let fits_version = version != "ff" && (version != "00" || fields.next().is_none());
    is_hex(version, 2) && is_id(trace, 32) && is_id(parent, 16) && is_hex(flags, 2) && fits_version
}
