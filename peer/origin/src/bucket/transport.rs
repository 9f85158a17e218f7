//! HTTP for the crate object_store, which lists buckets and finds the credentials of clouds.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, RetryConfig};

use crate::bucket::listing::{PageRequest, request_page};
use crate::error::printable::MAX_WORD_CHARS;
use crate::error::root_cause;
use crate::forward::Forwarder;
use crate::net::{MAX_RECORD_BYTES, read_bounded};
use crate::tree::client::MAX_LISTING_BYTES;

/// A file has to be read within this time: a terabyte at 400 Mbit/s.
pub const SIGNED_FOR: Duration = Duration::from_secs(6 * 3600);
/// One page of a volume's listing. Azure's pages are the largest, with 5,000 entries and about 4 MiB.
pub const MAX_VOLUME_PAGE_BYTES: usize = 8 << 20;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Without credentials a cloud's metadata is asked, which elsewhere never answers.
const RETRY_FOR: Duration = Duration::from_secs(5);

/// The bucket's region, if S3 has refused a request because it was signed for another one or sent to another one's endpoint.
pub fn other_region<'a>(
    status: StatusCode,
    headers: &'a HeaderMap,
    signed_for: Option<&str>,
) -> Option<&'a str> {
    let named = headers.get("x-amz-bucket-region")?.to_str().ok()?;
    let is_wrong = status == StatusCode::MOVED_PERMANENTLY
        || (status == StatusCode::BAD_REQUEST && Some(named) != signed_for);
    // It becomes part of a host name.
    let is_word = named.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    (is_wrong && is_word && (1..=64).contains(&named.len())).then_some(named)
}

/// The way to origins that the peer has, with its proxies and certificate authorities.
#[derive(Debug, Clone)]
pub struct StoreTransport(pub Arc<Forwarder>);

impl HttpConnector for StoreTransport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for StoreTransport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        match request.extensions().get::<PageRequest>() {
            Some(_) => request_page(self, request).await,
            None => self.send(request).await,
        }
    }
}

impl StoreTransport {
    pub fn retry() -> RetryConfig {
        RetryConfig { retry_timeout: RETRY_FOR, ..RetryConfig::default() }
    }

    pub(crate) async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_page = request.extensions().get::<PageRequest>().is_some();
        let exchange = async {
            let answer = self.0.send(request.map(|body| body.map_err(io::Error::other).boxed_unsync())).await;
            let unanswered =
                |error| HttpError::new(HttpErrorKind::Connect, io::Error::other(root_cause(&error)));
            let (head, body) = answer.map_err(unanswered)?.into_parts();
            let limit = match self.0.is_for_tenant() {
                true if is_page && head.status.is_success() => MAX_VOLUME_PAGE_BYTES,
                true => MAX_RECORD_BYTES,
                false => MAX_LISTING_BYTES,
            };
            let interrupted = |error| HttpError::new(HttpErrorKind::Interrupted, error);
            let body =
                read_bounded(body, limit).await.map_err(|error| interrupted(io::Error::other(error)))?;
            if self.0.is_for_tenant() && !head.status.is_success() {
                let code = body.as_deref().and_then(error_code).unwrap_or_default();
                return Ok(HttpResponse::from_parts(head, code.to_owned().into()));
            }
            let too_long = || io::Error::other(format!("the store's response has more than {limit} bytes"));
            Ok(HttpResponse::from_parts(head, body.ok_or_else(too_long).map_err(interrupted)?.into()))
        };
        tokio::time::timeout(ANSWER_TIMEOUT, exchange)
            .await
            .map_err(|late| HttpError::new(HttpErrorKind::Timeout, late))?
    }
}

/// The only part of a store's error that is fit for a pod's Event. The rest can quote the session token or the signature.
fn error_code(body: &[u8]) -> Option<&str> {
    let (code, _) = str::from_utf8(body).ok()?.split_once("<Code>")?.1.split_once("</Code>")?;
    (code.len() <= MAX_WORD_CHARS && code.bytes().all(|byte| byte.is_ascii_alphanumeric())).then_some(code)
}
