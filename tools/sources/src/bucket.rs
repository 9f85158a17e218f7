//! Object stores: `s3://`, `gs://`, `abs://`, and those of `vendor`, each with `BUCKET/KEY`.
//!
//! The credentials stay in this process. It lists the objects, and signs a URL for each that opens this one object for some hours;
//! from there on it is a file like any other.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use d7y_origin::{Forwarder, Listing, SIGNED_FOR, StoreTransport, read_bounded};
use d7y_types::FileVersion;
use d7y_volume::Reason;
use http::header::RANGE;
use http::{HeaderMap, HeaderValue, Method};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::PaginatedListStore;
use object_store::signer::Signer;
use tokio::sync::OnceCell;

use super::args::Choice;
use super::download::Download;
use super::found::{Found, MOST_ENTRIES};
use super::limits::ListingBudget;
use super::pod_token::PodToken;
use super::problem::Problem;
use super::s3::{S3, exact_path};
use super::vendor::Vendor;

pub const SCHEMES: [&str; 8] = ["s3", "gs", "gcs", "abs", "az", "oss", "obs", "cos"];
/// The limits on the request for the reason of a refusal. An error document has some hundred bytes.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REFUSAL_BYTES: usize = 64 << 10;
const MAX_CODE_BYTES: usize = 64;

pub struct Bucket {
    store: Store,
    transport: StoreTransport,
    /// `s3://BUCKET`.
    pub url: String,
    key: String,
    /// The way to tell this kind of store who one is.
    advice: &'static str,
    /// The store reads it for as long as it lives.
    _token: Option<PodToken>,
}

enum Store {
    /// With the store in the bucket's own region, which is looked up before the first request.
    S3(Box<S3>, OnceCell<Box<S3>>),
    Other(Box<dyn OtherStore>),
}

trait OtherStore: PaginatedListStore + Signer {}

impl<S: PaginatedListStore + Signer> OtherStore for S {}

impl Bucket {
    /// `name` is what follows one of [`SCHEMES`].
    pub fn new(scheme: &str, name: &str, choice: &Choice, forwarder: Arc<Forwarder>) -> Result<Self> {
        let flags = &choice.storage;
        let (bucket, key) = name.split_once('/').unwrap_or((name, ""));
        ensure!(!bucket.is_empty() && !bucket.contains([':', '@']), "write {scheme}://BUCKET/KEY");
        let (retry, transport) = (StoreTransport::retry(), StoreTransport(forwarder));
        // The three builders have the same methods, and no trait.
        macro_rules! configure {
            ($builder:expr, $($key:literal => $flag:ident),*) => {{
                let mut builder = $builder.with_http_connector(transport.clone()).with_retry(retry);
                for (name, value) in &flags.variables {
                    if let Ok(key) = name.to_ascii_lowercase().parse() {
                        builder = builder.with_config(key, value);
                    }
                }
                $(let builder = match &flags.$flag {
                    Some(value) => builder.with_config($key.parse()?, value),
                    None => builder,
                };)*
                builder
            }};
        }
        let token = PodToken::of(flags)?;
        let amazon = || {
            let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
            token.iter().try_fold(builder, |builder, token| token.add_to(builder, &choice.origin))
        };
        let (store, advice) = match scheme {
            "s3" => (
                S3::new(configure!(amazon()?,
                    "endpoint" => endpoint, "region" => region, "access_key_id" => access_key_id,
                    "secret_access_key" => access_key_secret, "session_token" => session_token))
.map(|s3| Store::S3(s3.into(), OnceCell::new())),
                "S3 credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY or from the \
                 machine's or pod's role, and the endpoint from AWS_REGION and AWS_ENDPOINT_URL; `aws \
                 configure export-credentials --format env` prints a profile's credentials",
            ),
            "gs" | "gcs" => (
                configure!(GoogleCloudStorageBuilder::from_env().with_bucket_name(bucket), "service_account" => credential_path)
.build().map(|store| Store::Other(Box::new(store))),
                "Cloud Storage credentials come from GOOGLE_APPLICATION_CREDENTIALS, or from a service account of the machine that may sign blobs",
            ),
            "oss" | "obs" | "cos" => {
                let vendor = Vendor::of(scheme);
                let variable = |name: &str| flags.variables.get(name).cloned().or_else(|| std::env::var(name).ok());
                let builder = configure!(vendor.builder(bucket, flags, variable)?,);
(S3::new(builder).map(|s3| Store::S3(s3.clone().into(), Box::new(s3).into())), vendor.advice)
            }
            _ => (
                configure!(MicrosoftAzureBuilder::from_env().with_container_name(bucket),
                    "endpoint" => endpoint, "account_name" => access_key_id, "account_key" => access_key_secret)
.build().map(|store| Store::Other(Box::new(store))),
                "Blob Storage needs AZURE_STORAGE_ACCOUNT_NAME, and either AZURE_STORAGE_ACCOUNT_KEY or the machine's or pod's identity",
            ),
        };
        Ok(Self {
            store: store.map_err(|error| advised(&error, advice))?,
            url: format!("{scheme}://{bucket}"),
            key: key.to_owned(),
            advice,
            transport,
            _token: token,
        })
    }

