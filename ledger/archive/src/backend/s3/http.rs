//! The HTTP layer under `object_store`. It reads each answer to its end, within a size limit, and checks it. An answer
//! that is cut off or malformed is thus retried by the library like any other failed request.

use std::io::ErrorKind;
use std::pin::Pin;

use futures_util::TryStreamExt as _;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientOptions, GetRange};
use reqwest::{Method, Url};

use super::failure::{EMPTY_RANGE, Failure, error_code, root_cause};
use super::listing::Page;
use super::range;
use super::request::{Answer, Replacement};

/// The maximum size of a range or a page of a listing. The largest range that is requested is a segment's index.
const MAX_DOWNLOAD_BYTES: usize = 40 * 1024 * 1024;
/// The maximum size of any other answer. `object_store` panics on an upload id that does not fit into a URL.
const MAX_ANSWER_BYTES: usize = 16 * 1024;
/// What `object_store` gets to parse if the caller gets the real answer as an extension.
const EMPTY_LISTING: &[u8] = b"<ListBucketResult/>";

/// An extension of a request that says what its answer must contain.
#[derive(Clone)]
pub(super) enum Expected {
    Range(GetRange),
    /// The caller gets the [`Page`] as an extension of the result.
    Listing,
    /// Another request is sent instead, and the caller gets its [`Answer`] as an extension of the result.
    Replaced(Replacement),
}

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Service(HttpClient);

impl HttpService for Service {
    // The expansion of an `async fn` under `async_trait`.
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(self.exchange(request))
    }
}

impl Service {
    async fn exchange(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(Expected::Replaced(replacement)) = request.extensions().get::<Expected>().cloned() {
            let replaced = replacement.apply(&mut request).await;
            replaced.map_err(|error| Failure::permanent(ErrorKind::Other, root_cause(&*error)))?;
        }
        let url = Url::parse(&request.uri().to_string());
        let url = url.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let server = url.origin().ascii_serialization();
        Ok(self.answer(&server, request).await?)
    }

    async fn answer(&self, server: &str, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let is_get = request.method() == Method::GET;
        let expected = request.extensions().get::<Expected>().cloned();
        let of_transport = |error| Failure::of_transport(server, &error);
        let (mut head, body) = self.0.execute(request).await.map_err(of_transport)?.into_parts();
        let is_success = head.status.is_success();
        let limit = if is_get && is_success { MAX_DOWNLOAD_BYTES } else { MAX_ANSWER_BYTES };
        let mut chunks = body.bytes_stream();
        let mut bytes = Vec::new();
        while bytes.len() <= limit
            && let Some(chunk) = chunks.try_next().await.map_err(of_transport)?
        {
            bytes.extend_from_slice(&chunk);
        }
        // Only a server that takes the bucket from the host name mistakes a listing for the read of an object.
        if matches!(expected, Some(Expected::Listing)) && error_code(&bytes) == Some("NoSuchKey") {
            let reason =
                format!("{server} answered NoSuchKey; check the endpoint, or set the S3 addressing to virtual");
            return Err(Failure::permanent(ErrorKind::Other, reason));
        }
        // A write can fail after S3 has sent the status 200.
        if !is_success || (!is_get && error_code(&bytes).is_some()) {
            return Err(Failure::of_status(server, head.status, &head.headers, &bytes));
        }
        if bytes.len() > limit {
            let reason = format!("{server} sent an answer of more than {limit} bytes");
            return Err(Failure::permanent(ErrorKind::InvalidData, reason));
        }
        let unexpected = |detail| Failure::unexpected(server, detail);
        match expected {
            Some(Expected::Range(wanted)) => range::extract(&wanted, &head.headers, &bytes)
                .map_err(unexpected)?
                .ok_or_else(|| Failure::permanent(EMPTY_RANGE, format!("{server} sent no bytes"))),
            Some(Expected::Listing) => {
                head.extensions.insert(Page::parse(&bytes).map_err(unexpected)?);
                Ok(HttpResponse::from_parts(head, EMPTY_LISTING.to_vec().into()))
            }
            Some(Expected::Replaced(_)) => {
                head.extensions.insert(Answer { body: bytes });
                Ok(HttpResponse::from_parts(head, EMPTY_LISTING.to_vec().into()))
            }
            None => Ok(HttpResponse::from_parts(head, bytes.into())),
        }
    }
}
