//! The `[archive]` section of `node.toml`, and the file with an access key for S3.

use std::fmt::Display;
use std::fs::File;
use std::io::Read as _;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quipu_archive::{
    ArchiveError, Backend, Location, S3Addressing, S3Credentials, S3Encryption, S3Settings, SegmentLength,
    directory_backend_with_timeout,
};
use serde::{Deserialize, Serialize};

use super::invalid::check_range;
use super::{DATA_DIR, InvalidSetting, SCRUB_DIR, STATE_SYNC_DIR};

/// The maximum size of the credentials file, in bytes.
const MAX_CREDENTIALS_BYTES: usize = 16 * 1024;

/// The [archive](archive.md#archiving-on-nodes) to which the node copies its blocks, and from which it serves those
/// that it has pruned. The node has none if the section is omitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ArchiveConfig {
    /// A directory, `s3://BUCKET/PREFIX`, or `ring://HOST:PORT,...` with some [archive peers](archive-peers.md). A
    /// relative path is resolved against the node's directory.
    pub place: String,
    /// How often the last, incomplete segment is stored, in seconds: 1 to 3600. Above 4 MiB, it is stored only after
    /// it has grown by half, or after an hour.
    #[serde(default = "default_interval_seconds")]
    pub interval_seconds: u64,
    /// Number of blocks in a segment: a power of two up to 1024. If omitted, a new archive gets 1024, and an existing
    /// one may have any.
    #[serde(default)]
    pub segment_blocks: Option<u64>,
    /// How long a client's request waits for one block from the archive, in milliseconds: 100 to 60000.
    #[serde(default = "default_read_timeout_ms")]
    pub read_timeout_ms: u64,
    /// Size of the cache of blocks read from the archive, in MiB: 8 to 1048576.
    #[serde(default = "default_cache_mib")]
    pub cache_mib: u64,
    /// With a ring, the number of peers from which the node reads a segment back before it prunes it: 1 to 3. They
    /// must be of different organisations, as far as the network has that many with members.
    #[serde(default = "default_ring_copies")]
    pub ring_copies: u64,
    /// With a directory, how long the file system may take for one read or for writing 8 MiB before it counts as hung,
    /// in seconds: 1 to 3600. If omitted, 60.
    #[serde(default)]
    pub directory_timeout_seconds: Option<u64>,
    /// URL of an S3-compatible server. If omitted, `AWS_ENDPOINT_URL` applies, or else Amazon S3.
    #[serde(default)]
    pub s3_endpoint: Option<String>,
    /// The bucket's region. If omitted, `AWS_REGION` applies, or else `us-east-1`.
    #[serde(default)]
    pub s3_region: Option<String>,
    /// How requests are signed: `key` (an access key), `anonymous` (not at all), or `role` (the role of the cloud
    /// instance, container or pod, which contacts the cloud's metadata service).
    #[serde(default)]
    pub s3_credentials: CredentialsKind,
    /// File with the access key, in the lines `AWS_ACCESS_KEY_ID=...` and `AWS_SECRET_ACCESS_KEY=...`. A relative path
    /// is resolved against the node's directory. If omitted, these environment variables apply.
    #[serde(default)]
    pub s3_credentials_file: Option<PathBuf>,
    /// Time limit of one request to S3, in seconds: 1 to 600. It must allow for uploading 8 MiB. If omitted, 30.
    #[serde(default)]
    pub s3_timeout_seconds: Option<u64>,
    /// How often a request is [retried](archive.md#retries) after a transient failure: 0 to 255. If omitted, 10.
    #[serde(default)]
    pub s3_retries: Option<u8>,
    /// Where requests name the bucket: `path`, or `virtual` (in the host name). If omitted, `path`.
    #[serde(default)]
    pub s3_addressing: Option<S3Addressing>,
    /// Server-side encryption of uploads: `AES256`, `aws:kms` or `aws:kms:dsse`. If omitted, the bucket's default.
    #[serde(default)]
    pub s3_sse: Option<S3Encryption>,
    /// Id, alias or ARN of the KMS key for uploads. Without `s3_sse`, it implies `aws:kms`.
    #[serde(default)]
    pub s3_sse_kms_key_id: Option<String>,
}

