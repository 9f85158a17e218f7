//! Requests as botocore 1.43 signs them at [`TIME`], and what others make of them on the way.

use super::*;

const NOTHING: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// `more` are the names of the signed headers behind the usual three.
fn in_headers(request: &str, more: &str, signature: &str) -> String {
    format!(
        "{request}\nhost: gateway\nx-amz-date: {TIME}\nx-amz-content-sha256: {NOTHING}\nauthorization: AWS4-HMAC-SHA256 \
         Credential={ID}/20130524/us-east-1/s3/aws4_request, SignedHeaders=host;x-amz-content-sha256;x-amz-date{more}, Signature={signature}"
    )
}

fn presigned(request: &str, seconds: u32, signature: &str) -> String {
    format!(
        "{request}X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={ID}%2F20130524%2Fus-east-1%2Fs3%2Faws4_request&X-Amz-Date={TIME}&\
         X-Amz-Expires={seconds}&X-Amz-SignedHeaders=host&X-Amz-Signature={signature}\nhost: gateway"
    )
}

/// It lasts a minute.
fn of_version_2(request: &str, signature: &str) -> String {
    format!("{request}AWSAccessKeyId={ID}&Signature={signature}&Expires=1369353660")
}

/// The call as it goes on, so many seconds after [`TIME`].
fn opened(text: &str, later: u64) -> Result<Call, Code> {
    let (mut call, now) = (call(text).unwrap(), parse_time(TIME).unwrap() + Duration::from_secs(later));
    let path = text.split([' ', '?', '\n']).nth(1).unwrap();
    authentication::authenticate(&mut call, path, &[key(S3Access::Write)], now).map_err(|error| error.0)?;
    Ok(call)
}

#[test]
fn a_signature_holds_however_the_same_request_is_spelt() {
    let odd_key = "43beac7c1f273dd4d64e888df777e823bd4f44f97dba75482e352df4fb9084da";
    let slashes = "2611f7b28982bb3dc91dee43bd3dcdd46290cc62461785b7c614589b4b58b9a1";
    let listing = "1b0863e83e875c064ea312ed17d7bded60a2ca4510f9cd5ba8f2fb6ff2843b53";
    // Sorted as whole pairs, a-b=1 would stand before a=2.
    let sorted = "69fcc56d75adfd23f925d25a6acbc8e484fa0e4424a97f20bf8e84164f6756d6";
    for (request, signature, holds) in [
        ("GET /mine/%C3%BC%20%2B%3D~", odd_key, true),
        ("GET /mine/%c3%bc%20+=%7E", odd_key, true),
        ("GET /mine/%C3%BC+%2B%3D~", odd_key, false),
        ("GET /mine/%25C3%25BC%2520%252B%253D~", odd_key, false),
        ("GET /mine//a//", slashes, true),
        ("GET /mine/a/", slashes, false),
        ("GET /mine?prefix=a%20b%2F%2B&list-type=2&delimiter=", listing, true),
        ("GET /mine?delimiter&list-type=2&prefix=a+b/%2b", listing, true),
        ("GET /mine?prefix=a%20b%2F+&list-type=2&delimiter=", listing, false),
        ("GET /mine?prefix=a%20b%2F%2B&list-type=2", listing, false),
        ("GET /mine?a-b=1&a=2&B=3", sorted, true),
        ("GET /mine?a-b=1&a=2&b=3", sorted, false),
    ] {
        let refusal = opened(&in_headers(request, "", signature), 0).err();
        assert_eq!(refusal, (!holds).then_some(Code::SignatureDoesNotMatch), "{request}");
    }
}

#[test]
fn the_values_of_a_header_are_signed_in_their_order_with_single_spaces() {
    let signature = "a5692c8def2740f95e54825071d52747b10c2426f9e62dfb282e765ac4e9cca8";
    for (values, holds) in [
        (&["b   c", "d"][..], true),
        (&["b c,d"], true),
        (&["bc", "d"], false),
        (&["d", "b c"], false),
        (&["b c"], false),
        (&["b c", "d", "e"], false),
    ] {
        let request = format!("PUT /mine/a\nx-amz-meta-a: {}", values.join("\nx-amz-meta-a: "));
        let refusal = opened(&in_headers(&request, ";x-amz-meta-a", signature), 0).err();
        assert_eq!(refusal, (!holds).then_some(Code::SignatureDoesNotMatch), "{values:?}");
    }
}

#[test]
fn any_region_is_taken_and_the_clients_token_goes_no_further() {
    let signature = "a70c8b8f460c614fc183efec53b3d184440d1378cba7031d1421225288c3448a";
    let request = "GET /mine/a?x-id=GetObject\nx-amz-security-token: session";
    let text = in_headers(request, ";x-amz-security-token", signature);
    assert_eq!(opened(&text, 0).err(), Some(Code::SignatureDoesNotMatch), "it is signed for its region");
    let call = opened(&text.replace("us-east-1", "eu-west-1"), 0).unwrap();
    assert!(!call.headers.contains_key("x-amz-security-token"));
    assert_eq!(is_plain_read(&call), Ok(()), "{call:?}");
}

