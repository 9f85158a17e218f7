//! Object stores: `s3://`, `gs://`, `abs://`, and those of `vendor`, each with `BUCKET/KEY`.
//!
//! The credentials stay in this process. It lists the objects, and signs a URL for each that opens this one object for some hours;
//! from there on it is a file like any other.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use d7y_origin::{Forwarder, SIGNED_FOR, StoreTransport};
use d7y_types::FileVersion;
use futures_util::TryStreamExt;
use http::Method;
use object_store::ObjectStore;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::path::Path;
use object_store::signer::Signer;

use super::args::Storage;
use super::download::Download;
use super::found::{Found, MOST_ENTRIES, below};
use super::vendor::Vendor;

pub const SCHEMES: [&str; 8] = ["s3", "gs", "gcs", "abs", "az", "oss", "obs", "cos"];

pub struct Bucket {
    store: Box<dyn Store>,
    /// `s3://BUCKET`.
    pub url: String,
    key: String,
    /// The way to tell this kind of store who one is.
    advice: &'static str,
}

trait Store: ObjectStore + Signer {}

impl<S: ObjectStore + Signer> Store for S {}

impl Bucket {
    /// `name` is what follows one of [`SCHEMES`].
    pub fn new(scheme: &str, name: &str, flags: &Storage, forwarder: Arc<Forwarder>) -> Result<Self> {
        let (bucket, key) = name.split_once('/').unwrap_or((name, ""));
        ensure!(!bucket.is_empty() && !bucket.contains([':', '@']), "write {scheme}://BUCKET/KEY");
        let retry = StoreTransport::retry();
        // The three builders have the same methods, and no trait.
        macro_rules! build {
            ($builder:expr, $($key:literal => $flag:ident),*) => {{
                let builder = $builder.with_http_connector(StoreTransport(forwarder)).with_retry(retry);
                $(let builder = match &flags.$flag {
                    Some(value) => builder.with_config($key.parse()?, value),
                    None => builder,
                };)*
                builder.build().map(|store| Box::new(store) as Box<dyn Store>)
            }};
        }
        let (store, advice) = match scheme {
            "s3" => (
                build!(AmazonS3Builder::from_env().with_bucket_name(bucket),
                    "endpoint" => endpoint, "region" => region, "access_key_id" => access_key_id,
                    "secret_access_key" => access_key_secret, "session_token" => session_token),
                "S3 is opened by AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY or by the machine's or pod's role, and found by AWS_REGION \
                 and AWS_ENDPOINT_URL; `aws configure export-credentials --format env` gives those of a profile",
            ),
            "gs" | "gcs" => (
                build!(GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket), "service_account" => credential_path),
                "Cloud Storage is opened by GOOGLE_APPLICATION_CREDENTIALS, or by a service account of the machine that may sign blobs",
            ),
            "oss" | "obs" | "cos" => {
                let vendor = Vendor::of(scheme);
                (build!(vendor.builder(bucket, flags, |name| std::env::var(name).ok())?,), vendor.advice)
            }
            _ => (
                build!(MicrosoftAzureBuilder::from_env().with_container_name(bucket),
                    "endpoint" => endpoint, "account_name" => access_key_id, "account_key" => access_key_secret),
                "Blob Storage is opened by AZURE_STORAGE_ACCOUNT_NAME with AZURE_STORAGE_ACCOUNT_KEY or the machine's or pod's identity",
            ),
        };
        Ok(Self {
            store: store.map_err(|error| advised(&error, advice))?,
            url: format!("{scheme}://{bucket}"),
            key: key.to_owned(),
            advice,
        })
    }

    /// The key of the one object that is named, unless it is a prefix.
    pub fn file(&self) -> Option<String> {
        Some(self.key.clone()).filter(|key| !key.is_empty() && !key.ends_with('/'))
    }

    pub async fn list(&self) -> Result<Vec<Found>> {
        let prefix = Path::parse(&self.key)?;
        let (mut objects, mut listed) = (self.store.list(Some(&prefix)), Vec::new());
        while let Some(object) = objects.try_next().await.map_err(|error| advised(&error, self.advice))? {
            ensure!(
                listed.len() < MOST_ENTRIES,
                "there are more than {MOST_ENTRIES} objects; get their prefixes one by one"
            );
            listed.push(object);
        }
        let mut files = Vec::new();
        for object in listed.into_iter().filter(|object| object.location != prefix) {
            if object.size == 0 && self.is_folder(&object.location).await {
                continue;
            }
            let name = object.location.to_string();
            let path = name
                .strip_prefix(prefix.as_ref())
                .context("the store lists an object outside of the prefix")?;
            let version = FileVersion {
                entity_tag: object.e_tag.unwrap_or_default(),
                bytes: Some(object.size),
                ..FileVersion::default()
            };
            files.push(Found { version, ..Found::new(name.clone(), below(path.trim_start_matches('/'))?) });
        }
        Ok(files)
    }

    /// Consoles make an empty object `a/` for a folder, which is listed here as `a`.
    async fn is_folder(&self, key: &Path) -> bool {
        use object_store::ObjectStoreExt;
        matches!(self.store.head(key).await, Err(object_store::Error::NotFound { .. }))
    }

    pub async fn locate(&self, key: &str) -> Result<Download> {
        let url = self.store.signed_url(Method::GET, &Path::parse(key)?, SIGNED_FOR).await;
        let url = url.map_err(|error| advised(&error, self.advice))?;
        // object_store 0.14 signs such a name as it stands in the URL, and the store then refuses the signature.
        let is_azures = url.query_pairs().any(|(name, _)| name == "sig");
        ensure!(
            !(is_azures && url.path().contains('%')),
            "a blob with a space, #, % or a letter beyond ASCII in its name cannot be signed for here; get it by a SAS URL"
        );
        Ok(Download::new(url.into(), Vec::new()))
    }

    pub fn advice(&self) -> &'static str {
        self.advice
    }
}

/// The crate's errors repeat their causes in their own text.
fn advised(error: &object_store::Error, advice: &str) -> anyhow::Error {
    anyhow::anyhow!("{error}\n{advice}")
}
