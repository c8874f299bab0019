//! The answer to a range request. `object_store` refuses the whole object in place of a range, which HTTP allows, and
//! does not notice a body that is shorter than its `Content-Range`.

use object_store::GetRange;
use object_store::client::HttpResponse;
use reqwest::StatusCode;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, HeaderMap, HeaderValue};

use crate::segment::to_u64;

/// Marks an answer that did not state the object's size. Its body may be the whole object, but also a part of it or a
/// proxy's error page.
#[derive(Clone, Copy)]
pub(super) struct AssumedSize;

/// Makes an answer with exactly the `wanted` bytes. Returns `None` if the server says that the object has none of them.
pub(super) fn extract(
    wanted: &GetRange,
    headers: &HeaderMap,
    body: &[u8],
) -> Result<Option<HttpResponse>, &'static str> {
    // Servers differ in the headers with which they answer for an empty object.
    if body.is_empty() {
        return Ok(None);
    }
    let stated = headers.get(CONTENT_RANGE);
    let length = to_u64(body.len());
    let extent = stated.map_or(Some((0, length)), |value| parse(value, length));
    let (offset, size) = extent.ok_or("its body does not match its Content-Range")?;
    let Ok(range) = wanted.as_range(size) else {
        return Ok(None);
    };
    let position = |at: u64| usize::try_from(at.checked_sub(offset)?).ok();
    let bytes = Option::zip(position(range.start), position(range.end)).and_then(|(start, end)| body.get(start..end));
    let bytes = bytes.ok_or("it does not have the requested range")?;
    let content_range = format!("bytes {}-{}/{size}", range.start, range.end.saturating_sub(1));
    let mut response = HttpResponse::new(bytes.to_vec().into());
    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    response.headers_mut().extend([
        (CONTENT_RANGE, content_range.parse().expect("the text is printable ASCII")),
        (CONTENT_LENGTH, HeaderValue::from(bytes.len())),
    ]);
    if stated.is_none() {
        response.extensions_mut().insert(AssumedSize);
    }
    Ok(Some(response))
}

/// The offset and the object's size in a `Content-Range`, if that is valid for a body of `length` bytes.
fn parse(value: &HeaderValue, length: u64) -> Option<(u64, u64)> {
    let (range, size) = value.to_str().ok()?.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = range.split_once('-')?;
    let [first, last, size]: [u64; 3] = [first.parse().ok()?, last.parse().ok()?, size.parse().ok()?];
    (last < size && first.checked_add(length) == last.checked_add(1)).then_some((first, size))
}
