//! The priorities of files, and the lowest one that is begun at present.

use std::collections::HashMap;

use d7y_types::{FileRef, Priority};
use parking_lot::Mutex;
use tokio::sync::watch;

#[derive(Debug)]
pub struct Priorities {
    of_applications: Mutex<HashMap<String, Priority>>,
    /// Written by whoever watches the load.
    pub least: watch::Sender<Priority>,
}

impl Default for Priorities {
    fn default() -> Self {
        Self { of_applications: Mutex::default(), least: watch::Sender::new(Priority::Low) }
    }
}

impl Priorities {
    /// Replaces those of all applications.
    pub fn set(&self, of_applications: impl Iterator<Item = (String, Priority)>) {
        *self.of_applications.lock() = of_applications.collect();
    }

    /// The priority that is asked for, or that of the file's application where none is.
    pub fn of(&self, file: &FileRef, asked: Priority) -> Priority {
        match asked {
            Priority::Normal => self.of_applications.lock().get(&file.application).copied().unwrap_or(asked),
            Priority::Low | Priority::High => asked,
        }
    }
}
