//! The verdict on each answer of a registry. [`TABLE`] states it, once for all requests.
//!
//! A mirror is left at its first failure, whatever that was: the verdicts are those on the last host that can be asked. Should that one not
//! be reached, [`Route`](crate::registry::route::Route) comes back to the mirrors.

use http::StatusCode;

use crate::error::{OriginError, ProtocolFault, RedirectFault, TreeFault};

/// The server in the chain that gave an answer: a 401 or 404 means something different from each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Speaker {
    Registry,
    TokenService,
    /// The host that the registry redirected to.
    Storage,
}

/// Kinds of answers that are not the bytes that were asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// 401 or 403 to a credential or token that was good before.
    KeptRefused,
    /// 401 to a token that its service has just made.
    TokenRefused,
    /// 401 to a password, or to nobody who is logged in.
    LoginRefused,
    Forbidden,
    NotFound,
    RateLimited,
    RequestTimeout,
    ClientError,
    ServerError,
    /// A success or redirect status that fits no answer to the request.
    OddStatus,
    /// Another part than was asked for.
    WrongRange,
    /// Compressed in transit by an encoding that is not undone here.
    Encoded,
    TooLong,
    /// A body that ends, or says that it will end, before the blob does.
    Short,
    /// The whole blob instead of its rest, so often that it would be read over and over.
    IgnoresRange,
    RedirectLoop,
    RedirectNowhere,
    RedirectDowngrade,
    UnsafeRealm,
    NoToken,
    /// No connection.
    Unreachable,
    /// No head, or no further bytes, for too long.
    Silent,
    Tls,
}

/// The action to take on an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Ask again from the byte reached, after a pause that grows; `retry.attempts` times without progress.
    Again,
    /// The same with a token that is made anew, of credentials that are read anew; [`FEW`] times.
    Renew,
    /// Ask the registry again, so that a redirect is resolved anew; [`FEW`] times, then the answer is believed.
    Resolve,
    /// The next host of this layer; none left: the read fails with this answer.
    NextHost,
}

/// Attempts without progress at what may be a bad reply, but may as well be the truth.
pub(crate) const FEW: u32 = 3;

/// One line of the table: the first that names speaker and answer holds.
#[derive(Debug)]
pub struct Row {
    pub speakers: &'static [Speaker],
    pub answer: Answer,
    pub verdict: Verdict,
    pub why: &'static str,
}

const ALL: &[Speaker] = &[Speaker::Registry, Speaker::TokenService, Speaker::Storage];
const REGISTRY: &[Speaker] = &[Speaker::Registry];
const SERVICES: &[Speaker] = &[Speaker::Registry, Speaker::TokenService];
const TOKEN: &[Speaker] = &[Speaker::TokenService];
const STORAGE: &[Speaker] = &[Speaker::Storage];

const fn row(speakers: &'static [Speaker], answer: Answer, verdict: Verdict, why: &'static str) -> Row {
    Row { speakers, answer, verdict, why }
}

pub const TABLE: &[Row] = &[
    row(
        REGISTRY,
        Answer::KeptRefused,
        Verdict::Renew,
        "the cached token has expired; the credentials file may have changed",
    ),
    row(
        REGISTRY,
        Answer::TokenRefused,
        Verdict::Renew,
        "registry replicas receive new keys late, and clocks differ",
    ),
    row(SERVICES, Answer::LoginRefused, Verdict::NextHost, "repeating a wrong password can lock the account"),
    row(SERVICES, Answer::Forbidden, Verdict::NextHost, "the credentials for another host may have access"),
    row(SERVICES, Answer::NotFound, Verdict::NextHost, "this host does not have the content"),
    row(
        ALL,
        Answer::RateLimited,
        Verdict::Again,
        "waits for Retry-After, which applies to all requests for the repository",
    ),
    row(ALL, Answer::RequestTimeout, Verdict::Again, "the server is busy"),
    row(ALL, Answer::ServerError, Verdict::Again, "the server is restarting or busy"),
    row(STORAGE, Answer::LoginRefused, Verdict::Resolve, "the signed URL has expired"),
    row(STORAGE, Answer::Forbidden, Verdict::Resolve, "the signed URL has expired"),
    row(STORAGE, Answer::NotFound, Verdict::Resolve, "a replica or cache may be out of date"),
    row(STORAGE, Answer::ClientError, Verdict::Resolve, "S3 answers an expired URL with 400"),
    row(SERVICES, Answer::ClientError, Verdict::NextHost, "repeating the request would get the same error"),
    row(ALL, Answer::OddStatus, Verdict::Resolve, "a proxy may have sent it; a new connection may avoid it"),
    row(ALL, Answer::WrongRange, Verdict::Resolve, "an intermediate cache returned the wrong range"),
    row(ALL, Answer::Encoded, Verdict::Resolve, "a proxy may have added an encoding other than gzip"),
    row(ALL, Answer::TooLong, Verdict::Resolve, "the response may be damaged, so it is requested again"),
    row(ALL, Answer::Short, Verdict::Again, "the connection broke; the read resumes at its offset"),
    row(ALL, Answer::IgnoresRange, Verdict::NextHost, "every read would download the blob again"),
    row(ALL, Answer::RedirectLoop, Verdict::NextHost, "another attempt would follow the same redirects"),
    row(ALL, Answer::RedirectNowhere, Verdict::NextHost, "the redirect has no usable URL"),
    row(
        ALL,
        Answer::RedirectDowngrade,
        Verdict::NextHost,
        "a redirect from https to http would expose the data",
    ),
    row(ALL, Answer::UnsafeRealm, Verdict::NextHost, "passwords are sent only over https"),
    row(TOKEN, Answer::NoToken, Verdict::Resolve, "the response was truncated or damaged"),
    row(ALL, Answer::Unreachable, Verdict::Again, "the server or the network may recover"),
    row(ALL, Answer::Silent, Verdict::Again, "a new connection is often faster"),
    row(ALL, Answer::Tls, Verdict::NextHost, "a retry does not fix a certificate error"),
];

