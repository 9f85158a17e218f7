use anyhow::Result;
use clap::ValueEnum;
use serde::Serialize;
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

impl Output {
    /// `value` is for programs, `text` for people.
    pub fn print(self, value: &impl Serialize, text: &str) -> Result<()> {
        match self {
            Self::Text => print!("{text}"),
            Self::Json => println!("{}", serde_json::to_string_pretty(value)?),
        }
        Ok(())
    }
}

impl Form {
    /// `value` is for programs, `text` for people.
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
        print!("{text}");
        Ok(())
    }
}
