//! Erasing a file in a bucket that has or once had versioning. There, a plain deletion only adds a *delete marker*, which
//! hides the file's versions.

use std::io::{self, ErrorKind};

use reqwest::Method;
use serde::Deserialize;

use super::{S3, failure, is_endless, listing};
use crate::backend::{Backend as _, MAX_LISTED};

/// How often the versions of a file are deleted, while another writer adds new ones.
const ROUNDS: usize = 3;
/// A file that never exists. The answer to its deletion shows whether the bucket has versioning.
const PROBE: &str = ".versioning-probe";

#[derive(Deserialize)]
enum Document {
    ListVersionsResult(Page),
    VersioningConfiguration {
        /// `None` if versioning has never been enabled.
        #[serde(rename = "Status")]
        status: Option<String>,
    },
}

/// The answer to `ListObjectVersions`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    #[serde(default, rename = "Version")]
    versions: Vec<Version>,
    #[serde(default, rename = "DeleteMarker")]
    markers: Vec<Version>,
    #[serde(default)]
    is_truncated: bool,
    #[serde(default)]
    next_key_marker: String,
    #[serde(default)]
    next_version_id_marker: String,
}

#[derive(Deserialize)]
pub(super) struct Version {
    /// The key, until [`S3::versions`] has removed the folder from it.
    #[serde(rename = "Key")]
    pub(super) name: String,
    #[serde(rename = "VersionId")]
    id: String,
    #[serde(skip)]
    is_marker: bool,
}

impl S3 {
    /// The versions and delete markers of the files whose names start with `prefix`. It needs no permission to list
    /// them if the bucket has never had versioning.
    pub(super) fn versions(&self, prefix: &str) -> io::Result<Vec<Version>> {
        self.list_versions(prefix).or_else(|error| {
            if self.has_had_versioning().is_ok_and(|has_had| !has_had) {
                return Ok(Vec::new());
            }
            let advice = "the bucket may keep old versions, and finding them needs s3:ListBucketVersions";
            Err(with_advice(&error, advice))
        })
    }

    /// Succeeds only after a listing that shows no version of the file.
    pub(super) fn erase_versions(&self, name: &str) -> io::Result<()> {
        let list = || {
            let mut versions = self.versions(name)?;
            versions.retain(|version| version.name == name);
            // Markers go last, so that a version which cannot be deleted stays hidden.
            versions.sort_by_key(|version| version.is_marker);
            io::Result::Ok(versions)
        };
        // Without versioning, this is the whole deletion, and it needs no s3:DeleteObjectVersion.
        if !list().is_ok_and(|versions| versions.iter().any(|version| version.is_marker)) {
            // Some servers answer "not found" if only old versions are left.
            unless_gone(self.delete(name))?;
        }
        let mut versions = list()?;
        for _ in 0..ROUNDS {
            if versions.is_empty() {
                break;
            }
            for Version { id, .. } in &versions {
                let action = format!("delete its version {:.64}", id.escape_debug().to_string());
                let deletion = self.request(&action, Method::DELETE, Some(name), &[("versionId", id.as_str())]);
                let advice = "this needs s3:DeleteObjectVersion, and no retention or legal hold of Object Lock";
                unless_gone(deletion).map_err(|error| with_advice(&error, advice))?;
            }
            versions = list()?;
        }
        if versions.is_empty() {
            return Ok(());
        }
        let text = "the server still lists versions that it has reported as deleted";
        Err(io::Error::new(ErrorKind::PermissionDenied, text))
    }

    fn list_versions(&self, prefix: &str) -> io::Result<Vec<Version>> {
        let prefix = format!("{}{prefix}", self.folder);
        let mut versions = Vec::new();
        let mut after = <[String; 2]>::default();
        let failed = |kind, cause| io::Error::new(kind, format!("cannot list the versions: {cause}"));
        for number in 0_usize.. {
            // There is no delimiter, because with one SeaweedFS omits versions.
            let mut query = vec![("versions", ""), ("prefix", prefix.as_str())];
            let start = ["key-marker", "version-id-marker"].into_iter().zip(after.iter().map(String::as_str));
            query.extend(start.filter(|(_, value)| !value.is_empty()));
            let Some(Document::ListVersionsResult(mut page)) = self.document("list the versions", &query)? else {
                return Err(failed(failure::BAD_REQUEST, "the server does not support ListObjectVersions"));
            };
            for marker in &mut page.markers {
                marker.is_marker = true;
            }
            versions.extend(page.versions.into_iter().chain(page.markers));
            if !page.is_truncated {
                let in_folder = |version: Version| {
                    let name = self.name_of(&version.name)?.to_owned();
                    Some(Version { name, ..version })
                };
                return Ok(versions.into_iter().filter_map(in_folder).collect());
            }
            let next = [page.next_key_marker, page.next_version_id_marker];
            if next == after || versions.len() > MAX_LISTED || is_endless(number, versions.len(), &next.concat()) {
                break;
            }
            after = next;
        }
        Err(failed(ErrorKind::InvalidData, "the server's listing does not end"))
    }

    fn has_had_versioning(&self) -> io::Result<bool> {
        let configuration = self.document("read the versioning", &[("versioning", "")]);
        if let Ok(Some(Document::VersioningConfiguration { status })) = configuration {
            return Ok(status.is_some_and(|status| !["", "Disabled"].contains(&status.as_str())));
        }
        let headers = self.request("delete a file", Method::DELETE, Some(PROBE), &[])?.headers;
        Ok(headers.get("x-amz-delete-marker").is_some_and(|value| value == "true"))
    }

    /// Reads a document about the bucket. `None` if the answer is something else.
    fn document(&self, action: &str, query: &[(&str, &str)]) -> io::Result<Option<Document>> {
        let answer = self.request(action, Method::GET, None, query)?;
        Ok(listing::parse_xml(&answer.body))
    }
}

/// Fails if `deletion` has, unless there was nothing to delete.
fn unless_gone<T>(deletion: io::Result<T>) -> io::Result<()> {
    match deletion {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Adds advice to a refusal, which some servers send with the status 400 or 501. Other errors stay as they are.
fn with_advice(error: &io::Error, advice: &str) -> io::Error {
    let text = error.to_string();
    if !matches!(error.kind(), ErrorKind::PermissionDenied | failure::BAD_REQUEST) {
        return io::Error::other(text);
    }
    // The general advice for the status would mislead here.
    let cause = text.split("; check ").next().unwrap_or_default();
    io::Error::new(ErrorKind::PermissionDenied, format!("{cause}; {advice}"))
}
