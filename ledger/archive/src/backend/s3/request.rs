//! Requests for which `object_store` has no method.
//!
//! Each is sent as a listing, so that it has the same retries and errors as all others. The HTTP layer replaces the
//! listing's method and URL, and signs it again.

use std::error::Error;
use std::io::{self, ErrorKind};

use object_store::aws::{AmazonS3ConfigKey, AwsAuthorizer, AwsCredentialProvider};
use object_store::client::HttpRequest;
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use reqwest::Method;
use reqwest::header::AUTHORIZATION;

use super::S3;
use super::http::Expected;

/// The request that is sent instead of a listing.
#[derive(Clone)]
pub(super) struct Replacement {
    method: Method,
    /// What follows the bucket's URL.
    target: String,
    credentials: AwsCredentialProvider,
    region: String,
}

/// A successful answer to a [`Replacement`].
#[derive(Clone)]
pub(super) struct Answer {
    pub(super) body: Vec<u8>,
}

impl S3 {
    /// Sends a request without a body, about the file `name` or else the bucket. `action` names it in an error.
    pub(super) fn request(
        &self,
        action: &str,
        method: Method,
        name: Option<&str>,
        query: &[(&str, &str)],
    ) -> io::Result<Answer> {
        let key = name.map(|name| format!("/{}{name}", self.folder)).unwrap_or_default();
        let path = Vec::from_iter(key.split('/').map(encode)).join("/");
        let query = Vec::from_iter(query.iter().map(|(name, value)| format!("{name}={}", encode(value)))).join("&");
        let separator = if query.is_empty() { "" } else { "?" };
        let region = self.builder.get_config_value(&AmazonS3ConfigKey::Region);
        let mut options = PaginatedListOptions::default();
        options.extensions.insert(Expected::Replaced(Replacement {
            method,
            target: format!("{path}{separator}{query}"),
            credentials: self.store.credentials().clone(),
            region: region.unwrap_or_default(),
        }));
        let mut listed = self.wait(action, self.store.list_paginated(None, options))?;
        Ok(listed.result.extensions.remove().ok_or(ErrorKind::InvalidData)?)
    }
}

impl Replacement {
    pub(super) async fn apply(&self, listing: &mut HttpRequest) -> Result<(), Box<dyn Error + Send + Sync>> {
        let url = listing.uri().to_string();
        let bucket = url.split('?').next().unwrap_or_default().trim_end_matches('/');
        *listing.uri_mut() = format!("{bucket}{}", self.target).parse()?;
        *listing.method_mut() = self.method.clone();
        // An anonymous client must not ask for credentials, because that would contact the cloud's metadata service.
        if listing.headers().contains_key(AUTHORIZATION) {
            let credential = self.credentials.get_credential().await?;
            AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(listing, None)?;
        }
        Ok(())
    }
}

/// The percent-encoding that a signature requires.
fn encode(text: &str) -> String {
    String::from_iter(text.bytes().map(|byte| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    }))
}
