//! A page of a listing. The parser of `object_store` is not used, because it fails a whole page for one key that is no
//! valid path, ignores `IsTruncated`, and takes any XML or HTML document for an empty bucket.

use serde::Deserialize;
use serde::de::DeserializeOwned;

#[derive(Deserialize)]
enum Document {
    ListBucketResult(Page),
}

/// The answer to `ListObjectsV2`.
#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Page {
    #[serde(default)]
    pub(super) contents: Vec<Entry>,
    is_truncated: Option<bool>,
    /// `None` on the last page.
    pub(super) next_continuation_token: Option<String>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Entry {
    pub(super) key: String,
    pub(super) size: u64,
}

pub(super) fn parse_xml<T: DeserializeOwned>(body: &[u8]) -> Option<T> {
    // A key can contain the null character, which XML cannot.
    let text = String::from_utf8_lossy(body).into_owned();
    let text = ["&#0;", "&#x0;", "&#x00;"].iter().fold(text, |text, null| text.replace(null, "\u{fffd}"));
    quick_xml::de::from_str(&text).ok()
}

impl Page {
    pub(super) fn parse(body: &[u8]) -> Result<Self, &'static str> {
        let Document::ListBucketResult(mut page) = parse_xml(body).ok_or("it is not a complete listing of a bucket")?;
        page.next_continuation_token.take_if(|token| token.is_empty() || page.is_truncated == Some(false));
        if page.is_truncated == Some(true) && page.next_continuation_token.is_none() {
            return Err(
                "the listing is incomplete and has no continuation token; the server must support ListObjectsV2",
            );
        }
        Ok(page)
    }
}