/// How requests to S3 are signed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum CredentialsKind {
    /// With an access key from a file or the environment.
    #[default]
    Key,
    /// Not at all.
    Anonymous,
    /// With the role of the cloud instance, container or pod.
    Role,
}

const fn default_interval_seconds() -> u64 {
    30
}

const fn default_read_timeout_ms() -> u64 {
    3_000
}

const fn default_ring_copies() -> u64 {
    quipu_ring::COPIES as u64
}

const fn default_cache_mib() -> u64 {
    64
}

impl ArchiveConfig {
    /// Prepares access to the archive of the node in `dir`. This reads the credentials, but does not contact the place.
    ///
    /// # Errors
    /// If the settings or the credentials are not usable, or the place is a ring. The message never contains a secret.
    pub fn connect(&self, dir: &Path) -> Result<Arc<dyn Backend>, ArchiveError> {
        let location = self.location(dir)?;
        if let (Location::Directory(path), Some(seconds)) = (&location, self.directory_timeout_seconds) {
            return Ok(directory_backend_with_timeout(path, Duration::from_secs(seconds)));
        }
        location.connect(|| {
            let mut settings = S3Settings::new(match (self.s3_credentials, &self.s3_credentials_file) {
                (CredentialsKind::Key, Some(file)) => read_credentials(&dir.join(file))?,
                (CredentialsKind::Key, None) => S3Credentials::from_env()?,
                (CredentialsKind::Anonymous, _) => S3Credentials::Anonymous,
                (CredentialsKind::Role, _) => S3Credentials::Role,
            });
            settings.endpoint = self.s3_endpoint.clone().or(settings.endpoint);
            settings.region = self.s3_region.clone().unwrap_or(settings.region);
            settings.timeout = self.s3_timeout_seconds.map_or(settings.timeout, Duration::from_secs);
            settings.retries = self.s3_retries.unwrap_or(settings.retries);
            settings.addressing = self.s3_addressing;
            settings.encryption = self.s3_sse;
            settings.kms_key_id.clone_from(&self.s3_sse_kms_key_id);
            Ok(settings)
        })
    }

    /// The addresses of the peers, if the place is a ring.
    #[must_use]
    pub fn ring_peers(&self) -> Option<Vec<String>> {
        match Location::parse(&self.place) {
            Ok(Location::Ring { peers }) => Some(peers),
            _ => None,
        }
    }

    pub(crate) fn segment_length(&self) -> Result<Option<SegmentLength>, ArchiveError> {
        let length = self.segment_blocks.map(SegmentLength::new).transpose();
        length.map_err(ArchiveError::Settings)
    }

    fn location(&self, dir: &Path) -> Result<Location, ArchiveError> {
        Ok(match Location::parse(&self.place)? {
            Location::Directory(path) => Location::Directory(dir.join(path)),
            other => other,
        })
    }

    /// Checks the section without touching the place, which may hang.
    pub(super) fn check(&self, dir: &Path) -> Result<(), InvalidSetting> {
        check_range("archive.interval_seconds", self.interval_seconds, 1..=3_600)?;
        check_range("archive.read_timeout_ms", self.read_timeout_ms, 100..=60_000)?;
        check_range("archive.cache_mib", self.cache_mib, 8..=1024 * 1024)?;
        check_range("archive.ring_copies", self.ring_copies, 1..=default_ring_copies())?;
        if let Some(seconds) = self.directory_timeout_seconds {
            check_range("archive.directory_timeout_seconds", seconds, 1..=3_600)?;
        }
        if let Some(seconds) = self.s3_timeout_seconds {
            check_range("archive.s3_timeout_seconds", seconds, 1..=600)?;
        }
        self.segment_length().map_err(|error| invalid("segment_blocks", error))?;
        match self.location(dir).map_err(|error| invalid("place", error))? {
            Location::Directory(path) => self.check_directory(dir, &path),
            Location::Ring { peers } => {
                quipu_ring::check_addresses(&peers).map_err(|reason| invalid("place", reason))?;
                self.check_has_no_s3_settings("a ring")
            }
            _ => self.check_s3(),
        }
    }

