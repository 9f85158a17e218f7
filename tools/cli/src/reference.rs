//! The generated reference pages, embedded so that the CLI does not link the manager and the scheduler.
//!
//! The test `the_references_are_up_to_date` generates them from the daemons' types and compares.

use std::process::ExitCode;
use std::sync::LazyLock;

use anyhow::Result;
use serde_json::Value;

pub const CONFIGURATION: &str = include_str!("../../../docs/reference/configuration.md");
pub const METRICS: &str = include_str!("../../../docs/reference/metrics.md");
pub const OPENAPI: &str = include_str!("../../../docs/reference/openapi.json");

pub fn print(page: &str) -> Result<ExitCode> {
    print!("{page}");
    Ok(ExitCode::SUCCESS)
}

/// The OpenAPI document of the manager's REST API.
pub fn openapi() -> &'static Value {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
        serde_json::from_str(OPENAPI).expect("a test compares it with the manager's document")
    });
    &DOCUMENT
}
