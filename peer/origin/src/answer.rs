//! The verdict on each answer of a registry. [`TABLE`] states it, once for all requests; docs/registries.md shows it.
//!
//! A mirror is left at its first failure, whatever that was: the verdicts are those on the last host that can be asked. Should that one not
//! be reached, [`Route`](crate::route::Route) comes back to the mirrors.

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
    /// No head, no further bytes, or a drip, for too long.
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
    row(REGISTRY, Answer::KeptRefused, Verdict::Renew, "it has expired; the file may hold a newer one"),
    row(REGISTRY, Answer::TokenRefused, Verdict::Renew, "replicas learn of keys late, and clocks differ"),
    row(SERVICES, Answer::LoginRefused, Verdict::NextHost, "a wrong password sent twice locks an account"),
    row(SERVICES, Answer::Forbidden, Verdict::NextHost, "these credentials may not; another host's may"),
    row(SERVICES, Answer::NotFound, Verdict::NextHost, "it is not there"),
    row(
        ALL,
        Answer::RateLimited,
        Verdict::Again,
        "after Retry-After, which holds for all requests to the host",
    ),
    row(ALL, Answer::RequestTimeout, Verdict::Again, "the other side is busy"),
    row(ALL, Answer::ServerError, Verdict::Again, "the other side is restarted or busy"),
    row(STORAGE, Answer::LoginRefused, Verdict::Resolve, "the signed URL has expired"),
    row(STORAGE, Answer::Forbidden, Verdict::Resolve, "the signed URL has expired"),
    row(STORAGE, Answer::NotFound, Verdict::Resolve, "a replica or a cache that lags behind"),
    row(STORAGE, Answer::ClientError, Verdict::Resolve, "S3 answers an expired URL with 400"),
    row(SERVICES, Answer::ClientError, Verdict::NextHost, "the same request gets the same answer"),
    row(ALL, Answer::OddStatus, Verdict::Resolve, "a proxy on the way; another connection may pass by it"),
    row(ALL, Answer::WrongRange, Verdict::Resolve, "a cache on the way has mixed up its pieces"),
    row(ALL, Answer::Encoded, Verdict::Resolve, "gzip is undone; of other encodings none was accepted"),
    row(ALL, Answer::TooLong, Verdict::Resolve, "a bad reply, or a manifest that lies: the third tells"),
    row(ALL, Answer::Short, Verdict::Again, "the connection broke; it goes on where it stood"),
    row(ALL, Answer::IgnoresRange, Verdict::NextHost, "the blob would be read over and over"),
    row(ALL, Answer::RedirectLoop, Verdict::Resolve, "a registry that is being moved"),
    row(ALL, Answer::RedirectNowhere, Verdict::NextHost, "no URL that may be followed"),
    row(ALL, Answer::RedirectDowngrade, Verdict::NextHost, "from https to http bytes would be open to all"),
    row(ALL, Answer::UnsafeRealm, Verdict::NextHost, "the password is shown to nobody but over https"),
    row(TOKEN, Answer::NoToken, Verdict::Resolve, "a cut or damaged answer"),
    row(ALL, Answer::Unreachable, Verdict::Again, "the other side is restarted, or the network is"),
    row(ALL, Answer::Silent, Verdict::Again, "another connection often is faster"),
    row(ALL, Answer::Tls, Verdict::NextHost, "certificates do not mend themselves"),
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
            Self::RateLimited { .. } => (Speaker::Registry, Answer::RateLimited),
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
            Self::Changed { .. } | Self::Url(_) | Self::Tree { .. } => return None,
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
            Self::TooMany => Answer::RedirectLoop,
            Self::Downgrade => Answer::RedirectDowngrade,
            Self::Location => Answer::RedirectNowhere,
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
            Self::Status(_) => (Speaker::Storage, Answer::OddStatus),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// docs/registries.md has a line for each row, and no other.
    #[test]
    fn the_table_stands_in_the_documentation() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/registries.md");
        let page = std::fs::read_to_string(page).unwrap();
        let shown = page.lines().filter(|line| line.starts_with("| ") && line.contains(" `"));
        let rows = TABLE.iter().map(|Row { speakers, answer, verdict, why }| {
            let who = if speakers.len() == ALL.len() {
                "all".to_owned()
            } else {
                speakers.iter().map(|speaker| format!("{speaker:?}")).collect::<Vec<_>>().join(", ")
            };
            format!("| {who} | `{answer:?}` | `{verdict:?}` | {why} |")
        });
        assert_eq!(shown.collect::<Vec<_>>(), rows.collect::<Vec<_>>());
    }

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
