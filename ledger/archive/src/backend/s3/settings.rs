//! The settings for an S3 server, and the client that they describe.

use std::time::Duration;
use std::{env, fmt};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};
use reqwest::Url;
use serde::{Deserialize, Serialize};

use super::http;
use crate::error::ArchiveError;

const MAX_ENDPOINT_BYTES: usize = 1024;
const MAX_CREDENTIAL_BYTES: usize = 16 * 1024;
const MAX_KMS_KEY_ID_BYTES: usize = 2048;
/// The pauses between attempts. Each is random, up to `base` times the previous one.
const BACKOFF: BackoffConfig =
    BackoffConfig { init_backoff: Duration::from_millis(200), max_backoff: Duration::from_millis(2500), base: 8.0 };
/// A retry has the signature of the first attempt, which S3 accepts for 15 minutes.
const MAX_RETRY_TIME: Duration = Duration::from_mins(14);
/// The variables with which a cloud tells a container or pod where to get its role. `object_store` would read many
/// more, and let some of them override the settings.
const ROLE_VARIABLES: [(&str, AmazonS3ConfigKey); 7] = [
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_ENDPOINT_URL_STS", AmazonS3ConfigKey::StsEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", AmazonS3ConfigKey::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
];

/// How to reach an S3 server.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct S3Settings {
    /// The server's URL, or `None` for Amazon S3.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: String,
    /// How requests are signed.
    pub credentials: S3Credentials,
    /// The time limit of one request.
    pub timeout: Duration,
    /// How often a request is retried after a transient failure, with pauses of 0.2 to 2.5 s. Retries also end once the
    /// request has taken longer than [`Self::timeout`] plus 2.5 s for each allowed retry.
    pub retries: u8,
    /// Where a request names the bucket. With `None`, that is the path.
    pub addressing: Option<S3Addressing>,
    /// The server-side encryption that uploads request, or `None` for the bucket's default.
    pub encryption: Option<S3Encryption>,
    /// The id, alias or ARN of the KMS key for uploads. Without [`Self::encryption`], it implies SSE-KMS.
    pub kms_key_id: Option<String>,
    /// The operator's word that the bucket has never had versioning. It counts only if the server refuses to tell.
    pub is_unversioned: bool,
}

/// Where a request to S3 names the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum S3Addressing {
    /// Path style: `https://HOST/BUCKET/KEY`.
    Path,
    /// Virtual-hosted style: `https://BUCKET.HOST/KEY`.
    Virtual,
}

/// A kind of server-side encryption. It is serialized as the value of `x-amz-server-side-encryption`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum S3Encryption {
    /// SSE-S3, with a key that S3 manages.
    #[serde(rename = "AES256")]
    S3,
    /// SSE-KMS, with a key in the key management service.
    #[serde(rename = "aws:kms")]
    Kms,
    /// DSSE-KMS, which encrypts twice.
    #[serde(rename = "aws:kms:dsse")]
    DualLayerKms,
}

/// How requests to S3 are signed.
#[derive(Clone)]
#[non_exhaustive]
pub enum S3Credentials {
    /// With an access key.
    Key {
        /// The access key id.
        id: String,
        /// The secret access key.
        secret: String,
        /// The session token of a temporary key.
        token: Option<String>,
    },
    /// Not at all, for a public bucket.
    Anonymous,
    /// With the role of the instance, container or pod. This contacts the cloud's metadata service.
    Role,
}

impl fmt::Debug for S3Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key { .. } => "Key",
            Self::Anonymous => "Anonymous",
            Self::Role => "Role",
        })
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

impl S3Credentials {
    /// The access key in `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`.
    ///
    /// # Errors
    /// If one of the first two is not set.
    pub fn from_env() -> Result<Self, ArchiveError> {
        let (Some(id), Some(secret)) = (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) else {
            let text = "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
            return Err(ArchiveError::Settings(text.to_owned()));
        };
        let token = variable("AWS_SESSION_TOKEN");
        Ok(Self::Key { id, secret, token })
    }

