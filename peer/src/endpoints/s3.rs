//! An S3 endpoint in front of object stores (`docs/how-to/s3-gateway.md`, `docs/adr/0017`).
//!
//! A call is decoded (`call`), its signature checked (`authentication`), and its key's `rights`. GetObject is answered from the swarm, in
//! the version that the store has named. Every other call is signed anew and sent to the `store`, whose answer the client gets: nothing
//! is acknowledged here.

mod authentication;
mod call;
mod error;
mod heads;
mod rights;
mod signature;
mod store;
#[cfg(feature = "fuzzing")]
pub mod testing;
#[cfg(test)]
mod tests;
mod upload;

pub use authentication::is_signed;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use d7y_origin::{FileAccess, Renewal, StreamedBody, is_dated, version_of};
use d7y_types::{FileRef, Lane};
use futures_util::{FutureExt, TryStreamExt};
use http::header::{CONNECTION, CONTENT_ENCODING, DATE, ETAG, EXPECT, IF_MATCH, RANGE};
use http::{HeaderMap, Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::io::StreamReader;

use self::call::{Call, Query, Resource};
use self::error::{Code, S3Error, xml};
use self::heads::Heads;
use self::store::{Store, of_upload};
use self::upload::Upload;
use crate::config::{ANY_BUCKET, S3Config, S3Key};
use crate::services::Services;
use d7y_peer_engine::metrics::Way;

use crate::endpoints::gateway::{Bypass, Gateway, Offer, end_to_end};
use crate::endpoints::web::{self, WebAnswer};

const CHECKSUM_MODE: &str = "x-amz-checksum-mode";
/// The headers of S3's own that change nothing of an object's bytes, or of who gets them.
const HARMLESS: [&str; 4] = [signature::CONTENT_SHA256, CHECKSUM_MODE, "x-amz-api-version", "x-amz-te"];
/// Paths at which stores have other APIs. As buckets they have to be named.
const STORES_OWN: [&str; 5] = ["admin", "buckets", "minio", "namespaces", "tables"];
/// Of an error, and of the 1,000 keys of DeleteObjects.
const MAX_XML_BYTES: usize = 2 << 20;
/// Then the call itself is passed on.
const HEAD_TIMEOUT: Duration = Duration::from_secs(15);
/// Of written objects at once, and with those that wait; further ones come when they are first read.
const MAX_PREHEATS: usize = 64;
const MAX_WAITING: usize = 4096;

pub struct S3Gateway {
    gateway: Gateway,
    keys: Vec<S3Key>,
    stores: Vec<Store>,
    heads: Mutex<Heads>,
    preheats: Semaphore,
    waiting: Semaphore,
}

impl S3Gateway {
    pub fn new(services: &Arc<Services>, config: &S3Config) -> anyhow::Result<Arc<Self>> {
        // The configuration names the hosts, and no client.
        let gateway = Gateway::new(services, services.origin.forwarder()?);
        let stores = config.stores.iter().map(|store| Store::new(store.clone(), gateway.forwarder.clone()));
        Ok(Arc::new(Self {
            stores: stores.collect::<Result<_, _>>()?,
            gateway,
            keys: config.keys.clone(),
            heads: Mutex::default(),
            preheats: Semaphore::new(MAX_PREHEATS),
            waiting: Semaphore::new(MAX_WAITING),
        }))
    }

    pub async fn answer(self: &Arc<Self>, request: Request<Incoming>) -> WebAnswer {
        let (expects, is_empty) =
            (request.headers().contains_key(EXPECT), hyper::body::Body::is_end_stream(request.body()));
        let answering = async { without_credentials(self.carry_out(request).await?).await };
        let mut answer = answering.await.unwrap_or_else(|error| {
            self.gateway.count(if error.0 == Code::ServiceUnavailable { Way::failed } else { Way::refused });
            error.answer()
        });
        // botocore misreads the next answer on a connection on which it has waited for a 100 Continue in vain, as for an empty file.
        if expects && (is_empty || !answer.status().is_success()) {
            answer.headers_mut().insert(CONNECTION, web::value("close"));
        }
        answer
    }

    async fn carry_out(self: &Arc<Self>, request: Request<Incoming>) -> Result<WebAnswer, S3Error> {
        let (head, body) = request.into_parts();
        let mut call = Call::parse(head.method, &head.uri, head.headers)?;
        let (key, chain) =
            authentication::authenticate(&mut call, head.uri.path(), &self.keys, SystemTime::now())?;
        let source = rights::check(&mut call, key)?;
        if call.resource.bucket.is_empty()
            && !(key.opens("") && self.stores.len() == 1 && self.store("").is_ok())
        {
            return Ok(self.named_buckets(key));
        }
        let store = self.store(&call.resource.bucket)?;
        if let Some(source) = source {
            let is_same = std::ptr::eq(store, self.store(&source.bucket)?);
            S3Error(
                Code::NotImplemented,
                "cannot copy between buckets in different stores; download the object and upload it",
            )
            .unless(is_same)?;
        }
        let why = match self.object(store, &call).await {
            Ok(answer) => return Ok(answer),
            Err(why) => why,
        };
        let body = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
        let body = web::begun(Upload::new(body, &mut call.headers, chain)?.parts()).await;
        let body = body.map_err(|error| of_upload(&error).expect("an upload has no other errors"))?;
        if call.is_read() {
            return Ok(self.gateway.pass_back(store.send(call, body).await?, why));
        }
        let body = if call.query.get("delete").is_some() { deletions(&call, body).await? } else { body };
        let is_preheated = store.config.replicas > 0 && makes_object(&call);
        let mut write = Write { s3: self.clone(), resource: call.resource.clone(), is_replicated: false };
        let answer = self.gateway.pass_back(store.send(call, body).await?, why);
        write.is_replicated = is_preheated && answer.status().is_success();
        write.forget();
        Ok(answer.map(|body| body.inspect_frame(move |_| write.forget()).boxed_unsync()))
    }

    fn store(&self, bucket: &str) -> Result<&Store, S3Error> {
        let naming =
            |name| self.stores.iter().find(|store| store.config.buckets.iter().any(|known| known == name));
        naming(bucket)
            .or(naming(ANY_BUCKET).filter(|_| !STORES_OWN.contains(&bucket)))
            .ok_or(S3Error(Code::NoSuchBucket, "no store under s3.stores has this bucket"))
    }

    /// ListBuckets, where no one store's answer is the right one.
    fn named_buckets(&self, key: &S3Key) -> WebAnswer {
        let named = self.stores.iter().flat_map(|store| &store.config.buckets).chain(&key.buckets);
        let open: BTreeSet<_> =
            named.filter(|name| *name != ANY_BUCKET && key.opens(name) && self.store(name).is_ok()).collect();
        let entry = |name| {
            format!(
                "<Bucket><Name>{name}</Name><CreationDate>1970-01-01T00:00:00.000Z</CreationDate></Bucket>"
            )
        };
        let (owner, buckets) = (&key.access_key_id, open.into_iter().map(entry).collect::<String>());
        xml(
            StatusCode::OK,
            &format!(
                "<ListAllMyBucketsResult><Owner><ID>{owner}</ID></Owner><Buckets>{buckets}</Buckets></ListAllMyBucketsResult>"
            ),
        )
    }

    /// GetObject and HeadObject, as far as they succeed with nothing but the object. The store words every refusal.
    async fn object(self: &Arc<Self>, store: &Store, call: &Call) -> Result<WebAnswer, Bypass> {
        is_plain_read(call)?;
        let range = web::text(&call.headers, RANGE);
        if call.method == Method::HEAD && (range.is_some() || store.config.revalidate_after.get().is_zero()) {
            return Err(Bypass("method"));
        }
        // They are of the whole object.
        let checksums = call.headers.contains_key(CHECKSUM_MODE) && range.is_none();
        let offer = self.offer(store, (call.resource.clone(), checksums), &call.query).await?;
        let size = offer.file.version.bytes.unwrap_or_default();
        if call.headers.get_all(IF_MATCH).iter().any(|tag| Some(tag) != offer.headers.get(ETAG)) {
            self.heads.lock().forget(&call.resource);
            return Err(Bypass("conditional"));
        }
        if range.is_some_and(|range| web::part_of(range, size).is_none()) {
            return Err(Bypass("ranges"));
        }
        if call.method == Method::HEAD {
            self.gateway.count(Way::passed);
            return Ok(web::ranged(&call.headers, offer.headers, size).0);
        }
        self.gateway
            .give(&call.headers, Offer { renewal: Some(self.renewal(call)), ..offer })
            .await
            .inspect_err(|_| self.heads.lock().forget(&call.resource))
    }

    /// A presigned URL expires with the session of the credentials that signed it.
    fn renewal(self: &Arc<Self>, call: &Call) -> Renewal {
        let asked = (self.clone(), call.resource.clone(), call.query.clone());
        Box::new(move || {
            let (s3, resource, query) = asked.clone();
            async move { s3.store(&resource.bucket).ok()?.presign(resource, query).await.ok() }.boxed()
        })
    }

    async fn offer(&self, store: &Store, asked: heads::HeadKey, query: &Query) -> Result<Offer, Bypass> {
        let fresh_for =
            Some(store.config.revalidate_after.get()).filter(|time| !time.is_zero() && query.0.is_empty());
        let headers = match fresh_for.and_then(|time| self.heads.lock().get(&asked, time)) {
            Some(known) => known,
            None => {
                let (since, head) = (Instant::now(), head(store, &asked, query).await?);
                if fresh_for.is_some() {
                    self.heads.lock().put(asked.clone(), since, &head);
                }
                head
            }
        };
        let version = version_of(StatusCode::OK, &headers);
        Bypass::first_of([
            ("no-version", version.entity_tag.is_empty() || is_dated(&version)),
            ("no-length", version.bytes.is_none()),
            // Some stores decode it for a reader that does not ask for the coding.
            ("varies", headers.contains_key(CONTENT_ENCODING)),
        ])?;
        let title = format!("s3://{}/{}", asked.0.bucket, asked.0.key);
        let url = store.presign(asked.0, query.clone()).await.map_err(|_| Bypass("failed"))?;
        let file = FileRef {
            title,
            ignored_parameters: FileRef::ignorable(&url, &[]),
            ..FileRef::new(url, version)
        };
        Ok(Offer::new(file, FileAccess::default(), headers))
    }

    /// Nothing where it fails: the object then comes when it is read.
    async fn preheat(&self, resource: Resource) -> Option<()> {
        let _places = (self.waiting.try_acquire().ok()?, self.preheats.acquire().await);
        let store = self.store(&resource.bucket).ok()?;
        let Offer { file, access, .. } =
            self.offer(store, (resource, false), &Query::default()).await.ok()?;
        let engine = &self.gateway.services.engine;
        file.version.bytes.filter(|bytes| *bytes <= engine.cache.usage().limit_bytes)?;
        engine.files.spread(file, access, Lane::Background, store.config.replicas).await
    }
}

/// A call that changes something, until its answer has ended: a store says 200 to a copy before it has made it.
struct Write {
    s3: Arc<S3Gateway>,
    resource: Resource,
    is_replicated: bool,
}

impl Write {
    fn forget(&self) {
        self.s3.heads.lock().forget(&self.resource);
    }
}

impl Drop for Write {
    fn drop(&mut self) {
        self.forget();
        if self.is_replicated {
            let (s3, resource, tasks) =
                (self.s3.clone(), self.resource.clone(), &self.s3.gateway.services.tasks);
            tasks.background("the replicas of a written object", async move {
                if s3.preheat(resource.clone()).await.is_none() {
                    tracing::debug!(
                        resource.bucket,
                        resource.key,
                        "failed to replicate a written object; it will be cached when it is read"
                    );
                }
            });
        }
    }
}

async fn deletions(call: &Call, body: StreamedBody) -> Result<StreamedBody, S3Error> {
    let odd = S3Error(
        Code::InvalidArgument,
        "DeleteObjects needs a valid body of at most 2 MiB, without a content encoding or a trailer",
    );
    odd.unless(!call.headers.contains_key(CONTENT_ENCODING) && !call.headers.contains_key("x-amz-trailer"))?;
    let xml = gathered(body).await.ok_or(odd)?;
    call::check_deletions(&xml)?;
    Ok(web::whole(StatusCode::OK, HeaderMap::new(), xml).into_body())
}

/// A store that refuses a signature quotes it, with the session token.
async fn without_credentials(answer: WebAnswer) -> Result<WebAnswer, S3Error> {
    if !matches!(answer.status(), StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN) {
        return Ok(answer);
    }
    let (head, body) = answer.into_parts();
    let refused = S3Error(Code::AccessDenied, "the store rejected the gateway's signature; check s3.stores");
    let is_readable = |xml: &bytes::Bytes| xml.is_empty() || !head.headers.contains_key(CONTENT_ENCODING);
    let xml = gathered(body).await.filter(is_readable).ok_or(refused)?;
    refused.unless(
        !["<AWSAccessKeyId", "<CanonicalRequest", "<Token-"]
            .iter()
            .any(|tag| String::from_utf8_lossy(&xml).contains(tag)),
    )?;
    Ok(web::whole(head.status, head.headers, xml))
}

async fn gathered(body: StreamedBody) -> Option<bytes::Bytes> {
    Some(Limited::new(body, MAX_XML_BYTES).collect().await.ok()?.to_bytes())
}

/// PutObject, CopyObject or CompleteMultipartUpload.
fn makes_object(Call { method, resource, query, .. }: &Call) -> bool {
    !resource.key.is_empty()
        && ((method == Method::PUT && query.0.is_empty())
            || (method == Method::POST && query.get("uploadId").is_some()))
}

fn is_plain_read(call: &Call) -> Result<(), Bypass> {
    let names = || call.headers.keys().map(|name| name.as_str());
    Bypass::first_of([
        ("method", !call.is_read() || call.resource.key.is_empty() || !call.query.is_within("versionId")),
        // Such as the client's own key of an encrypted object.
        ("private", names().any(|name| name.starts_with("x-amz-") && !HARMLESS.contains(&name))),
        ("conditional", names().any(|name| name.starts_with("if-") && name != IF_MATCH)),
    ])
}

async fn head(store: &Store, asked: &heads::HeadKey, query: &Query) -> Result<HeaderMap, Bypass> {
    let (resource, checksums) = asked;
    let mut call = Call {
        method: Method::HEAD,
        resource: resource.clone(),
        query: query.clone(),
        headers: HeaderMap::new(),
    };
    if *checksums {
        call.headers.insert(CHECKSUM_MODE, web::value("ENABLED"));
    }
    let answer = tokio::time::timeout(HEAD_TIMEOUT, store.send(call, StreamedBody::default())).await;
    let (mut head, _) = answer.ok().and_then(Result::ok).ok_or(Bypass("failed"))?.into_parts();
    end_to_end(&mut head.headers);
    // Clients set their clocks by it.
    head.headers.remove(DATE);
    if head.status == StatusCode::OK { Ok(head.headers) } else { Err(Bypass("status")) }
}
