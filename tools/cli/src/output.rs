use std::io::{self, Write};

use anyhow::Result;
use clap::ValueEnum;
use serde_json::Value;

/// For whom a command prints.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    Text,
    Json,
}

/// The same for the answers of a manager.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Text,
    Json,
    Yaml,
}

impl Form {
    /// `value` is for programs, `text` for people. A reader that has seen enough, as `head` has, is no failure.
    pub fn print(self, value: &Value, text: &str) -> Result<()> {
        let text = match self {
            Self::Text => text.to_owned(),
            Self::Json => format!("{value:#}\n"),
            // A token stays on its line.
            Self::Yaml => serde_saphyr::to_string_with_options(
                value,
                serde_saphyr::ser_options! { prefer_block_scalars: false },
            )?,
        };
        match io::stdout().write_all(text.as_bytes()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(()),
        }
    }
}
