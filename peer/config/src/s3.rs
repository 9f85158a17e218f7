//! The keys of the S3 gateway.

use std::collections::HashSet;
use std::net::SocketAddr;

use d7y_chassis::config::{Fault, HumanDuration, Secret, Validate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

use super::fault::fault_if;

/// Among buckets: all that are not named.
pub const ANY_BUCKET: &str = "*";
/// One signed URL is enough to try secrets against at leisure.
const LEAST_SECRET_BYTES: usize = 16;

/// An S3 endpoint in front of object stores: objects are read through the swarm, and all else is done by the store.
#[derive(Debug, Clone, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct S3Config {
    /// IP address and port of the S3 gateway, such as `127.0.0.1:4001`; null disables it. It serves plain HTTP with path-style
    /// buckets.
    pub listen: Option<SocketAddr>,
    /// Access keys for the gateway's clients. They are separate from the stores' keys.
    pub keys: Vec<S3Key>,
    /// Object stores behind the gateway.
    pub stores: Vec<S3Store>,
}

#[derive(Debug, Clone, Default, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct S3Key {
    /// Access key ID, of letters, digits, `-` and `_`.
    pub access_key_id: String,
    /// Secret access key, of at least 16 characters.
    pub secret_access_key: Secret,
    /// The key's permissions: `read` lists and gets objects; `write` also puts, copies and deletes objects, and creates buckets;
    /// `admin` may do everything that the store's credentials allow, such as making a bucket public.
    pub access: S3Access,
    /// Buckets that the key may access; `*` for all buckets of the gateway.
    pub buckets: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum S3Access {
    #[default]
    Read,
    Write,
    Admin,
}

#[derive(Debug, Clone, JsonSchema, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct S3Store {
    /// Buckets in this store; `*` for all buckets that no other store lists.
    pub buckets: Vec<String>,
    /// URL of the store, such as `http://minio.example:9000`, or `https://{bucket}.store.example` for virtual-hosted buckets. If
    /// empty, Amazon S3 is used.
    pub endpoint: String,
    /// Region used to sign requests to the store.
    pub region: String,
    /// Access key ID for the store. If empty, the peer uses the `AWS_*` environment variables or the role of the machine or pod.
    pub access_key_id: String,
    /// Secret access key for the store. It never leaves this peer: a seed gets only a URL that is signed for one object.
    pub secret_access_key: Secret,
    /// How long a cached object is served without checking the store for changes. Writes through this peer are visible at once.
    pub revalidate_after: HumanDuration,
    /// Number of seeds that prefetch each object written through this peer. This node prefetches it too. 0 disables prefetching.
    pub replicas: u8,
}

impl Default for S3Store {
    fn default() -> Self {
        let (buckets, endpoint, access_key_id, secret_access_key) = Default::default();
        let (region, revalidate_after) = ("us-east-1".into(), HumanDuration::from_secs(0));
        Self { buckets, endpoint, region, access_key_id, secret_access_key, revalidate_after, replicas: 0 }
    }
}

impl S3Key {
    pub fn opens(&self, bucket: &str) -> bool {
        self.buckets.iter().any(|name| name == bucket || name == ANY_BUCKET)
    }
}

/// As S3 has ever allowed them. Such a name means nothing else in a path, a host or XML.
pub fn is_bucket(name: &str) -> bool {
    name.len() <= 255 && name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.split('.').all(is_word)
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn is_endpoint(text: &str) -> bool {
    let is_plain = |url: Url| matches!(url.scheme(), "http" | "https") && url.path() == "/";
    let text = text.replace("://{bucket}.", "://");
    text.is_empty() || (!text.contains(['@', '?', '#', '{']) && Url::parse(&text).is_ok_and(is_plain))
}

impl Validate for S3Config {
    fn validate(&self) -> Vec<Fault> {
        let (mut faults, mut ids, mut buckets) = (Vec::new(), HashSet::new(), HashSet::new());
        let mut need = |holds: bool, key, problem: &str| faults.extend(fault_if(!holds, key, problem));
        let are_buckets = |names: &[String]| {
            !names.is_empty() && names.iter().all(|name| name == ANY_BUCKET || is_bucket(name))
        };
        let name_buckets = "each entry needs buckets: a list of names, or \"*\"";
        need(self.listen.is_none() || !self.keys.is_empty(), "keys", "the gateway needs at least one key");
        need(
            self.listen.is_none() || !self.stores.is_empty(),
            "stores",
            "the gateway needs at least one store",
        );
        for key in &self.keys {
            let is_new = is_word(&key.access_key_id) && ids.insert(&key.access_key_id);
            need(is_new, "keys", "each key needs a unique accessKeyId of letters, digits, - and _");
            let is_long = key.secret_access_key.expose().len() >= LEAST_SECRET_BYTES;
            need(
                is_long,
                "keys",
                "a secretAccessKey must have at least 16 characters; generate one with `openssl rand -hex 20`",
            );
            need(are_buckets(&key.buckets), "keys", name_buckets);
        }
        for store in &self.stores {
            need(are_buckets(&store.buckets), "stores", name_buckets);
            need(
                store.buckets.iter().all(|name| buckets.insert(name)),
                "stores",
                "a bucket, or \"*\", is named twice",
            );
            need(
                is_endpoint(&store.endpoint),
                "stores",
                "an endpoint must be http(s)://HOST[:PORT], without login or path",
            );
            need(is_word(&store.region), "stores", "a region must be a name such as eu-west-1");
            let is_pair = store.access_key_id.is_empty() == store.secret_access_key.is_empty();
            need(is_pair, "stores", "set both accessKeyId and secretAccessKey, or neither");
        }
        faults
    }
}
