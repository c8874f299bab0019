//! Erasing a file in a bucket that has or once had versioning. There, a plain deletion only adds a *delete marker*, which
//! hides the file's versions.
//!
//! An erasure succeeds only on the server's word that no version is left. A failed request proves nothing, and neither
//! does a missing header: MinIO reports no delete marker for an unused name, or while versioning is suspended.

use std::io::{self, ErrorKind};

use reqwest::Method;
use serde::Deserialize;

use super::{S3, failure, is_endless, listing};
use crate::backend::{Backend as _, MAX_LISTED};

/// How often the versions of a file are deleted, while another writer adds new ones.
const ROUNDS: usize = 3;
/// The id of the version that was written while the bucket had no versioning.
const NULL_VERSION: &str = "null";

#[derive(Deserialize)]
enum Document {
    ListVersionsResult(Page),
    VersioningConfiguration {
        /// `None` if versioning has never been enabled.
        #[serde(rename = "Status")]
        status: Option<String>,
    },
    /// The answer of a server that ignores a query which it does not know.
    ListBucketResult {},
}

/// The answer to `ListObjectVersions`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    #[serde(default, rename = "Version")]
    versions: Vec<Version>,
    #[serde(default, rename = "DeleteMarker")]
    markers: Vec<Version>,
    is_truncated: Option<bool>,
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
    #[serde(default, rename = "IsLatest")]
    is_latest: bool,
    #[serde(skip)]
    is_marker: bool,
}

impl S3 {
    /// The versions and delete markers of the files whose names start with `prefix`. If they cannot be listed, it
    /// succeeds only if the server, or else the operator, states that the bucket has never had versioning.
    pub(super) fn versions(&self, prefix: &str) -> io::Result<Vec<Version>> {
        let error = match self.list_versions(prefix) {
            Ok(versions) => return Ok(versions),
            Err(error) => error,
        };
        let advice = match self.has_had_versioning() {
            Ok(false) => return Ok(Vec::new()),
            Ok(true) => "the bucket may keep old versions, and finding them needs s3:ListBucketVersions",
            Err(cause) if self.is_unversioned && is_refusal(&error) && is_refusal(&cause) => return Ok(Vec::new()),
            Err(_) => {
                "the bucket may keep old versions; finding them needs s3:ListBucketVersions, and ruling them out needs \
                 your word, as QUIPU_S3_UNVERSIONED=true, or s3:GetBucketVersioning"
            }
        };
        Err(with_advice(&error, advice))
    }