#[test]
fn a_url_lasts_a_week_at_most() {
    let week = presigned(
        "GET /mine/a?",
        604_800,
        "06e3eedc4ea52ee58461285748e070d182259d78be0e88d4d452777ff1ccef01",
    );
    let longer = presigned(
        "GET /mine/a?",
        604_801,
        "49c7b7edcda0a6516c645ac94590060773bcc86ae248be118dbe9177fdd4451e",
    );
    assert_eq!(is_plain_read(&opened(&week, 604_800).unwrap()), Ok(()));
    assert_eq!(opened(&longer, 0).err(), Some(Code::AuthorizationHeaderMalformed));
    for (seconds, expected) in [
        ("604799", Code::SignatureDoesNotMatch),
        ("-1", Code::AuthorizationHeaderMalformed),
        ("18446744073709551615", Code::AuthorizationHeaderMalformed),
        ("", Code::AuthorizationHeaderMalformed),
    ] {
        assert_eq!(opened(&week.replace("604800", seconds), 0).err(), Some(expected), "{seconds}");
    }
}

#[test]
fn a_header_in_the_query_needs_the_rights_of_that_header() {
    let version_4 = "3649fdff166744789592899939fc014af9780c2680452ee3860070b4eed7c8c7";
    for text in [
        presigned("PUT /mine/a?x-amz-acl=public-read&", 60, version_4),
        of_version_2(
            "PUT /mine/a?content-type=a%2Fb&x-amz-acl=public-read&",
            "GvZRKtsLI%2BJ8eezc7PrnP3l9AYk%3D",
        ),
    ] {
        let call = opened(&text, 0).unwrap();
        assert_eq!(
            (&*call.query.canonical(), web::text(&call.headers, "x-amz-acl")),
            ("", Some("public-read"))
        );
        let opens = |access| rights::check(&mut call.clone(), &key(access)).is_ok();
        assert_eq!([S3Access::Write, S3Access::Admin].map(opens), [false, true]);
    }
}

#[test]
fn a_malformed_signature_is_refused_as_that() {
    for (from, to) in [
        ("Credential=", "Other="),
        ("SignedHeaders=", "Other="),
        (",Signature=", ",Other="),
        ("/s3/", "/sts/"),
        ("/aws4_request", ""),
        ("/aws4_request", "/aws4_request/more"),
        ("host;range", "range;host"),
        ("host;range", "Host;range"),
        ("\nx-amz-content-sha256: ", "\nother: "),
        ("\nx-amz-date: ", "\ndate: "),
        (TIME, "2013-05-24T00:00:00Z"),
        (TIME, "20130230T000000Z"),
        (TIME, "19690524T000000Z"),
    ] {
        let refusal = opened(&IN_HEADERS.replace(from, to), 0).err();
        assert_eq!(refusal, Some(Code::AuthorizationHeaderMalformed), "{from:?} as {to:?}");
    }
    let (begun, signature) = IN_HEADERS.split_once(",Signature=").unwrap();
    for other in ["", &signature[..62], &format!("{signature}00"), "no hex"] {
        let refusal = opened(&format!("{begun},Signature={other}"), 0).err();
        assert_eq!(refusal, Some(Code::SignatureDoesNotMatch), "{other:?}");
    }
}

#[test]
fn version_2_opens_one_object_for_its_time() {
    let (plain, of_version) = ("7qJJkNpTEmnxxRulYREnYMmDLVc%3D", "lLSIc6iGJF6lnozu3HxS8OaMKvE%3D");
    let (denied, wrong) = (Some(Code::AccessDenied), Some(Code::SignatureDoesNotMatch));
    for (request, signature, expected) in [
        ("GET /mine/a?", plain, None),
        ("DELETE /mine/a?", plain, wrong),
        ("GET /mine/a?versionId=1&", plain, wrong),
        ("GET /mine/a?content-type=a&", plain, wrong),
        ("GET /mine/a?", "", wrong),
        ("GET /mine/a?versionId=1&response-content-type=a%2Fb&", of_version, None),
        ("GET /mine/a?versionId=2&response-content-type=a%2Fb&", of_version, wrong),
        // The same text is signed, and the newest version would be given.
        ("GET /mine/a?response-content-type=a%2Fb%26versionId%3D1&", of_version, denied),
        // Rightly signed, but version 2 leaves the parameters of such calls open.
        ("GET /mine/?", "OT8PBgu%2FyySEglvYf2Zu%2Bjg%2F7I4%3D", denied),
        ("GET /mine/a?acl&", "dE2mQ9jTwZBg7aIIXnd8Q1XF44g%3D", denied),
    ] {
        assert_eq!(opened(&of_version_2(request, signature), 60).err(), expected, "{request}");
    }
    let url = of_version_2("GET /mine/a?", plain);
    assert_eq!(opened(&url, 61).err(), denied);
    assert_eq!(opened(&url.replace("3660", "3661"), 61).err(), wrong);
}
