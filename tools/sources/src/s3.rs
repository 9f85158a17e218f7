//! What S3 needs beyond object_store: URLs for keys that its `Path` cannot hold, and buckets in another region than the configured one.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_origin::{StoreTransport, other_region};
use http::Method;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::{HttpRequest, HttpRequestBody, HttpService};
use object_store::path::Path;
use object_store::signer::Signer;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use url::{Position, Url};

/// The characters that Signature Version 4 escapes in a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
/// A node may reach the store only through its seed. Then the configured region is used.
const REGION_TIMEOUT: Duration = Duration::from_secs(3);
/// Covers the usual difference between clocks.
const PROBE_VALID_FOR: Duration = Duration::from_secs(15 * 60);

#[derive(Clone)]
pub struct S3 {
    builder: AmazonS3Builder,
    store: AmazonS3,
}

impl S3 {
    pub fn new(builder: AmazonS3Builder) -> object_store::Result<Self> {
        let store = builder.clone().build()?;
        Ok(Self { builder: builder.with_credentials(store.credentials().clone()), store })
    }

    pub fn store(&self) -> &AmazonS3 {
        &self.store
    }

    /// Signs a URL for exactly this key, which may have empty segments and control characters.
    pub async fn signed_url(&self, method: Method, key: &str, valid_for: Duration) -> Result<Url> {
        if let Some(path) = exact_path(key) {
            return Ok(self.store.signed_url(method, &path, valid_for).await?);
        }
        ensure!(
            !key.split('/').any(|segment| matches!(segment, "." | "..")),
            "the key has `.` or `..` between slashes, which a URL cannot express; copy the object to another key"
        );
        let bucket = self.store.signed_url(method.clone(), &Path::default(), valid_for).await?;
        // The object's URL becomes the endpoint. The slash that object_store appends lands in the fragment, which is not signed.
        let object = format!("{}{}#", &bucket[..Position::AfterPath], utf8_percent_encode(key, ESCAPED));
        let builder = self.builder.clone().with_virtual_hosted_style_request(true);
        let store = builder.with_config(AmazonS3ConfigKey::S3Endpoint, object).build()?;
        let mut url = store.signed_url(method, &Path::default(), valid_for).await?;
        url.set_fragment(None);
        Ok(url)
    }

    /// Moves to the region that the store names for this key, or for the bucket if the key is empty, as the AWS CLI does.
    pub async fn in_own_region(&self, key: &str, transport: &StoreTransport) -> Result<Self> {
        let Some(region) = self.other_region(key, transport).await? else { return Ok(self.clone()) };
        let moved = Self::new(self.builder.clone().with_region(&region))?;
        if moved.other_region(key, transport).await?.is_some() {
            bail!("the bucket is in the region {region}, which this endpoint does not serve");
        }
        Ok(moved)
    }

    async fn other_region(&self, key: &str, transport: &StoreTransport) -> Result<Option<String>> {
        let url = self.signed_url(Method::HEAD, key, PROBE_VALID_FOR).await?;
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = Method::HEAD;
        *request.uri_mut() = url.as_str().parse().context("the object's key is too long")?;
        let Ok(Ok(response)) = tokio::time::timeout(REGION_TIMEOUT, transport.call(request)).await else {
            return Ok(None);
        };
        let configured = self.builder.get_config_value(&AmazonS3ConfigKey::Region);
        Ok(other_region(response.status(), response.headers(), configured.as_deref()).map(str::to_owned))
    }
}

/// None where object_store would reject the key or name another object.
pub fn exact_path(key: &str) -> Option<Path> {
    Path::parse(key).ok().filter(|path| path.as_ref() == key)
}