    fn into_builder(self) -> Result<AmazonS3Builder, ArchiveError> {
        let check = |setting: &str, text: String| {
            if (1..=MAX_CREDENTIAL_BYTES).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
            {
                return Ok(text);
            }
            let reason =
                format!("expected 1 to {MAX_CREDENTIAL_BYTES} printable ASCII characters, without a line break");
            Err(invalid(setting, &reason))
        };
        let builder = AmazonS3Builder::new();
        Ok(match self {
            Self::Key { id, secret, token } => {
                let builder = builder
                    .with_access_key_id(check("access key id", id)?)
                    .with_secret_access_key(check("secret access key", secret)?);
                let token = token.map(|token| check("session token", token)).transpose()?;
                token.into_iter().fold(builder, AmazonS3Builder::with_token)
            }
            Self::Anonymous => builder.with_skip_signature(true),
            Self::Role => ROLE_VARIABLES.into_iter().fold(builder, |builder, (name, key)| match variable(name) {
                Some(value) => builder.with_config(key, value),
                None => builder,
            }),
        })
    }
}

impl S3Settings {
    /// The default of [`Self::timeout`].
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
    const DEFAULT_RETRIES: u8 = 10;

    /// Settings with the endpoint in `AWS_ENDPOINT_URL` and the region in `AWS_REGION`, if those are set.
    /// `QUIPU_S3_UNVERSIONED=true` sets [`Self::is_unversioned`].
    #[must_use]
    pub fn new(credentials: S3Credentials) -> Self {
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        Self {
            endpoint: variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")),
            region: region.unwrap_or_else(|| "us-east-1".to_owned()),
            credentials,
            timeout: Self::DEFAULT_TIMEOUT,
            retries: Self::DEFAULT_RETRIES,
            addressing: None,
            encryption: None,
            kms_key_id: None,
            is_unversioned: variable("QUIPU_S3_UNVERSIONED").is_some_and(|value| value == "true" || value == "1"),
        }
    }

    /// Sets up a client of `bucket`. `object_store` panics on text that does not fit into a URL or a header, so all
    /// of it is checked here. No error quotes a setting, because a secret may have been put into the wrong one.
    pub(super) fn into_builder(self, bucket: &str) -> Result<AmazonS3Builder, ArchiveError> {
        let (endpoint, addressing) = self.address(bucket)?;
        if self.timeout.is_zero() {
            return Err(invalid("time limit", "it cannot be zero"));
        }
        let is_plain = endpoint.starts_with("http://");
        // Loading the system's certificates fails on a machine that has none. A role may come from an HTTPS server.
        let needs_certificates = !is_plain || matches!(self.credentials, S3Credentials::Role);
        let options = ClientOptions::new()
            .with_timeout(self.timeout)
            .with_allow_http(is_plain)
            .with_no_system_certificates(!needs_certificates);
        let pauses = BACKOFF.max_backoff.saturating_mul(self.retries.into());
        let retry = RetryConfig {
            backoff: BACKOFF,
            max_retries: self.retries.into(),
            // This counts from the first attempt, so it must outlast one that stalls.
            retry_timeout: self.timeout.saturating_add(pauses).min(MAX_RETRY_TIME),
        };
        let _already_installed = quipu_tls::provider().install_default();
        let builder = self
            .credentials
            .into_builder()?
            .with_endpoint(endpoint)
            .with_virtual_hosted_style_request(addressing == S3Addressing::Virtual)
            .with_region(self.region)
            .with_bucket_name(bucket)
            // Not every server has the bulk request, and it reports a refusal inside a successful answer.
            .with_disable_bulk_delete(true)
            .with_client_options(options)
            .with_http_connector(http::Connector)
            .with_retry(retry);
        with_encryption(builder, self.encryption, self.kms_key_id)
    }

    /// The URL to which requests for `bucket` go, and their style.
    fn address(&self, bucket: &str) -> Result<(String, S3Addressing), ArchiveError> {
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let country = if self.region.starts_with("cn-") { ".cn" } else { "" };
        let amazon = check_endpoint(&format!("https://s3.{}.amazonaws.com{country}", self.region)).ok();
        let amazon = amazon.filter(|_| (1..=63).contains(&self.region.len()) && self.region.bytes().all(is_name));
        let amazon = amazon.ok_or_else(|| invalid("region", "expected a name such as us-east-1"))?;
        let endpoint = self.endpoint.as_deref().map_or(Ok(amazon), check_endpoint)?;
        if self.addressing != Some(S3Addressing::Virtual) {
            return Ok((endpoint, S3Addressing::Path));
        }
        let start = format!("://{bucket}.");
        let hosted = check_endpoint(&endpoint.replacen(&start, "://", 1).replacen("://", &start, 1));
        let hosted = hosted.ok().filter(|_| bucket.split('.').all(is_dns_label)).ok_or_else(|| {
            let reason =
                "virtual needs an endpoint with a host name, and a bucket's name that is valid in DNS; use path";
            invalid("addressing", reason)
        })?;
        Ok((hosted.trim_end_matches('/').to_owned(), S3Addressing::Virtual))
    }
}

