use anyhow::Result;
use serde_json::Value;

/// The form in which `d7y preheat` prints.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Printed {
    Text,
    Json,
    Yaml,
}

impl Printed {
    /// `value` is for programs, `text` for people.
    pub fn print(self, value: &Value, text: &str) -> Result<()> {
        match self {
            Self::Text => print!("{text}"),
            Self::Json => println!("{value:#}"),
            Self::Yaml => print!("{}", serde_saphyr::to_string(value)?),
        }
        Ok(())
    }
}
