//! The key that has signed a call. Afterwards the call has nothing of the signature any more, and nothing that wants one and had none.

use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderName, HeaderValue, Request};
use percent_encoding::percent_decode_str;
use ring::hmac;

use super::call::{Call, encoded_path};
use super::error::{Code, S3Error};
use super::signature::{ALGORITHM, CONTENT_SHA256, Signed, Signer, UNSIGNED, canonical, parse_time};
use super::upload::Chain;
use crate::config::S3Key;
use crate::endpoints::web;

/// Both as S3 has them.
const MAX_SKEW: Duration = Duration::from_secs(15 * 60);
const MAX_EXPIRES_SECONDS: u64 = 7 * 86_400;

const MALFORMED: S3Error =
    S3Error(Code::AuthorizationHeaderMalformed, "a part of the signature is missing or malformed");
const MISMATCH: S3Error =
    S3Error(Code::SignatureDoesNotMatch, "the signature is wrong; check the secret under s3.keys");
const EXPIRED: S3Error = S3Error(Code::AccessDenied, "Request has expired");
const USE_V4: S3Error =
    S3Error(Code::AccessDenied, "sign this request with Signature Version 4 and a key under s3.keys");

/// Between the client and the gateway alone.
const OF_SIGNATURE: [&str; 7] = [
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-security-token",
    "x-amz-signedheaders",
    "x-amz-user-agent",
];
/// The parameters that version 2 signs, of those that are about one object's bytes.
const SIGNED_BY_V2: &str = "partNumber response-cache-control response-content-disposition response-content-encoding \
    response-content-language response-content-type response-expires uploadId versionId";

/// A signature of version 4, from the headers or from the query.
struct Claim {
    credential: String,
    names: String,
    signature: String,
    time: SystemTime,
    payload: String,
    /// Of a presigned URL.
    expires: Option<Duration>,
}

/// By this a request for the gateway is told from those for other doors.
pub fn is_signed<B>(request: &Request<B>) -> bool {
    web::text(request.headers(), AUTHORIZATION).is_some_and(|value| value.starts_with("AWS"))
        || request
            .uri()
            .query()
            .is_some_and(|query| query.contains("X-Amz-Credential=") || query.contains("AWSAccessKeyId="))
}

/// `path` is as the client wrote it. The chain is what signed chunks of the body go on from.
pub fn authenticate<'a>(
    call: &mut Call,
    path: &str,
    keys: &'a [S3Key],
    now: SystemTime,
) -> Result<(&'a S3Key, Option<Chain>), S3Error> {
    let signed = match call.query.take("AWSAccessKeyId") {
        Some(id) => {
            let key = key(keys, &id)?;
            version_2(call, path, key, now).map(|()| (key, None))?
        }
        None => version_4(call, path, keys, now).map(|(key, chain)| (key, Some(chain)))?,
    };
    OF_SIGNATURE.into_iter().for_each(|name| drop(call.headers.remove(name)));
    // SDKs name the operation for their own logs.
    call.query.take("x-id");
    Ok(signed)
}

fn key<'a>(keys: &'a [S3Key], id: &str) -> Result<&'a S3Key, S3Error> {
    let unknown = S3Error(
        Code::InvalidAccessKeyId,
        "this access key is not in s3.keys; the gateway does not accept the store's own keys",
    );
    keys.iter().find(|key| key.access_key_id == id).ok_or(unknown)
}

fn version_4<'a>(
    call: &mut Call,
    path: &str,
    keys: &'a [S3Key],
    now: SystemTime,
) -> Result<(&'a S3Key, Chain), S3Error> {
    let claim = match call.query.take("X-Amz-Signature") {
        Some(signature) => Claim::of_query(call, signature),
        None => Claim::of_headers(
            call,
            web::text(&call.headers, AUTHORIZATION)
                .and_then(|all| all.strip_prefix(ALGORITHM))
                .ok_or(USE_V4)?,
        ),
    };
    let Claim { credential, names, signature, time, payload, expires } = claim.ok_or(MALFORMED)?;
    let [id, _, region, "s3", "aws4_request"] = credential.split('/').collect::<Vec<_>>()[..] else {
        return Err(MALFORMED);
    };
    // Named a thousand times, a long header would be hashed as often.
    MALFORMED.unless(
        names.split(';').is_sorted_by(|one, next| one < next) && names == names.to_ascii_lowercase(),
    )?;
    let key = key(keys, id)?;
    let skewed =
        S3Error(Code::RequestTimeTooSkewed, "the clocks of client and peer differ by more than 15 minutes");
    skewed.unless(time <= now + MAX_SKEW && (expires.is_some() || now <= time + MAX_SKEW))?;
    EXPIRED.unless(expires.is_none_or(|expires| now <= time + expires))?;

    let signer = Signer::new(key.secret_access_key.expose(), time, region);
    let is_over =
        |path: &str| signer.has_signed(Signed::Request(&canonical(call, path, &names, &payload)), &signature);
    MISMATCH
        .unless(is_over(path) || is_over(&encoded_path(&percent_decode_str(path).decode_utf8_lossy())))?;
    // With x-amz-copy-source, a URL for one upload would read any object.
    let mut wanting = call.headers.keys().map(HeaderName::as_str).filter(|name| name.starts_with("x-amz-"));
    let all_signed = wanting.all(|name| {
        names.split(';').chain(OF_SIGNATURE).chain([CONTENT_SHA256]).any(|signed| signed == name)
    });
    S3Error(Code::AccessDenied, "some x-amz- headers are not signed").unless(all_signed)?;
    parameters_to_headers(call)?;
    Ok((key, Chain { signer, previous: signature }))
}

