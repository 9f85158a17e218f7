use std::error::Error;

/// Why content could not be had. The numbers travel between peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum_macros::FromRepr)]
#[repr(u32)]
pub enum FailureCode {
    Internal = 1,
    /// The registry refused the credentials of whoever asked it; another's may do.
    Unauthorized = 2,
    NotFound = 3,
    /// The content is not what it is called: whole replies of the right length with another digest, or the right blob with
    /// another diff id. Proof for whoever built it, a rumour for everybody else.
    Misnamed = 4,
    /// The origin cannot be reached, or the peer cannot take the content on now.
    Unavailable = 5,
    /// The index is signed by a key that the asker does not trust.
    Untrusted = 6,
    /// What the origin sent was bad, again and again: cut, too long, or of another digest.
    BadReply = 7,
    /// d7y does not take such a layer: it breaks a limit, or is an odd tar. containerd may well unpack it.
    NotTaken = 8,
    /// The origin has another layer or file by now than the one whose pieces are known.
    Changed = 9,
    /// The node that was asked neither has the task nor is opening it. Said for no other reason: it is held against its inventory.
    NotHeld = 10,
}

impl FailureCode {
    /// What a newer peer says and this one does not know is `Internal`.
    pub fn from_number(number: u32) -> Self {
        Self::from_repr(number).unwrap_or(Self::Internal)
    }

    /// Whether it is said of the content itself: then it tells more than that somebody could not be asked.
    pub fn is_of_content(self) -> bool {
        matches!(self, Self::BadReply | Self::Misnamed | Self::NotTaken)
    }

    /// Whether the same question to the same origin has the same answer for a good while.
    pub fn is_definite(self) -> bool {
        matches!(self, Self::Unauthorized | Self::NotFound | Self::Misnamed | Self::NotTaken)
    }
}

/// Why content could not be had, for all who wait for it: hence text instead of sources.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct OpenFailure {
    pub code: FailureCode,
    pub message: String,
    /// The origin was reached and is sick: it may give the same a moment later.
    pub passing: bool,
    /// The origin has answered this peer with 429, so it would refuse other clients on this host too.
    pub is_rate_limited: bool,
}

impl OpenFailure {
    pub fn new(code: FailureCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), passing: false, is_rate_limited: false }
    }

    pub fn internal(error: &(dyn Error + 'static)) -> Self {
        Self::new(FailureCode::Internal, chain(error))
    }
}

/// An error and all its causes in one line.
pub fn chain(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |error| (**error).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_survive_the_wire_and_unknown_ones_are_internal() {
        for number in 1..=10 {
            assert_eq!(FailureCode::from_number(number) as u32, number);
        }
        assert_eq!(FailureCode::from_number(99), FailureCode::Internal);
    }
}
