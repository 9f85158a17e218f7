//! The entry for fuzzing the parsers of the S3 gateway.

use std::io;
use std::time::SystemTime;

use futures_util::TryStreamExt;
use http::{HeaderMap, Method};

use super::call::{Call, Resource};
use super::store::of_upload;
use super::upload::{self, Upload};
use super::{authentication, rights, signature};
use crate::config::S3Key;

/// For `crate::fuzzing`: each stage, also where the one before has refused.
pub async fn exercise(uri: &http::Uri, headers: HeaderMap, body: Vec<u8>) {
    let Ok(mut call) = Call::parse(Method::PUT, uri, headers) else { return };
    assert_eq!(Resource::parse(&call.resource.path()).as_ref(), Ok(&call.resource));
    let keys = [S3Key { access_key_id: "id".into(), buckets: vec!["b".into()], ..S3Key::default() }];
    assert!(authentication::authenticate(&mut call, uri.path(), &keys, SystemTime::UNIX_EPOCH).is_err());
    assert!(rights::check(&mut call, &keys[0]).is_err());
    let chain = upload::Chain {
        signer: signature::Signer::new("", SystemTime::UNIX_EPOCH, ""),
        previous: String::new(),
    };
    if let Ok(upload) = Upload::new(io::Cursor::new(body), &mut call.headers, Some(chain)) {
        assert!(
            upload
                .parts()
                .try_collect::<Vec<_>>()
                .await
                .err()
                .is_none_or(|error| of_upload(&error).is_some())
        );
    }
}