    /// The key of the one object that is named, unless it is a prefix.
    pub fn file(&self) -> Option<String> {
        Some(self.key.clone()).filter(|key| !key.is_empty() && !key.ends_with('/'))
    }

    /// The last segment of the key or prefix.
    pub fn last_name(&self) -> Result<&str> {
        let name = self.key.rsplit('/').find(|name| !name.is_empty());
        name.filter(|name| !matches!(*name, "." | ".."))
            .context("the key has no file name; give an output path with -o")
    }

    pub async fn list(&self, budget: &ListingBudget) -> Result<Vec<Found>> {
        let prefix = self.file().map_or_else(|| self.key.clone(), |key| key + "/");
        let mut listing = match &self.store {
            Store::S3(s3, located) => Listing::new(self.located(s3, located).await?.store(), &prefix),
            Store::Other(store) => Listing::new(store.as_ref(), &prefix),
        };
        let (mut files, mut entries) = (Vec::new(), 0);
        while let Some(page) = listing.next_page().await.map_err(|error| advised(&error, self.advice))? {
            budget.add_page(listing.page_bytes())?;
            budget.add_entries(page.len())?;
            // An empty page counts, so that a store cannot send pages for ever.
            entries += page.len().max(1);
            ensure!(
                entries <= MOST_ENTRIES,
                "there are more than {MOST_ENTRIES} objects; download one prefix at a time"
            );
            for object in page {
                let (key, entity_tag, bytes) = (object.key, object.entity_tag, Some(object.bytes));
                budget.add_name(&key)?;
                let path = key
                    .strip_prefix(&prefix)
                    .context("the object store lists an object outside of the prefix")?;
                let path = path.split('/').filter(|name| !name.is_empty()).collect();
                // Consoles make an empty object `a/` for a folder.
                if !key.ends_with('/') {
                    let version = FileVersion { entity_tag, bytes, ..FileVersion::default() };
                    files.push(Found { version, ..Found::new(key, path) });
                } else if bytes > Some(0) {
                    budget.warn(format_args!("skipping {key:?}: a file name cannot end with a slash"));
                }
            }
        }
        Ok(without_folders(files))
    }

    pub async fn locate(&self, key: &str) -> Result<Download> {
        let url = match &self.store {
            Store::S3(s3, located) => {
                self.located(s3, located).await?.signed_url(Method::GET, key, SIGNED_FOR).await
            }
            Store::Other(store) => {
                let path = exact_path(key).context(
                    "a name with `//`, `.` or `..` between slashes, a leading slash or a control character cannot be signed for this \
                     store; download it by a signed URL",
                )?;
                store.signed_url(Method::GET, &path, SIGNED_FOR).await.map_err(Into::into)
            }
        };
        let url = url.map_err(|error| {
            if error.is::<object_store::Error>() { advised(&error, self.advice) } else { error }
        })?;
        // object_store 0.14 signs such a name as it stands in the URL, and the store then refuses the signature.
        let is_azures = url.query_pairs().any(|(name, _)| name == "sig");
        ensure!(
            !(is_azures && url.path().contains('%')),
            "cannot sign a URL for a blob whose name has a space, #, % or a non-ASCII character; download it by a SAS URL"
        );
        Ok(Download::new(url.into(), Vec::new()))
    }

    /// Asks the store why it refuses a URL. Only the error's code is shown, because the rest can quote a session token.
    pub async fn refusal(&self, url: &str) -> Option<Problem> {
        let asking = async {
            let first_byte = HeaderMap::from_iter([(RANGE, HeaderValue::from_static("bytes=0-0"))]);
            let answer = self.transport.0.ask(Method::GET, url, first_byte).await.ok()?;
            let status = Some(answer.status()).filter(http::StatusCode::is_client_error)?;
            Some((status, read_bounded(answer.into_body(), MAX_REFUSAL_BYTES).await.ok()??))
        };
        let (status, body) = tokio::time::timeout(REFUSAL_TIMEOUT, asking).await.ok()??;
        let body = String::from_utf8_lossy(&body);
        let code = body.split("<Code>").nth(1).unwrap_or_default().chars();
        let code: String = code.take_while(char::is_ascii_alphanumeric).take(MAX_CODE_BYTES).collect();
        let cause = format!(
            "the store denied access to the object ({})",
            format!("{} {code}", status.as_u16()).trim_end()
        );
        let message = format!("{cause}\n{}", remedy(&code, self.advice));
        Some(Problem::with_message(Reason::Denied, cause, message))
    }

