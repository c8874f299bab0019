//! The settings for an S3 server, and the client that they describe.

use std::time::Duration;
use std::{env, fmt};

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{ClientOptions, RetryConfig};
use reqwest::Url;

use super::http;
use crate::error::ArchiveError;

const MAX_ENDPOINT_BYTES: usize = 1024;
const MAX_CREDENTIAL_BYTES: usize = 16 * 1024;
/// The variables with which a cloud tells a container or pod where to get its role. `object_store` would read many
/// more, and let some of them override the settings.
const ROLE_VARIABLES: [(&str, AmazonS3ConfigKey); 7] = [
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_ENDPOINT_URL_STS", AmazonS3ConfigKey::StsEndpoint),
    (
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        AmazonS3ConfigKey::ContainerCredentialsRelativeUri,
    ),
    (
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        AmazonS3ConfigKey::ContainerCredentialsFullUri,
    ),
    (
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
        AmazonS3ConfigKey::ContainerAuthorizationTokenFile,
    ),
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
    /// The time limit of one request. A request that fails within this time is repeated up to three times.
    pub timeout: Duration,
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
            Self::Role => ROLE_VARIABLES
                .into_iter()
                .fold(builder, |builder, (name, key)| match variable(name) {
                    Some(value) => builder.with_config(key, value),
                    None => builder,
                }),
        })
    }
}

impl S3Settings {
    /// The default of [`Self::timeout`].
    pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

    /// Settings with the endpoint in `AWS_ENDPOINT_URL` and the region in `AWS_REGION`, if those are set.
    #[must_use]
    pub fn new(credentials: S3Credentials) -> Self {
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        Self {
            endpoint: variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL")),
            region: region.unwrap_or_else(|| "us-east-1".to_owned()),
            credentials,
            timeout: Self::DEFAULT_TIMEOUT,
        }
    }

    /// Builds the client of `bucket`. `object_store` panics on text that does not fit into a URL or a header, so all
    /// of it is checked here. No error quotes a setting, because a secret may have been put into the wrong one.
    pub(super) fn client(self, bucket: &str) -> Result<AmazonS3, ArchiveError> {
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let amazon = check_endpoint(&format!("https://s3.{}.amazonaws.com", self.region)).ok();
        let amazon = amazon.filter(|_| (1..=63).contains(&self.region.len()) && self.region.bytes().all(is_name));
        let amazon = amazon.ok_or_else(|| invalid("region", "expected a name such as us-east-1"))?;
        let endpoint = self.endpoint.as_deref().map_or(Ok(amazon), check_endpoint)?;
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
        let retry = RetryConfig {
            max_retries: 3,
            retry_timeout: self.timeout,
            ..RetryConfig::default()
        };
        let _already_installed = rustls::crypto::ring::default_provider().install_default();
        let builder = self
            .credentials
            .into_builder()?
            .with_endpoint(endpoint)
            .with_region(self.region)
            .with_bucket_name(bucket)
            // Not every server has the bulk request, and it reports a refusal inside a successful answer.
            .with_disable_bulk_delete(true)
            .with_client_options(options)
            .with_http_connector(http::Connector)
            .with_retry(retry);
        let built = builder.build();
        built.map_err(|error| ArchiveError::Settings(format!("cannot set up S3: {}", http::root_cause(&error))))
    }
}

/// Returns the URL in its normal form.
fn check_endpoint(text: &str) -> Result<String, ArchiveError> {
    // This leaves out a user name, a query and a fragment.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]".contains(&byte);
    let url = Url::parse(text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url
        .map(String::from)
        .filter(|url| url.len() <= MAX_ENDPOINT_BYTES && url.bytes().all(is_allowed));
    url.ok_or_else(|| {
        invalid(
            "endpoint",
            "expected a URL such as https://HOST:PORT, without a user name or a query",
        )
    })
}

fn invalid(setting: &str, reason: &str) -> ArchiveError {
    ArchiveError::Settings(format!("invalid S3 {setting}: {reason}"))
}
