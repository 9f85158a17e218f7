//! The time for which a followed parent may say nothing.

use std::time::Duration;

use crate::policy::{SILENT_PARENT, SILENT_READER};

/// What a parent's answers show of its part in an opening. Each answer returns the time within which the next one is due.
#[derive(Debug, Clone, Copy)]
pub struct Silence {
    is_seed: bool,
    follows_another: bool,
}

impl Silence {
    pub fn new(is_seed: bool) -> Self {
        Self { is_seed, follows_another: false }
    }

    /// The parent has said whether it follows another peer. Between two parents it follows none, and says nothing.
    pub fn after_chain(&mut self, follows_another: bool) -> Duration {
        self.follows_another = follows_another;
        SILENT_PARENT
    }

    /// The parent has given any other answer. A seed that follows no peer has thereby shown that it reads the origin.
    pub fn after_answer(self) -> Duration {
        if self.is_seed && !self.follows_another { SILENT_READER } else { SILENT_PARENT }
    }
}
