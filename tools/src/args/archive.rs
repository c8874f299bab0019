//! The options with which commands reach an archive, and the hints for its errors.

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quipu_archive::{ArchiveError, Location, MANIFEST_FILE, S3Addressing, S3Credentials, S3Encryption, S3Settings};
use quipu_ledger::verify::{self, AuditFinding, FindingKind, FindingLocation};
use serde::de::{DeserializeOwned, value};

use crate::error::{CliError, ExitKind};
use crate::output::format::read_duration;

/// Set on each option, because `next_help_heading` would also apply to the options declared after this group.
const S3_HEADING: &str = "Options for S3";

/// How to reach an archive or a vault in S3.
#[derive(Args, Clone, Debug)]
pub(crate) struct S3Args {
    /// The URL of an S3-compatible server (default: AWS_ENDPOINT_URL, or else Amazon S3).
    #[arg(long, help_heading = S3_HEADING, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// The bucket's region (default: AWS_REGION, or else us-east-1).
    #[arg(long, help_heading = S3_HEADING, value_name = "REGION")]
    s3_region: Option<String>,
    /// How to sign requests.
    #[arg(long, help_heading = S3_HEADING, value_enum, value_name = "KIND", default_value_t)]
    s3_credentials: CredentialsArg,
    /// The time limit of one request (default: 30s).
    #[arg(long, help_heading = S3_HEADING, value_name = "TIME", value_parser = read_duration)]
    s3_timeout: Option<Duration>,
    /// How often to retry a request after a transient failure (default: 10).
    #[arg(long, help_heading = S3_HEADING, value_name = "N")]
    s3_retries: Option<u8>,
    /// Where requests name the bucket: path, or virtual for virtual-hosted addresses (default: path).
    #[arg(long, help_heading = S3_HEADING, value_name = "STYLE", value_parser = read_variant::<S3Addressing>)]
    s3_addressing: Option<S3Addressing>,
    /// The server-side encryption of uploads: AES256, aws:kms or aws:kms:dsse (default: the bucket's).
    #[arg(long, help_heading = S3_HEADING, value_name = "KIND", value_parser = read_variant::<S3Encryption>)]
    s3_sse: Option<S3Encryption>,
    /// The id, alias or ARN of the KMS key for uploads. Without --s3-sse, it implies aws:kms.
    #[arg(long, help_heading = S3_HEADING, value_name = "KEY")]
    s3_sse_kms_key_id: Option<String>,
}

/// Parses a variant of an enum as `node.toml` spells it.
fn read_variant<T: DeserializeOwned>(text: &str) -> Result<T, value::Error> {
    T::deserialize(value::StrDeserializer::new(text))
}

/// The command-line form of [`S3Credentials`].
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum CredentialsArg {
    /// With the access key in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    #[default]
    Key,
    /// With the role of the cloud instance, container or pod. This contacts the cloud's metadata service.
    Role,
    /// Not at all, for a public bucket.
    Anonymous,
}

impl S3Args {
    pub(crate) fn settings(&self) -> Result<S3Settings, ArchiveError> {
        let mut settings = S3Settings::new(match self.s3_credentials {
            CredentialsArg::Key => S3Credentials::from_env()?,
            CredentialsArg::Role => S3Credentials::Role,
            CredentialsArg::Anonymous => S3Credentials::Anonymous,
        });
        settings.endpoint = self.s3_endpoint.clone().or(settings.endpoint);
        settings.region = self.s3_region.clone().unwrap_or(settings.region);
        settings.timeout = self.s3_timeout.unwrap_or(settings.timeout);
        settings.retries = self.s3_retries.unwrap_or(settings.retries);
        settings.addressing = self.s3_addressing;
        settings.encryption = self.s3_sse;
        settings.kms_key_id.clone_from(&self.s3_sse_kms_key_id);
        Ok(settings)
    }
}

/// Fails if `text` is a path on a mount that hangs or has lost its server. Call it before any use of the path that has
/// no time limit.
pub(crate) fn check_mount(text: &str) -> Result<(), ArchiveError> {
    let Ok(location @ Location::Directory(_)) = Location::parse(text) else {
        return Ok(());
    };
    let backend = location.connect(|| Ok(S3Settings::new(S3Credentials::Anonymous)))?;
    let failures = [ErrorKind::TimedOut, ErrorKind::StaleNetworkFileHandle, ErrorKind::NotConnected];
    match backend.list(MANIFEST_FILE) {
        Err(error) if failures.contains(&error.kind()) => {
            Err(ArchiveError::Unavailable { place: text.to_owned(), error })
        }
        _ => Ok(()),
    }
}

/// Whether a command's source names an archive: it is a URL, or a directory with a manifest or a segment. An archive
/// that has lost its manifest is thus reported as damaged, and not as something else. A directory that also has a store
/// is no archive, so that added files cannot keep the store from being verified.
pub(crate) fn is_archive(text: &str) -> Result<bool, ArchiveError> {
    check_mount(text)?;
    let Ok(Location::Directory(dir)) = Location::parse(text) else {
        return Ok(!text.is_empty());
    };
    let is_part = |entry: fs::DirEntry| {
        entry.file_name() == MANIFEST_FILE || entry.path().extension().is_some_and(|extension| extension == "qseg")
    };
    Ok(fs::read_dir(&dir).is_ok_and(|entries| entries.flatten().any(is_part)) && !verify::has_store(&dir))
}

/// What the owner of an archive should do about a finding.
fn repair_hint(finding: &AuditFinding) -> &'static str {
    match &finding.place {
        FindingLocation::File(name) if name == MANIFEST_FILE => {
            "remove the manifest if it is there, and run `quipu archive create`, which writes a new one"
        }
        _ if finding.kind == FindingKind::ExtraFile.code() => "move the file out of the archive",
        _ if finding.kind == FindingKind::WrongNetwork.code() => "use a separate place for each network",
        _ if finding.kind == FindingKind::Truncated.code() => {
            "run `quipu archive create` with a source that has the missing blocks"
        }
        _ => "move the damaged segment away, and run `quipu archive create` with a source that has its blocks",
    }
}

impl From<ArchiveError> for CliError {
    fn from(error: ArchiveError) -> Self {
        let (code, hint) = match &error {
            ArchiveError::Settings(_) => return Self::usage(error),
            ArchiveError::NewerFormat(_) | ArchiveError::UpgradeNeeded(_) => return Self::upgrade_needed(error),
            ArchiveError::Damaged(finding) => {
                let hint = repair_hint(finding);
                return Self::new(ExitKind::Verification, "archive_damaged", error).hint(hint);
            }
            ArchiveError::Refused(_) => {
                return Self::new(ExitKind::Verification, "archive_refused", error)
                    .hint("check the source with `quipu verify`, and compare it with the archive using --against");
            }
            ArchiveError::Unavailable { .. } => {
                ("archive_unavailable", "check the place and your access to it, and run the command again")
            }
            ArchiveError::NoArchive(_) => ("no_archive", "`quipu archive create` writes an archive"),
            ArchiveError::OtherNetwork { .. } => ("other_network", "use a separate place for each network"),
            ArchiveError::OtherLength(_) => ("segment_blocks", "leave out --segment-blocks, or use a new place"),
            ArchiveError::Scratch(_) => ("scratch", "set TMPDIR to a directory with 2 GiB of free space"),
        };
        Self::general(code, error).hint(hint)
    }
}