/// The verdict that [`TABLE`] gives; [`Verdict::NextHost`] when no row matches.
pub fn verdict(speaker: Speaker, answer: Answer) -> Verdict {
    let row = TABLE.iter().find(|row| row.answer == answer && row.speakers.contains(&speaker));
    row.map_or(Verdict::NextHost, |row| row.verdict)
}

impl Answer {
    /// Of an error status; 401 and 403 of credentials that were kept, and of fresh tokens, are told apart where they
    /// are sent.
    pub(crate) fn of_status(status: StatusCode) -> Self {
        match status.as_u16() {
            401 => Self::LoginRefused,
            403 => Self::Forbidden,
            404 => Self::NotFound,
            408 | 425 => Self::RequestTimeout,
            429 => Self::RateLimited,
            400..=499 => Self::ClientError,
            500..=599 => Self::ServerError,
            _ => Self::OddStatus,
        }
    }
}

impl OriginError {
    /// The verdict on this error; `None` when no host was asked.
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        let (speaker, answer) = match self {
            Self::Unauthorized { answer, .. } => (Speaker::Registry, *answer),
            Self::NotFound { .. } | Self::NoImage { .. } => (Speaker::Registry, Answer::NotFound),
            Self::RateLimited { .. } | Self::FileRateLimited { .. } => {
                (Speaker::Registry, Answer::RateLimited)
            }
            Self::Refused { speaker, status, .. } => (*speaker, Answer::of_status(*status)),
            Self::Truncated { .. } => (Speaker::Storage, Answer::Short),
            Self::TooLong { .. } => (Speaker::Storage, Answer::TooLong),
            Self::Timeout { .. } => (Speaker::Storage, Answer::Silent),
            Self::Connect { .. } => (Speaker::Storage, Answer::Unreachable),
            Self::Tls { .. } => (Speaker::Storage, Answer::Tls),
            Self::Redirect { fault, .. } => (Speaker::Storage, fault.answer()),
            Self::Protocol { fault, .. } => fault.answer(),
            Self::NoFile { .. } => (Speaker::Registry, Answer::NotFound),
            Self::NoAccess { .. } => (Speaker::Registry, Answer::Forbidden),
            Self::Address { .. } | Self::Credentials { .. } | Self::Name(_) | Self::BeyondEnd { .. } => {
                return None;
            }
            Self::Tree { fault: TreeFault::Passing, .. } => (Speaker::Storage, Answer::ServerError),
            Self::Changed { .. } | Self::NotResumable { .. } | Self::Url(_) | Self::Tree { .. } => {
                return None;
            }
        };
        Some(verdict(speaker, answer))
    }

    /// True when the same request may succeed a little later without anybody changing anything.
    pub fn is_transient(&self) -> bool {
        matches!(self.verdict(), Some(Verdict::Again | Verdict::Renew | Verdict::Resolve))
    }
}

impl RedirectFault {
    fn answer(self) -> Answer {
        match self {
            Self::TooMany | Self::FileLimit(_) => Answer::RedirectLoop,
            Self::Downgrade => Answer::RedirectDowngrade,
            Self::Location | Self::Credentials => Answer::RedirectNowhere,
        }
    }
}

impl ProtocolFault {
    fn answer(&self) -> (Speaker, Answer) {
        match self {
            Self::Realm => (Speaker::TokenService, Answer::UnsafeRealm),
            Self::Token => (Speaker::TokenService, Answer::NoToken),
            Self::ContentRange => (Speaker::Storage, Answer::WrongRange),
            Self::ContentEncoding => (Speaker::Storage, Answer::Encoded),
            Self::IgnoresRange => (Speaker::Storage, Answer::IgnoresRange),
            Self::Status(_) | Self::RepeatedPage => (Speaker::Storage, Answer::OddStatus),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_answer_has_two_verdicts() {
        for (at, row) in TABLE.iter().enumerate() {
            for speaker in row.speakers {
                let clash = TABLE[..at]
                    .iter()
                    .find(|other| other.answer == row.answer && other.speakers.contains(speaker));
                assert!(clash.is_none(), "{row:?} and {clash:?}");
                assert_eq!(verdict(*speaker, row.answer), row.verdict);
            }
        }
    }
}