    fn check_directory(&self, dir: &Path, place: &Path) -> Result<(), InvalidSetting> {
        if self.place.starts_with(['~', '$']) {
            let reason = "'~' and variables are not expanded; write the full path";
            return Err(invalid("place", reason));
        }
        if quipu_ring::check_addresses(std::slice::from_ref(&self.place)).is_ok() {
            let reason = "it looks like an address; write ring://HOST:PORT, or ./NAME for a directory";
            return Err(invalid("place", reason));
        }
        let absolute = |path: &Path| path::absolute(path).unwrap_or_else(|_| path.to_owned());
        for reserved in [DATA_DIR, SCRUB_DIR, STATE_SYNC_DIR] {
            if absolute(place).starts_with(absolute(&dir.join(reserved))) {
                let reason = format!("must be outside '{reserved}', whose contents the node may replace");
                return Err(invalid("place", reason));
            }
        }
        self.check_has_no_s3_settings("a directory")
    }

    fn check_has_no_s3_settings(&self, kind: &str) -> Result<(), InvalidSetting> {
        let has_s3_settings = self.s3_endpoint.is_some()
            || self.s3_region.is_some()
            || self.s3_credentials != CredentialsKind::Key
            || self.s3_credentials_file.is_some()
            || self.s3_timeout_seconds.is_some()
            || self.s3_retries.is_some()
            || self.s3_addressing.is_some()
            || self.s3_sse.is_some()
            || self.s3_sse_kms_key_id.is_some();
        if has_s3_settings {
            let reason = format!("it is {kind}, but there are s3_ settings; write s3://BUCKET/PREFIX or remove them");
            return Err(invalid("place", reason));
        }
        Ok(())
    }

    fn check_s3(&self) -> Result<(), InvalidSetting> {
        let is_url = |text: &str| {
            text.parse::<hyper::Uri>().is_ok_and(|url| {
                matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none() && !text.contains('@')
            })
        };
        if self.s3_endpoint.as_deref().is_some_and(|text| !is_url(text)) {
            let reason = "must be a URL like https://s3.example.org:9000, without a user name or password";
            return Err(invalid("s3_endpoint", reason));
        }
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let is_region = |text: &str| !text.is_empty() && text.chars().all(is_allowed);
        if self.s3_region.as_deref().is_some_and(|text| !is_region(text)) {
            return Err(invalid("s3_region", "must be a name like eu-central-1"));
        }
        if self.s3_credentials_file.is_some() && self.s3_credentials != CredentialsKind::Key {
            return Err(invalid("s3_credentials_file", "needs s3_credentials = \"key\""));
        }
        Ok(())
    }
}

fn invalid(field: &'static str, reason: impl Display) -> InvalidSetting {
    let reason = reason.to_string();
    InvalidSetting::Archive { field, reason }
}

fn read_credentials(path: &Path) -> Result<S3Credentials, ArchiveError> {
    let mut text = String::new();
    let limit = u64::try_from(MAX_CREDENTIALS_BYTES).map_or(u64::MAX, |max| max.saturating_add(1));
    let read = File::open(path).and_then(|file| file.take(limit).read_to_string(&mut text));
    read.map_err(|error| error.to_string())
        .and_then(|_| parse_credentials(&text))
        .map_err(|reason| ArchiveError::Settings(format!("cannot use the S3 key in {}: {reason}", path.display())))
}

