use std::time::Duration;

use axum::Json;
use axum::response::{IntoResponse, Response};
use d7y_manager_db::DbError;
use http::{HeaderValue, StatusCode, header};
use schemars::JsonSchema;
use serde::Serialize;

use crate::auth::pace::TooOften;
use crate::channels::chain;
use crate::identity::IdentityError;

pub(super) const PROBLEM: &str = "application/problem+json";

/// The body of every error response (RFC 9457).
#[derive(Serialize, JsonSchema)]
pub(super) struct ProblemDetails<'a> {
    /// The HTTP status as text.
    title: &'a str,
    status: u16,
    /// What went wrong, and what to do.
    detail: &'a str,
    /// A copy of `detail`, for Dragonfly's clients.
    message: &'a str,
    /// The dotted key of the field or parameter that was refused, if the error is about one.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<&'a str>,
}

/// Why a request was not done: one sentence for whoever sent it.
#[derive(Debug)]
pub(super) struct ApiError {
    status: StatusCode,
    message: String,
    field: Option<String>,
    retry_after: Option<Duration>,
}

impl ApiError {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), field: None, retry_after: None }
    }

    /// Names the request's field that is at fault, so that a form can point to its input.
    pub fn about(self, field: &str) -> Self {
        Self { field: Some(field.to_owned()).filter(|field| !field.is_empty()), ..self }
    }

    /// Says how long to stay away, in whole seconds.
    pub fn retry_after(self, wait: Duration) -> Self {
        Self { retry_after: Some(wait), ..self }
    }

    pub fn bad(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub fn missing(noun: &str, id: i64) -> Self {
        Self::not_found(format!("there is no {noun} {id}"))
    }

    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    pub fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub fn unauthorized(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, message)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let (title, detail) = (self.status.canonical_reason().unwrap_or_default(), &*self.message);
        let (status, field) = (self.status.as_u16(), self.field.as_deref());
        let problem = ProblemDetails { title, status, detail, message: detail, field };
        let mut response = (self.status, [(header::CONTENT_TYPE, PROBLEM)], Json(problem)).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            let challenge = HeaderValue::from_static(r#"Basic realm="d7y", charset="UTF-8""#);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        if let Some(wait) = self.retry_after {
            let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
            response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
        }
        response
    }
}

/// Gives the refusals of axum itself the form of all others. Their text is dropped, because it may repeat a part of the request.
pub(super) async fn as_problem(answer: Response) -> Response {
    let is_problem = answer.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == PROBLEM);
    if answer.status() < StatusCode::BAD_REQUEST || is_problem {
        return answer;
    }
    let (mut head, _) = answer.into_parts();
    let said = "the API does not support this request; see /api/v1/openapi.json";
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(PROBLEM));
    let body = ApiError::new(head.status, said).into_response().into_body();
    Response::from_parts(head, body)
}

impl From<DbError> for ApiError {
    fn from(error: DbError) -> Self {
        match error {
            DbError::Taken | DbError::LastRoot | DbError::RoleInUse(_) | DbError::TooMany(_) => {
                Self::new(StatusCode::CONFLICT, error.to_string())
            }
            DbError::NoRole => Self::new(StatusCode::UNPROCESSABLE_ENTITY, error.to_string()),
            DbError::Changed => Self::new(StatusCode::PRECONDITION_FAILED, error.to_string()),
            DbError::Revoked => Self::new(StatusCode::UNAUTHORIZED, error.to_string()),
            DbError::Unfit(_) => Self::bad(error.to_string()),
            // The pulse has it in the log, once.
            DbError::Unavailable(..) => Self::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
                .retry_after(Duration::from_secs(5)),
            DbError::Statement(_) => Self {
                status: StatusCode::SERVICE_UNAVAILABLE,
                message: error.to_string(),
                ..internal(&error)
            },
            other => internal(&other),
        }
    }
}

impl From<TooOften> for ApiError {
    fn from(TooOften(wait): TooOften) -> Self {
        let problem = "this user has sent too many requests; try again in a second";
        Self::new(StatusCode::TOO_MANY_REQUESTS, problem).retry_after(wait)
    }
}

impl From<IdentityError> for ApiError {
    fn from(error: IdentityError) -> Self {
        match error {
            IdentityError::Busy => Self::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
                .retry_after(Duration::from_secs(1)),
            other => internal(&other),
        }
    }
}

/// Refuses a request whose `field` has this problem, unless the field is valid.
pub(super) fn require(is_valid: bool, field: &str, problem: &str) -> Result<(), ApiError> {
    if is_valid { Ok(()) } else { Err(ApiError::bad(problem).about(field)) }
}

pub(super) fn internal(error: &dyn std::error::Error) -> ApiError {
    tracing::error!("a request failed: {}", chain(error));
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "the manager failed; see its log")
}