    /// Whether the folder has any version that the server is willing to list, even behind a delete marker.
    pub(super) fn has_versions(&self) -> io::Result<bool> {
        match self.list_versions("") {
            Ok(versions) => Ok(!versions.is_empty()),
            Err(error) if is_refusal(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Succeeds only after listings that show neither the file nor a version of it.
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
        self.delete_until_unlisted(name, list)?;
        // On a server that lists no versions, only the plain listing can confirm the deletion.
        if self.list(name)?.iter().all(|file| file.name != name) {
            return Ok(());
        }
        Err(still_listed())
    }

    /// Succeeds only after a listing that shows no other version of the file.
    pub(super) fn keep_only_current_version(&self, name: &str) -> io::Result<()> {
        self.delete_until_unlisted(name, || self.old_versions(name))
    }

    /// Deletes the versions that `list` returns, until it returns none. It fails if some outlast [`ROUNDS`] rounds.
    fn delete_until_unlisted(&self, name: &str, list: impl Fn() -> io::Result<Vec<Version>>) -> io::Result<()> {
        let mut versions = list()?;
        for _ in 0..ROUNDS {
            if versions.is_empty() {
                break;
            }
            self.delete_versions(name, &versions)?;
            versions = list()?;
        }
        if versions.is_empty() { Ok(()) } else { Err(still_listed()) }
    }

    /// The versions and delete markers of a file, except the current version. It fails if there is no such version,
    /// because an old one may then be the only copy.
    fn old_versions(&self, name: &str) -> io::Result<Vec<Version>> {
        let mut versions = self.versions(name)?;
        versions.retain(|version| version.name == name);
        if versions.len() <= 1 {
            return Ok(Vec::new());
        }
        // SeaweedFS goes on calling the version from before versioning the latest, together with its successor.
        let latest = versions.iter().filter(|version| version.is_latest);
        let current = latest.min_by_key(|version| version.id == NULL_VERSION).filter(|version| !version.is_marker);
        let Some(current) = current.map(|version| version.id.clone()) else {
            return Err(io::Error::new(ErrorKind::PermissionDenied, "the server lists no current version"));
        };
        versions.retain(|version| version.id != current);
        Ok(versions)
    }

    fn delete_versions(&self, name: &str, versions: &[Version]) -> io::Result<()> {
        for Version { id, .. } in versions {
            let action = format!("delete its version {:.64}", id.escape_debug().to_string());
            let deletion = self.request(&action, Method::DELETE, Some(name), &[("versionId", id.as_str())]);
            let advice = "this needs s3:DeleteObjectVersion, and no retention or legal hold of Object Lock";
            unless_gone(deletion).map_err(|error| with_advice(&error, advice))?;
        }
        Ok(())
    }

    fn list_versions(&self, prefix: &str) -> io::Result<Vec<Version>> {
        let prefix = format!("{}{prefix}", self.folder);
        let mut versions = Vec::new();
        let mut after = <[String; 2]>::default();
        let action = "list the versions";
        for number in 0_usize.. {
            // There is no delimiter, because with one SeaweedFS omits versions.
            let mut query = vec![("versions", ""), ("prefix", prefix.as_str())];
            let start = ["key-marker", "version-id-marker"].into_iter().zip(after.iter().map(String::as_str));
            query.extend(start.filter(|(_, value)| !value.is_empty()));
            let Document::ListVersionsResult(mut page) = self.document(action, &query)? else {
                return Err(unsupported(action));
            };
            for marker in &mut page.markers {
                marker.is_marker = true;
            }
            versions.extend(page.versions.into_iter().chain(page.markers));
            if !page.is_truncated.unwrap_or(!page.next_key_marker.is_empty()) {
                let in_folder = |version: Version| {
                    let name = self.name_of(&version.name)?.to_owned();
                    Some(Version { name, ..version })
                };
                return Ok(versions.into_iter().filter_map(in_folder).collect());
            }
            if page.next_key_marker.is_empty() {
                break;
            }
            let next = [page.next_key_marker, page.next_version_id_marker];
            if next == after || versions.len() > MAX_LISTED || is_endless(number, versions.len(), &next.concat()) {
                break;
            }
            after = next;
        }
        Err(io::Error::new(ErrorKind::InvalidData, format!("cannot {action}: the server's listing does not end")))
    }

    fn has_had_versioning(&self) -> io::Result<bool> {
        let action = "read the versioning";
        let Document::VersioningConfiguration { status } = self.document(action, &[("versioning", "")])? else {
            return Err(unsupported(action));
        };
        Ok(status.is_some_and(|status| !["", "Disabled"].contains(&status.as_str())))
    }

    /// Reads a document about the bucket. It fails if the document is cut off or contains an error.
    fn document(&self, action: &str, query: &[(&str, &str)]) -> io::Result<Document> {
        let body = self.request(action, Method::GET, None, query)?.body;
        let document = listing::parse_xml::<Document>(&body).filter(|_| failure::error_code(&body).is_none());
        document.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, format!("cannot {action}: unexpected answer")))
    }
}

fn still_listed() -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, "the server still lists what it has reported as deleted")
}

fn unsupported(action: &str) -> io::Error {
    io::Error::new(failure::BAD_REQUEST, format!("cannot {action}: the server does not support that"))
}

/// Fails if `deletion` has, unless there was nothing to delete.
fn unless_gone<T>(deletion: io::Result<T>) -> io::Result<()> {
    match deletion {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Some servers refuse with the status 400 or 501.
fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | failure::BAD_REQUEST)
}

/// Adds advice to an error. The result never has the kind `NotFound`, which would pass for a finished deletion.
fn with_advice(error: &io::Error, advice: &str) -> io::Error {
    let kind = if is_refusal(error) { ErrorKind::PermissionDenied } else { ErrorKind::Other };
    let text = error.to_string();
    let cause = text.trim_end_matches(failure::DENIAL_ADVICE);
    io::Error::new(kind, format!("{cause}; {advice}"))
}