fn is_dns_label(text: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) && text.trim_matches('-') == text
}

fn with_encryption(
    builder: AmazonS3Builder,
    encryption: Option<S3Encryption>,
    key_id: Option<String>,
) -> Result<AmazonS3Builder, ArchiveError> {
    let is_id =
        |id: &str| (1..=MAX_KMS_KEY_ID_BYTES).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic());
    let kind = "server_side_encryption".parse().expect("`object_store` has this setting");
    match (encryption, key_id) {
        (None, None) => Ok(builder),
        (Some(S3Encryption::S3), None) => Ok(builder.with_config(kind, "AES256")),
        (Some(S3Encryption::Kms), None) => Ok(builder.with_config(kind, "aws:kms")),
        (Some(S3Encryption::DualLayerKms), None) => Ok(builder.with_config(kind, "aws:kms:dsse")),
        (_, Some(id)) if !is_id(&id) => {
            let reason = format!("expected an id, alias or ARN of up to {MAX_KMS_KEY_ID_BYTES} ASCII characters");
            Err(invalid("KMS key", &reason))
        }
        (Some(S3Encryption::S3), Some(_)) => Err(invalid("encryption", "AES256 takes no KMS key; use aws:kms")),
        (None | Some(S3Encryption::Kms), Some(id)) => Ok(builder.with_sse_kms_encryption(id)),
        (Some(S3Encryption::DualLayerKms), Some(id)) => Ok(builder.with_dsse_kms_encryption(id)),
    }
}

/// Returns the URL in its normal form.
fn check_endpoint(text: &str) -> Result<String, ArchiveError> {
    // This leaves out a user name, a query and a fragment.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]".contains(&byte);
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.map(String::from).filter(|url| url.len() <= MAX_ENDPOINT_BYTES && url.bytes().all(is_allowed));
    url.ok_or_else(|| invalid("endpoint", "expected a URL such as https://HOST:PORT, without a user name or a query"))
}

fn invalid(setting: &str, reason: &str) -> ArchiveError {
    ArchiveError::Settings(format!("invalid S3 {setting}: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_is_in_the_host_name_only_on_request() {
        let address = |endpoint: Option<&str>, region: &str, addressing, bucket| {
            let mut settings = S3Settings::new(S3Credentials::Anonymous);
            settings.endpoint = endpoint.map(str::to_owned);
            settings.region = region.to_owned();
            settings.addressing = addressing;
            settings.address(bucket).ok().map(|(url, _)| url)
        };
        let path = Some(S3Addressing::Path);
        let hosted = Some(S3Addressing::Virtual);
        for (region, style, bucket, url) in [
            ("eu-west-1", hosted, "old", "https://old.s3.eu-west-1.amazonaws.com"),
            ("cn-north-1", hosted, "old", "https://old.s3.cn-north-1.amazonaws.com.cn"),
            ("eu-west-1", path, "old", "https://s3.eu-west-1.amazonaws.com/"),
            ("eu-west-1", None, "old", "https://s3.eu-west-1.amazonaws.com/"),
            ("us-east-1", None, "Old", "https://s3.us-east-1.amazonaws.com/"),
        ] {
            assert_eq!(address(None, region, style, bucket).unwrap(), url);
        }
        for (endpoint, style, bucket, url) in [
            ("http://s3.test:9", None, "old", Some("http://s3.test:9/")),
            ("http://s3.test:9", hosted, "old", Some("http://old.s3.test:9")),
            ("http://old.s3.test", hosted, "old", Some("http://old.s3.test")),
            ("http://s3.test", hosted, "Old", None),
            ("http://127.0.0.1", hosted, "old", None),
            ("http://[::1]", hosted, "old", None),
        ] {
            assert_eq!(address(Some(endpoint), "auto", style, bucket).as_deref(), url);
        }
    }
}
