//! The gateway's own refusals, with S3's codes (S3 API reference, "Error responses").

use http::StatusCode;

use crate::endpoints::web::{self, WebAnswer};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    AccessDenied,
    AuthorizationHeaderMalformed,
    IncompleteBody,
    InvalidAccessKeyId,
    InvalidArgument,
    InvalidBucketName,
    KeyTooLongError,
    MissingContentLength,
    NoSuchBucket,
    NotImplemented,
    RequestTimeTooSkewed,
    RequestTimeout,
    ServiceUnavailable,
    SignatureDoesNotMatch,
    XAmzContentSHA256Mismatch,
}

/// The message is ours alone, and so needs no escaping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{1}")]
pub struct S3Error(pub Code, pub &'static str);

impl S3Error {
    pub fn unless(self, holds: bool) -> Result<(), Self> {
        if holds { Ok(()) } else { Err(self) }
    }

    pub fn answer(self) -> WebAnswer {
        let Self(code, message) = self;
        let status = match code {
            Code::AccessDenied
            | Code::InvalidAccessKeyId
            | Code::RequestTimeTooSkewed
            | Code::SignatureDoesNotMatch => StatusCode::FORBIDDEN,
            Code::MissingContentLength => StatusCode::LENGTH_REQUIRED,
            Code::NoSuchBucket => StatusCode::NOT_FOUND,
            Code::NotImplemented => StatusCode::NOT_IMPLEMENTED,
            Code::ServiceUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::BAD_REQUEST,
        };
        xml(status, &format!("<Error><Code>{code:?}</Code><Message>d7y: {message}</Message></Error>"))
    }
}

pub fn xml(status: StatusCode, root: &str) -> WebAnswer {
    web::typed(status, "application/xml", format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{root}"))
}
