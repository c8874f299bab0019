//! Static files of the web explorer. They are compiled into the node from `node/explorer/`, so no other server is
//! needed.
//!
//! Files are matched by their exact name and never read from disk, so path traversal is impossible.

use std::sync::LazyLock;

use axum::extract::Request;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use ring::digest::{Context, SHA256};

use crate::server::problem::{NO_ROUTE, Problem, WRONG_METHOD};

/// Names and bytes of the files in `node/explorer`, as `build.rs` lists them.
const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/explorer.rs"));

/// The entity tag of every file, with its quotes. It is a hash of all files, because they change only with the binary.
static ENTITY_TAG: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = Context::new(&SHA256);
    for (name, bytes) in FILES {
        hasher.update(name.as_bytes());
        hasher.update(bytes);
    }
    format!("\"{}\"", hex::encode(hasher.finish()))
});

/// The fallback for paths that are not API routes: serves a file of the explorer, or responds with 404.
pub(in crate::api::http) async fn serve(request: Request) -> Response {
    let Some((name, bytes)) = file(request.uri().path()) else {
        return Problem::new(NO_ROUTE, format!("there is no route '{}'", request.uri().path())).into_response();
    };
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let problem = Problem::new(WRONG_METHOD, format!("'{name}' supports only GET and HEAD"));
        return ([(header::ALLOW, "GET, HEAD")], problem).into_response();
    }
    // Another version of the node has different files under the same names, so browsers must revalidate.
    let tag = ENTITY_TAG.as_str();
    let caching = [(header::CACHE_CONTROL, "no-cache"), (header::ETAG, tag)];
    // The header is a list, and a proxy that compresses responses puts `W/` before a tag.
    let cached_tags = request.headers().get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
    if cached_tags.is_some_and(|tags| tags.contains(tag)) {
        return (StatusCode::NOT_MODIFIED, caching).into_response();
    }
    (caching, [(header::CONTENT_TYPE, content_type(name))], bytes).into_response()
}

/// The name and the bytes of the explorer's file at `path`.
pub(in crate::api::http) fn file(path: &str) -> Option<(&'static str, &'static [u8])> {
    let name = match path.trim_start_matches('/') {
        "" => "index.html",
        name => name,
    };
    FILES.iter().copied().find(|(known, _)| *known == name)
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit_once('.').map(|(_, ending)| ending) {
        Some("html") => "text/html; charset=utf-8",
        Some("js" | "mjs") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("wasm") => "application/wasm",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[tokio::test]
    async fn a_file_is_sent_only_if_the_browser_lacks_its_version() {
        let request = |tag: &str| {
            axum::http::Request::get("/api.js").header(header::IF_NONE_MATCH, tag).body(Body::empty()).unwrap()
        };
        let response = serve(request("\"other\"")).await;
        assert_eq!(response.status(), StatusCode::OK);
        let tag = response.headers().get(header::ETAG).unwrap().to_str().unwrap();
        for cached in [tag.to_owned(), format!("W/{tag}")] {
            assert_eq!(serve(request(&cached)).await.status(), StatusCode::NOT_MODIFIED);
        }
    }

    #[test]
    fn the_page_is_there_and_every_file_has_a_type_that_browsers_take() {
        assert!(FILES.iter().any(|(name, _)| *name == "index.html"));
        for (name, _) in FILES {
            assert_ne!(content_type(name), "application/octet-stream", "{name}");
        }
    }
}
