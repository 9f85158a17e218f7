//! The part of a blob or file that a request asks for.

use d7y_types::ByteRange;
use http::header::RANGE;
use http::{HeaderMap, HeaderValue, Method};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Want {
    /// No bytes, only a check that the content exists and may be read.
    Head,
    /// From this byte to the end.
    From(u64),
    /// As `From`, for a server that refuses a range without an end.
    Rest(ByteRange),
    /// A range that is streamed.
    Section(ByteRange),
    /// A `Section` from storage, and `From` its first byte from any other server.
    First(ByteRange),
    /// A range that is read into memory. A server that is no storage gets few of them at once.
    Part(ByteRange),
}

impl Want {
    /// The request for one server in a chain of redirects.
    pub fn at(self, is_storage: bool) -> Self {
        match self {
            Self::First(range) if is_storage => Self::Section(range),
            Self::First(range) => Self::From(range.offset),
            other => other,
        }
    }

    pub fn method(self) -> Method {
        if self == Self::Head { Method::HEAD } else { Method::GET }
    }

    pub fn headers(self) -> HeaderMap {
        let range = match self {
            Self::Head | Self::From(0) => return HeaderMap::new(),
            Self::From(offset) => format!("bytes={offset}-"),
            Self::Rest(range) | Self::Section(range) | Self::First(range) | Self::Part(range) => {
                format!("bytes={}-{}", range.offset, range.end().saturating_sub(1))
            }
        };
        HeaderMap::from_iter([(RANGE, HeaderValue::try_from(range).expect("digits fit in a header"))])
    }
}