    async fn located<'a>(&self, configured: &S3, located: &'a OnceCell<Box<S3>>) -> Result<&'a S3> {
        let key = self.file().filter(|key| exact_path(key).is_some()).unwrap_or_default();
        let locating = || async { configured.located(&key, &self.transport).await.map(Box::new) };
        Ok(located.get_or_try_init(locating).await.map_err(|error| advised(&error, self.advice))?)
    }
}

/// blobfuse makes an empty object `a` for a folder.
fn without_folders(mut files: Vec<Found>) -> Vec<Found> {
    files.sort_by(|one, other| one.path.cmp(&other.path));
    files.dedup_by(|next, last| {
        let is_folder =
            last.version.bytes == Some(0) && next.path != last.path && next.path.starts_with(&last.path);
        if is_folder {
            std::mem::swap(next, last);
        }
        is_folder
    });
    files
}

const UNKNOWN_CA: &str = "to trust the store's CA, set caFile for its host in the peers' origin.registries; with Helm, use node.peer.origin.registries and registryCA";

/// The crate's errors repeat their causes in their own text.
fn advised(error: &impl std::fmt::Display, advice: &str) -> anyhow::Error {
    let text = error.to_string();
    let (reason, cause) = failed_request(&text).unwrap_or_else(|| (Reason::Store, text.clone()));
    if text.contains("UnknownIssuer") {
        return Problem::with_message(
            Reason::Other,
            format!("{cause}; {UNKNOWN_CA}"),
            format!("{text}\n{UNKNOWN_CA}"),
        )
        .into();
    }
    Problem::with_message(reason, cause, format!("{text}\n{}", remedy(&text, advice))).into()
}

/// The advice for the store's error code in `text`. `credentials` says where this store's settings come from.
fn remedy(text: &str, credentials: &str) -> String {
    let has = |codes: &[&str]| codes.iter().any(|code| text.contains(code));
    if has(&["InvalidObjectState", "BlobArchived"]) {
        "the object is archived; restore it first".into()
    } else if has(&["RequestTimeTooSkewed"]) {
        "set this machine's clock".into()
    } else if has(&["NoSuchBucket", "ContainerNotFound"]) {
        "check the bucket's name and the store's endpoint".into()
    } else if has(&["AccessDenied"]) {
        format!(
            "check the key, and that the bucket's policy allows listing and presigned URLs\n{credentials}"
        )
    } else {
        credentials.into()
    }
}

/// Leaves out the duration and the retries, which would make each attempt a new Event. The crate does not export the type of this
/// error, so only its text has the status.
fn failed_request(text: &str) -> Option<(Reason, String)> {
    let (request, answer) = text.rsplit_once("Error performing ")?.1.split_once(" - ")?;
    let (request, _duration) = request.rsplit_once(" in ")?;
    let status = answer.strip_prefix("Server returned non-2xx status code: ");
    let is_denied = status.is_some_and(|status| status.starts_with("401 ") || status.starts_with("403 "));
    let answer = status.unwrap_or(answer).trim_end_matches([':', ' ']);
    Some((if is_denied { Reason::Denied } else { Reason::Store }, format!("{request} failed: {answer}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_request_has_a_reason_and_no_duration() {
        let request =
            "Generic S3 error: Error performing list request: Error performing GET http://s/b in 5.31ms";
        let status = " - Server returned non-2xx status code:";
        let retries = ", after 2 retries, max_retries: 10, retry_timeout: 5s ";
        for (rest, reason, cause) in [
            (format!("{status} 403 Forbidden: AccessDenied"), Reason::Denied, "403 Forbidden: AccessDenied"),
            (format!("{status} 401 Unauthorized: "), Reason::Denied, "401 Unauthorized"),
            (format!("{status} 404 Not Found: NoSuchBucket"), Reason::Store, "404 Not Found: NoSuchBucket"),
            (format!("{retries} - HTTP error: refused"), Reason::Store, "HTTP error: refused"),
        ] {
            let expected = (reason, format!("GET http://s/b failed: {cause}"));
            assert_eq!(failed_request(&format!("{request}{rest}")), Some(expected));
        }
        assert_eq!(failed_request("Generic S3 error: Missing bucket name"), None);
    }

    #[test]
    fn unknown_ca_names_its_setting() {
        let advice = advised(&"invalid peer certificate: UnknownIssuer", "check the keys").to_string();
        assert!(advice.contains("caFile") && !advice.contains("check the keys"), "{advice}");
    }

    #[test]
    fn an_empty_object_with_others_below_it_is_a_folder() {
        let listed = [("a", 0), ("a.txt", 0), ("a/b", 0), ("a/b/c", 1), ("d", 1), ("d/e", 0)];
        let files = listed.map(|(key, bytes)| Found {
            version: FileVersion { bytes: Some(bytes), ..FileVersion::default() },
            ..Found::new(key.into(), key.into())
        });
        let kept: Vec<_> = without_folders(files.into()).into_iter().map(|file| file.name).collect();
        assert_eq!(kept, ["a/b/c", "a.txt", "d", "d/e"]);
    }
}
