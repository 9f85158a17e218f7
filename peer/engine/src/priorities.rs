//! The priorities of files, and the lowest one that is begun at present.

use std::collections::HashMap;

use d7y_types::{FileRef, Lane, Mentions, Priority};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Of a name that a client has chosen.
const MAX_SHOWN_CHARS: usize = 64;
pub const SHED: &str =
    "this node's CPU is overloaded, so new downloads of this priority are paused (shedding.delay)";

#[derive(Debug)]
pub struct Priorities {
    of_applications: Mutex<HashMap<String, Priority>>,
    unknown: Mentions,
    /// Written by whoever watches the load.
    pub least: watch::Sender<Priority>,
}

impl Default for Priorities {
    fn default() -> Self {
        Self {
            of_applications: Mutex::default(),
            unknown: Mentions::default(),
            least: watch::Sender::new(Priority::Low),
        }
    }
}

impl Priorities {
    /// Replaces those of all applications.
    pub fn set(&self, of_applications: impl Iterator<Item = (String, Priority)>) {
        *self.of_applications.lock() = of_applications.collect();
    }

    /// The sentence for an application that has no limits while others have: one of the two names may be misspelt.
    pub fn unknown(&self, application: &str) -> Option<String> {
        let known = (!application.is_empty()).then(|| self.of_applications.lock())?;
        (!known.is_empty() && !known.contains_key(application)).then(|| {
            let mut names = Vec::from_iter(known.keys().map(String::as_str));
            names.sort_unstable();
            let application: String = application.chars().take(MAX_SHOWN_CHARS).collect();
            format!(
                "no limits apply to the application {application:?}: this peer knows only {}",
                names.join(", ")
            )
        })
    }

    /// The priority that is asked for, or that of the file's application where none is.
    pub fn of(&self, file: &FileRef, asked: Priority) -> Priority {
        if let Some(notice) = self.unknown(&file.application)
            && self.unknown.is_first(&file.application)
        {
            tracing::warn!("{notice}");
        }
        match asked {
            Priority::Normal => self.of_applications.lock().get(&file.application).copied().unwrap_or(asked),
            Priority::Low | Priority::High => asked,
        }
    }
}

/// The lane in which the pieces of a file are asked for.
pub fn lane(priority: Priority) -> Lane {
    match priority {
        Priority::High => Lane::Prefetch,
        Priority::Normal => Lane::Preheat,
        Priority::Low => Lane::Background,
    }
}

/// The same for pieces that stay wanted when their client has gone: they hold up no container's read-ahead.
pub fn unattended_lane(priority: Priority) -> Lane {
    lane(priority).max(Lane::Preheat)
}
