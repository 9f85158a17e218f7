//! The access that a call needs. The store sees only the gateway's credentials, so whatever is not known here needs `admin`.

use http::Method;

use super::call::{Call, Query, Resource};
use super::error::{Code, S3Error};
use crate::config::{S3Access, S3Key};
use crate::endpoints::web;

const COPY_SOURCE: &str = "x-amz-copy-source";
const OF_READS: &str = "acl attributes bucket-region continuation-token delimiter encoding-type fetch-owner key-marker list-type location \
    marker max-buckets max-keys max-parts max-uploads part-number-marker partNumber prefix response-cache-control \
    response-content-disposition response-content-encoding response-content-language response-content-type response-expires \
    start-after tagging upload-id-marker uploadId uploads version-id-marker versionId versioning versions";
const OF_WRITES: &str = "partNumber tagging uploadId uploads versionId";
/// The beginnings of headers that give others rights, or lock and unlock objects.
const OF_ADMINS: [&str; 5] =
    ["x-amz-grant-", "x-amz-bypass-", "x-amz-object-lock-", "x-amz-bucket-object-lock-", "x-amz-rename-"];

/// Says the object that is copied from, if one is.
pub fn check(call: &mut Call, key: &S3Key) -> Result<Option<Resource>, S3Error> {
    let is_of_s3 = call.is_read() || matches!(call.method, Method::PUT | Method::POST | Method::DELETE);
    S3Error(Code::NotImplemented, "S3 has no such method").unless(is_of_s3)?;
    let source = copy_source(call)?;
    let opens = source
        .iter()
        .chain([&call.resource])
        .all(|Resource { bucket, .. }| bucket.is_empty() || key.opens(bucket));
    S3Error(Code::AccessDenied, "this access key has no access to the bucket").unless(opens)?;
    // Stores have their own APIs there, for users and temporary credentials.
    let lists = call.method == Method::GET && needs(call) == S3Access::Read;
    S3Error(Code::NotImplemented, "only ListBuckets is supported without a bucket in the path")
        .unless(lists || !call.resource.bucket.is_empty())?;
    match needs(call) {
        needed if needed <= key.access => Ok(source),
        S3Access::Admin => Err(S3Error(Code::AccessDenied, "this needs a key with access: admin")),
        _ => Err(S3Error(Code::AccessDenied, "this needs a key with access: write")),
    }
}

fn needs(call: &Call) -> S3Access {
    let Call { method, resource, query, headers } = call;
    let grants = headers.iter().any(|(name, value)| match name.as_str() {
        "x-amz-acl" => {
            !matches!(value.as_bytes(), b"private" | b"bucket-owner-read" | b"bucket-owner-full-control")
        }
        "x-amz-target" | "x-amz-meta-snowball-auto-extract" => true,
        // Some stores read an underscore as a dash.
        name if name.starts_with("x-amz-") && name.contains('_') => !name.starts_with("x-amz-meta-"),
        name => OF_ADMINS.iter().any(|beginning| name.starts_with(beginning)),
    });
    match (method, resource.key.is_empty()) {
        _ if grants => S3Access::Admin,
        (&Method::GET | &Method::HEAD, _) if query.is_within(OF_READS) => S3Access::Read,
        (&Method::PUT | &Method::POST | &Method::DELETE, false) if query.is_within(OF_WRITES) => {
            S3Access::Write
        }
        (&Method::POST, true) if query.canonical() == "delete=" => S3Access::Write,
        // rclone and JuiceFS create their bucket, whether it is there or not.
        (&Method::PUT, true) if query.0.is_empty() => S3Access::Write,
        _ => S3Access::Admin,
    }
}

/// Writes the header anew, as it was understood.
fn copy_source(call: &mut Call) -> Result<Option<Resource>, S3Error> {
    let Some(header) = call.headers.remove(COPY_SOURCE) else { return Ok(None) };
    let malformed = S3Error(Code::InvalidArgument, "x-amz-copy-source must be BUCKET/KEY[?versionId=ID]");
    let text = str::from_utf8(header.as_bytes()).map_err(|_| malformed)?;
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    // Here, S3 takes a plus for a space.
    let (source, query) = (Resource::parse(&path.replace('+', " "))?, Query::parse(query)?);
    malformed.unless(!source.key.is_empty() && query.is_within("versionId"))?;
    call.headers.insert(
        COPY_SOURCE,
        web::value(format!("{}?{}", source.path(), query.canonical()).trim_end_matches('?')),
    );
    Ok(Some(source))
}