/// Parses an environment file, or an AWS credentials file with one profile. An error never quotes the text.
fn parse_credentials(text: &str) -> Result<S3Credentials, String> {
    if text.len() > MAX_CREDENTIALS_BYTES {
        return Err(format!("the file has more than {MAX_CREDENTIALS_BYTES} bytes"));
    }
    let find = |wanted: &str| {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let mut values = pairs
            .filter(|(name, _)| name.trim().trim_start_matches("export ").eq_ignore_ascii_case(wanted))
            .map(|(_, value)| value.trim().trim_matches(['"', '\'']));
        match (values.next(), values.next()) {
            (_, Some(_)) => Err(format!("{wanted} is there more than once")),
            (Some(value), _) if value.is_empty() || !value.chars().all(|c| c.is_ascii_graphic()) => {
                Err(format!("{wanted} must be one word of ASCII characters"))
            }
            (value, _) => Ok(value.map(str::to_owned)),
        }
    };
    let require = |name: &str| find(name)?.ok_or_else(|| format!("the line {name}=... is missing"));
    Ok(S3Credentials::Key {
        id: require("AWS_ACCESS_KEY_ID")?,
        secret: require("AWS_SECRET_ACCESS_KEY")?,
        token: find("AWS_SESSION_TOKEN")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(section: &str) -> Result<(), String> {
        let config: ArchiveConfig = toml::from_str(section).map_err(|error| error.to_string())?;
        config.check(Path::new("/node")).map_err(|error| error.to_string())
    }

    #[test]
    fn an_unusable_setting_is_named() {
        assert_eq!(check("place = 'archive'\nsegment_blocks = 8"), Ok(()));
        assert_eq!(check("place = 's3://old/a'\ns3_endpoint = 'http://127.0.0.1:9'"), Ok(()));
        for (section, named) in [
            ("", "place"),
            ("place = 'old'\ndirectory_timeout_seconds = 0", "archive.directory_timeout"),
            ("place = 'old'\ns3_sse = 'aws:kms'", "s3_ settings"),
            ("place = 's3://old'\ns3_sse = 'kms'", "aws:kms"),
            ("place = 's3://old'\ns3_timeout_seconds = 601", "archive.s3_timeout"),
            ("place = ''", "archive.place"),
            ("place = 'gs://old'", "archive.place"),
            ("place = '~/old'", "full path"),
            ("place = '$HOME/old'", "full path"),
            ("place = './data/old'", "outside 'data'"),
            ("place = '/node/arrival'", "outside 'arrival'"),
            ("place = 'old'\ns3_region = 'eu'", "s3_ settings"),
            ("place = 'old'\nsegment_blocks = 3", "archive.segment_blocks"),
            ("place = 'old'\ninterval_seconds = 0", "archive.interval_seconds"),
            ("place = 'old'\nread_timeout_ms = 0", "archive.read_timeout_ms"),
            ("place = 'old'\ncache_mib = 0", "archive.cache_mib"),
            ("place = 's3://old'\ns3_endpoint = 'host:9000'", "archive.s3_endpoint"),
            ("place = 's3://old'\ns3_endpoint = 'http://a:hunter2@host'", "archive.s3_endpoint"),
            ("place = 's3://old'\ns3_region = 'a b'", "archive.s3_region"),
            ("place = 's3://old'\ns3_credentials = 'anonymous'\ns3_credentials_file = 'k'", "needs"),
        ] {
            let error = check(section).unwrap_err();
            assert!(error.contains(named) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn both_forms_of_the_credentials_file_are_read() {
        for text in [
            "AWS_ACCESS_KEY_ID=a\r\nexport AWS_SECRET_ACCESS_KEY=\"b=\"\r\n",
            "[default]\n# aws_access_key_id = old\naws_access_key_id = a\naws_secret_access_key = b=",
        ] {
            let Ok(S3Credentials::Key { id, secret, token }) = parse_credentials(text) else { panic!("{text}") };
            assert_eq!((id.as_str(), secret.as_str(), token), ("a", "b=", None));
            assert!(parse_credentials(&format!("{text}\n{text}")).is_err());
            assert!(parse_credentials(&format!("{text}{}", "\n".repeat(MAX_CREDENTIALS_BYTES))).is_err());
        }
    }

    proptest::proptest! {
        #[test]
        fn an_error_never_quotes_the_credentials_file(
            text in "((AWS_ACCESS_KEY_ID|AWS_SECRET_ACCESS_KEY|\\PC{0,4})=?hunter2\\PC{0,4}\n){0,4}",
        ) {
            assert!(!format!("{:?}", parse_credentials(&text)).contains("hunter2"));
        }
    }
}
