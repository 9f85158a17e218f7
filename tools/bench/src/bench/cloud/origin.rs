//! The configuration of nginx as a registry and an object store.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::json;

/// The repository of all images.
pub const REPOSITORY: &str = "app";
pub const REGISTRY_PORT: u16 = 80;
pub const STORAGE_PORT: u16 = 9000;
/// The user and password of a private registry.
pub const LOGIN: (&str, &str) = ("robot", "bench-password");
/// The query of a presigned URL of S3. The object store does not check it.
const SIGNATURE: &str = "X-Amz-Credential=bench&X-Amz-Expires=3600&X-Amz-Signature=good";

/// How the registry responds to a GET of a blob.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Blobs {
    /// With a signed URL of the object store, as a cloud's registry does.
    Redirected,
    /// The same, but every request to the registry needs a [`token`], for which its token service wants the [`LOGIN`].
    Private,
    /// With the blob, at the rate of a flow between hosts, as a registry with a disk of its own does.
    Served,
}

/// The [`LOGIN`] as HTTP's basic authentication encodes it.
pub fn encoded_login() -> String {
    BASE64_STANDARD.encode(format!("{}:{}", LOGIN.0, LOGIN.1))
}

/// A JWT for pulls from the repository, as Docker Hub and Harbor issue it. The registry compares it instead of checking a signature.
pub fn token() -> String {
    let claims = json!({"access": [{"type": "repository", "name": REPOSITORY, "actions": ["pull"]}]});
    let parts = [json!({"typ": "JWT", "alg": "HS256"}).to_string(), claims.to_string(), "signature".into()];
    parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".")
}

/// nginx can delay only a refusal. So each request is refused first, and then served in place of the error page.
pub fn nginx_config(root: &Path, address: Ipv4Addr, first_byte: Duration, blobs: Blobs) -> String {
    let (root, delay, login, token) = (root.display(), first_byte.as_millis(), encoded_login(), token());
    let later = |location| format!("{{ auth_request /refusal; error_page 401 = @{location}; }}");
    let [file, manifest, object, issue] = ["file", "manifest", "object", "issue"].map(later);
    let blob = later(if blobs == Blobs::Served { "file" } else { "redirect" });
    let challenge = format!(
        r#"Bearer realm="http://{address}/token",service="bench",scope="repository:{REPOSITORY}:pull""#
    );
    let guard = match blobs {
        Blobs::Private => format!(
            r#"if ($http_authorization != "Bearer {token}") {{ add_header WWW-Authenticate '{challenge}' always; return 401; }}"#
        ),
        Blobs::Redirected | Blobs::Served => String::new(),
    };
    let grant = json!({"token": token, "expires_in": 3600});
    let shared = format!("location = /refusal {{ internal; return 401; }} location / {file}");
    format!(
        r#"daemon off; master_process off; pid nginx.pid; events {{ worker_connections 8192; }} worker_rlimit_nofile 16384;
        http {{ access_log access.log; sendfile on; autoindex on; keepalive_requests 1000000;
        types {{}} default_type application/octet-stream; root {root}; auth_delay {delay}ms;
        server {{ listen {REGISTRY_PORT} backlog=4096; {shared}
            location = /token {issue}
            location ~ /manifests/ {manifest}
            location ~ /blobs/sha256:(?<hex>.+)$ {blob}
            location @issue {{ default_type application/json;
                if ($http_authorization != "Basic {login}") {{ return 401; }} return 200 '{grant}'; }}
            location @file {{ {guard} }}
            location @manifest {{ {guard} default_type application/vnd.oci.image.manifest.v1+json; }}
            location @redirect {{ {guard}
                if ($request_method = GET) {{ return 307 http://{address}:{STORAGE_PORT}/blobs/sha256/$hex/data?{SIGNATURE}; }} }} }}
        server {{ listen {STORAGE_PORT} backlog=4096; add_header x-amz-request-id $request_id always; {shared}
            location ~ ^/blobs/sha256/(?<hex>.+)/data$ {object}
            location @file {{}}
            location @object {{ try_files /v2/{REPOSITORY}/blobs/sha256:$hex =404; }} }} }}"#
    )
}