impl Claim {
    fn of_headers(call: &Call, authorization: &str) -> Option<Self> {
        let field = |name| {
            authorization.split(',').find_map(|field| field.trim().strip_prefix(name)).map(str::to_owned)
        };
        Some(Self {
            credential: field("Credential=")?,
            names: field("SignedHeaders=")?,
            signature: field("Signature=")?,
            time: parse_time(web::text(&call.headers, "x-amz-date")?)?,
            payload: web::text(&call.headers, CONTENT_SHA256)?.to_owned(),
            expires: None,
        })
    }

    fn of_query(call: &Call, signature: String) -> Option<Self> {
        let seconds = call.query.get("X-Amz-Expires")?.parse::<i64>().ok()?;
        Some(Self {
            credential: call.query.get("X-Amz-Credential")?.to_owned(),
            names: call.query.get("X-Amz-SignedHeaders")?.to_owned(),
            signature,
            time: parse_time(call.query.get("X-Amz-Date")?)?,
            payload: call.query.get("X-Amz-Content-Sha256").unwrap_or(UNSIGNED).to_owned(),
            expires: Some(Duration::from_secs(
                u64::try_from(seconds).ok().filter(|seconds| *seconds <= MAX_EXPIRES_SECONDS)?,
            )),
        })
    }
}

/// Presigned URLs only: boto3 still makes such unless it is told otherwise.
fn version_2(call: &mut Call, path: &str, key: &S3Key, now: SystemTime) -> Result<(), S3Error> {
    let (signature, expires) =
        call.query.take("Signature").zip(call.query.take("Expires")).ok_or(MALFORMED)?;
    let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    EXPIRED.unless(expires.parse().is_ok_and(|end: u64| now <= end))?;
    parameters_to_headers(call)?;
    USE_V4.unless(!call.resource.key.is_empty() && call.query.is_within(SIGNED_BY_V2))?;

    let values = |name: &str| {
        call.headers.get_all(name).iter().map(HeaderValue::as_bytes).collect::<Vec<_>>().join(&b',')
    };
    let mut lines =
        vec![call.method.as_str().into(), values("content-md5"), values("content-type"), expires.into()];
    let mut names: Vec<_> =
        call.headers.keys().map(HeaderName::as_str).filter(|name| name.starts_with("x-amz-")).collect();
    names.sort_unstable();
    lines.extend(names.into_iter().map(|name| [name.as_bytes(), b":", &values(name)].concat()));
    // They are signed unencoded, and one could swallow the next.
    USE_V4.unless(call.query.0.iter().all(|(_, value)| !value.contains('&')))?;
    let mut pairs: Vec<_> = call.query.0.iter().map(|(name, value)| format!("{name}={value}")).collect();
    pairs.sort();
    lines.push(if pairs.is_empty() { path.into() } else { format!("{path}?{}", pairs.join("&")).into() });
    let secret =
        hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key.secret_access_key.expose().as_bytes());
    MISMATCH.unless(
        STANDARD.decode(signature).is_ok_and(|tag| hmac::verify(&secret, &lines.join(&b'\n'), &tag).is_ok()),
    )
}

/// A URL carries headers in its query, and stores obey them there too.
fn parameters_to_headers(call: &mut Call) -> Result<(), S3Error> {
    let is_header = |name: &str| name.starts_with("x-amz-") || matches!(name, "content-md5" | "content-type");
    for (name, value) in call.query.0.extract_if(.., |(name, _)| is_header(&name.to_ascii_lowercase())) {
        let header = name.parse::<HeaderName>().ok().zip(value.parse().ok());
        let (name, value) = header
            .ok_or(S3Error(Code::InvalidArgument, "an x-amz- query parameter is not valid as a header"))?;
        call.headers.insert(name, value);
    }
    Ok(())
}
