//! The console's files, which are in the program (`cargo xtask console`); a debug build reads them from their directory.

use axum::extract::Path;
use axum::response::{Html, IntoResponse, Response};
use http::{HeaderMap, header};

use super::error::ApiError;

/// In `index.html`.
const NONCE: &str = "__NONCE__";

#[derive(rust_embed::Embed)]
#[folder = "console/dist"]
#[allow_missing = true]
struct Built;

/// Every page is the same file: its script looks at the address.
pub(super) async fn page() -> Result<impl IntoResponse, ApiError> {
    let missing = || {
        ApiError::not_found(
            "this manager was built without its console; run `cargo xtask console`, then build it again",
        )
    };
    let (file, nonce) =
        (Built::get("index.html").ok_or_else(missing)?, format!("{:032x}", rand::random::<u128>()));
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; img-src 'self' data:; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    );
    let html = Html(String::from_utf8_lossy(&file.data).replace(NONCE, &nonce));
    Ok(([(header::CONTENT_SECURITY_POLICY, policy)], html))
}

/// Their names change with their content.
pub(super) async fn asset(Path(name): Path<String>, headers: HeaderMap) -> Result<Response, ApiError> {
    let missing = || ApiError::not_found("the console has no such file; reload the page");
    let kind = match name.rsplit_once('.').filter(|_| !name.contains(['/', '\\'])) {
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        _ => return Err(missing()),
    };
    let accepted =
        headers.get(header::ACCEPT_ENCODING).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let gzip = accepted.split(',').any(|coding| coding.trim() == "gzip");
    let file = Built::get(&format!("assets/{name}{}", if gzip { ".gz" } else { "" })).ok_or_else(missing)?;
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "public, max-age=31536000, immutable"),
        (header::VARY, "accept-encoding"),
    ];
    Ok((headers, gzip.then_some([(header::CONTENT_ENCODING, "gzip")]), file.data).into_response())
}
