//! An object store behind the gateway, and the credentials that open it.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use d7y_origin::{Forwarder, SIGNED_FOR, StoreTransport, StreamedBody, other_region};
use d7y_peer_engine::bounded::Lru;
use http::header::{ACCEPT_ENCODING, AUTHORIZATION, CONTENT_LENGTH, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use hyper::body::Incoming;
use object_store::StaticCredentialProvider;
use object_store::aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use parking_lot::Mutex;
use url::{Position, Url};

use super::call::{Call, Query, Resource, encoded_path};
use super::error::{Code, S3Error};
use super::signature::{ALGORITHM, CONTENT_SHA256, Signed, Signer, UNSIGNED, canonical};
use crate::config::S3Store;
use crate::endpoints::web;
use d7y_peer_engine::failure::chain;

/// The beginnings of the headers that go on. Others may mean something to one make of store that the rights do not know of.
const PASSED: [&str; 7] =
    ["x-amz-", "accept-encoding", "content-", "if-", "range", "cache-control", "expires"];
/// A store that is away fails thousands of calls.
const COMPLAIN_EVERY: Duration = Duration::from_secs(10);
const AWAY: S3Error =
    S3Error(Code::ServiceUnavailable, "the object store did not respond; see the log of d7y-peer");
const LOCKED: S3Error = S3Error(
    Code::ServiceUnavailable,
    "the gateway has no credentials for the store; see s3.stores and the log of d7y-peer",
);
const MOVED: S3Error = S3Error(
    Code::ServiceUnavailable,
    "the bucket is in another region, which the gateway uses from now on; retry",
);
const OTHER_REGION: S3Error = S3Error(
    Code::InvalidArgument,
    "the bucket is in a region that the store's endpoint does not serve; the log of d7y-peer names it, add it to s3.stores",
);
/// Buckets whose region is remembered. For another one it costs a request to find it again.
const MAX_REGIONS: usize = 4096;

pub struct Store {
    pub config: S3Store,
    /// Without the bucket.
    endpoint: Url,
    /// Of the buckets that are not in the configured region.
    regions: Mutex<Lru<String, String, MAX_REGIONS>>,
    credentials: AwsCredentialProvider,
    forwarder: Arc<Forwarder>,
    complained: Mutex<Option<Instant>>,
}

impl Store {
    pub fn new(config: S3Store, forwarder: Arc<Forwarder>) -> anyhow::Result<Self> {
        let endpoint = match config.endpoint.as_str() {
            "" => format!("https://{}", amazon(&config.region)),
            named => named.replace("{bucket}.", ""),
        };
        let credentials = if config.access_key_id.is_empty() {
            let builder = AmazonS3Builder::from_env().with_bucket_name("any").with_region(&config.region);
            builder
                .with_retry(StoreTransport::retry())
                .with_http_connector(StoreTransport(forwarder.clone()))
                .build()?
                .credentials()
                .clone()
        } else {
            let (key_id, secret_key) =
                (config.access_key_id.clone(), config.secret_access_key.expose().to_owned());
            Arc::new(StaticCredentialProvider::new(AwsCredential { key_id, secret_key, token: None }))
        };
        let (endpoint, regions) = (endpoint.parse()?, Mutex::default());
        Ok(Self { config, endpoint, regions, credentials, forwarder, complained: Mutex::default() })
    }

    /// Waits for as long as the caller does: a copy may take minutes. A bucket in another region is followed there, as the AWS CLI does.
    pub async fn send(&self, call: Call, body: StreamedBody) -> Result<Response<Incoming>, S3Error> {
        let (bucket, region) = (call.resource.bucket.clone(), self.region(&call.resource));
        let again = call.is_read().then(|| call.clone());
        let answer = self.send_to(&region, call, body).await?;
        let Some(named) = other_region(answer.status(), answer.headers(), Some(&region)) else {
            return Ok(answer);
        };
        if named != region {
            self.regions.lock().put(bucket.clone(), named.to_owned());
            // The body of a write is gone. Clients repeat a call after a 503.
            let answer = self.send_to(named, again.ok_or(MOVED)?, StreamedBody::default()).await?;
            if other_region(answer.status(), answer.headers(), Some(named)).is_none() {
                return Ok(answer);
            }
        }
        let problem = std::io::Error::other(format!("the bucket {bucket} is in the region {named}"));
        Err(self.failed(&problem, OTHER_REGION))
    }

    async fn send_to(
        &self,
        region: &str,
        mut call: Call,
        body: StreamedBody,
    ) -> Result<Response<Incoming>, S3Error> {
        let ((credential, signer), (host, path)) =
            (self.signer(region).await?, self.place(region, &call.resource));
        let passed = call
            .headers
            .iter()
            .filter(|(name, _)| PASSED.iter().any(|beginning| name.as_str().starts_with(beginning)));
        call.headers = passed.map(|(name, value)| (name.clone(), value.clone())).collect();
        let payload = web::text(&call.headers, CONTENT_SHA256).unwrap_or(UNSIGNED).to_owned();
        let token = credential.token.as_ref().map(|token| ("x-amz-security-token", token));
        for (name, value) in [("host", &host), ("x-amz-date", &signer.time), (CONTENT_SHA256, &payload)]
            .into_iter()
            .chain(token)
        {
            call.headers.insert(name, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| LOCKED)?);
        }
        // Cloud Storage changes Accept-Encoding before it checks the signature.
        let is_signed = |name: &&HeaderName| ![CONTENT_LENGTH, ACCEPT_ENCODING].contains(name);
        let mut names: Vec<_> = call.headers.keys().filter(is_signed).map(HeaderName::as_str).collect();
        names.sort_unstable();
        let names = names.join(";");
        let signature = signer.sign(Signed::Request(&canonical(&call, &path, &names, &payload)));
        let authorization = format!(
            "{ALGORITHM} Credential={}/{}, SignedHeaders={names}, Signature={signature}",
            credential.key_id, signer.scope
        );
        call.headers
            .insert(AUTHORIZATION, HeaderValue::from_bytes(authorization.as_bytes()).map_err(|_| LOCKED)?);

        let url = format!("{}://{host}{path}?{}", self.endpoint.scheme(), call.query.canonical());
        let uri = url
            .trim_end_matches('?')
            .parse()
            .map_err(|_| S3Error(Code::InvalidArgument, "the URL is too long"))?;
        let mut request = Request::new(body);
        (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) =
            (call.method, uri, call.headers);
        self.forwarder
            .send(request)
            .await
            .map_err(|error| of_upload(&error).unwrap_or_else(|| self.failed(&error, AWAY)))
    }

    /// A URL that opens this one object to whoever has it.
    pub async fn presign(&self, resource: Resource, mut query: Query) -> Result<String, S3Error> {
        let region = self.region(&resource);
        let ((credential, signer), (host, path)) =
            (self.signer(&region).await?, self.place(&region, &resource));
        let parameters = [
            ("Algorithm", ALGORITHM.to_owned()),
            ("Credential", format!("{}/{}", credential.key_id, signer.scope)),
            ("Date", signer.time.clone()),
            ("Expires", SIGNED_FOR.as_secs().to_string()),
            ("SignedHeaders", "host".to_owned()),
        ];
        let token = credential.token.clone().map(|token| ("Security-Token", token));
        query.0.extend(
            parameters.into_iter().chain(token).map(|(name, value)| (format!("X-Amz-{name}"), value)),
        );
        let call = Call {
            method: Method::GET,
            resource,
            query,
            headers: HeaderMap::from_iter([(HOST, web::value(&host))]),
        };
        let signature = signer.sign(Signed::Request(&canonical(&call, &path, "host", UNSIGNED)));
        Ok(format!(
            "{}://{host}{path}?{}&X-Amz-Signature={signature}",
            self.endpoint.scheme(),
            call.query.canonical()
        ))
    }

    fn region(&self, resource: &Resource) -> String {
        self.regions.lock().get(&resource.bucket).unwrap_or(&self.config.region).clone()
    }

    async fn signer(&self, region: &str) -> Result<(Arc<AwsCredential>, Signer), S3Error> {
        let credential =
            self.credentials.get_credential().await.map_err(|error| self.failed(&error, LOCKED))?;
        let signer = Signer::new(&credential.secret_key, SystemTime::now(), region);
        Ok((credential, signer))
    }

    /// Host and path.
    fn place(&self, region: &str, resource: &Resource) -> (String, String) {
        if self.config.endpoint.is_empty() {
            return (amazon(region), resource.path());
        }
        let host = &self.endpoint[Position::BeforeHost..Position::AfterPort];
        match self.config.endpoint.contains("{bucket}") && !resource.bucket.is_empty() {
            true => (format!("{}.{host}", resource.bucket), format!("/{}", encoded_path(&resource.key))),
            false => (host.to_owned(), resource.path()),
        }
    }

    fn failed(&self, error: &(dyn std::error::Error + 'static), refusal: S3Error) -> S3Error {
        let mut complained = self.complained.lock();
        if complained.is_none_or(|last| last.elapsed() >= COMPLAIN_EVERY) {
            *complained = Some(Instant::now());
            tracing::warn!(store = %self.endpoint, error = chain(error), "the S3 gateway's requests to the object store fail");
        }
        refusal
    }
}

fn amazon(region: &str) -> String {
    format!("s3.{region}.amazonaws.com")
}

/// The client's own fault, where its body is why a call broke off.
pub fn of_upload(error: &(dyn std::error::Error + 'static)) -> Option<S3Error> {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.find_map(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref().copied())
}
