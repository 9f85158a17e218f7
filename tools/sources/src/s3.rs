//! What S3 needs beyond object_store: URLs for keys that its `Path` cannot hold, public buckets, and buckets in another region than the configured one.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_origin::{StoreTransport, other_region};
use http::{Method, StatusCode};
use object_store::StaticCredentialProvider;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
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
    is_anonymous: bool,
}

impl S3 {
    pub fn new(builder: AmazonS3Builder) -> object_store::Result<Self> {
        let store = builder.clone().build()?;
        let builder = builder.with_credentials(store.credentials().clone());
        Ok(Self { builder, store, is_anonymous: false })
    }

    pub fn store(&self) -> &AmazonS3 {
        &self.store
    }

    /// A URL for exactly this key, which may have empty segments and control characters.
    pub async fn signed_url(&self, method: Method, key: &str, valid_for: Duration) -> Result<Url> {
        let mut url = self.sign(method, key, valid_for).await?;
        url.set_fragment(None);
        if self.is_anonymous {
            url.set_query(None);
        }
        Ok(url)
    }

    async fn sign(&self, method: Method, key: &str, valid_for: Duration) -> Result<Url> {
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
        Ok(store.signed_url(method, &Path::default(), valid_for).await?)
    }

    /// The store for this key, or for the bucket if the key is empty. Without credentials, a public bucket is read anonymously.
    pub async fn located(&self, key: &str, transport: &StoreTransport) -> Result<Self> {
        let skips = self.builder.get_config_value(&AmazonS3ConfigKey::SkipSignature).unwrap_or_default();
        if ["1", "true", "on", "yes", "y"].contains(&skips.to_ascii_lowercase().as_str()) {
            return Ok(self.anonymous()?.in_own_region(key, transport).await?.0);
        }
        let Err(missing) = self.store.credentials().get_credential().await else {
            return Ok(self.clone().in_own_region(key, transport).await?.0);
        };
        // The failure of a role that the user has named is the error to report.
        let roles = [
            AmazonS3ConfigKey::WebIdentityTokenFile,
            AmazonS3ConfigKey::ContainerCredentialsRelativeUri,
            AmazonS3ConfigKey::ContainerCredentialsFullUri,
        ];
        if roles.iter().any(|role| self.builder.get_config_value(role).is_some()) {
            return Err(missing.into());
        }
        match self.anonymous()?.in_own_region(key, transport).await? {
            (public, Some(StatusCode::OK | StatusCode::NOT_FOUND)) => Ok(public),
            (_, Some(status)) => {
                bail!(
                    "the store answers {status} without credentials, and none were found; the search for a role failed: {missing}"
                )
            }
            (_, None) => Err(missing.into()),
        }
    }

    /// object_store builds a URL only by signing it, so this has an empty key.
    fn anonymous(&self) -> Result<Self> {
        let empty = AwsCredential { key_id: String::new(), secret_key: String::new(), token: None };
        let builder = self.builder.clone().with_credentials(Arc::new(StaticCredentialProvider::new(empty)));
        Ok(Self { is_anonymous: true, ..Self::new(builder.with_skip_signature(true))? })
    }

    /// Moves to the region that the store names, as the AWS CLI does. Also returns the status of a HEAD there.
    async fn in_own_region(
        self,
        key: &str,
        transport: &StoreTransport,
    ) -> Result<(Self, Option<StatusCode>)> {
        let (status, region) = self.probe(key, transport).await?.unzip();
        let Some(region) = region.flatten() else { return Ok((self, status)) };
        let moved = Self { is_anonymous: self.is_anonymous, ..Self::new(self.builder.with_region(&region))? };
        let (status, other) = moved.probe(key, transport).await?.unzip();
        ensure!(
            other.flatten().is_none(),
            "the bucket is in the region {region}, which this endpoint does not serve"
        );
        Ok((moved, status))
    }

    /// The status of a HEAD, and the bucket's region if that is another one.
    async fn probe(
        &self,
        key: &str,
        transport: &StoreTransport,
    ) -> Result<Option<(StatusCode, Option<String>)>> {
        let url = self.signed_url(Method::HEAD, key, PROBE_VALID_FOR).await?;
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = Method::HEAD;
        *request.uri_mut() = url.as_str().parse().context("the object's key is too long")?;
        let Ok(Ok(response)) = tokio::time::timeout(REGION_TIMEOUT, transport.call(request)).await else {
            return Ok(None);
        };
        let configured = self.builder.get_config_value(&AmazonS3ConfigKey::Region);
        let region = other_region(response.status(), response.headers(), configured.as_deref());
        Ok(Some((response.status(), region.map(str::to_owned))))
    }
}

/// None where object_store would reject the key or name another object.
pub fn exact_path(key: &str) -> Option<Path> {
    Path::parse(key).ok().filter(|path| path.as_ref() == key)
}
