//! Records Events.

use std::time::SystemTime;

use serde_json::{Value, json};

use crate::{Client, Error};

/// Kubernetes allows 1 KiB in the note of an Event.
const MAX_MESSAGE_CHARS: usize = 1000;

impl Client {
    /// `kind` is `Normal` or `Warning`, and the reason gets the prefix `D7y`. `host` is the reporting Node, and may be empty.
    pub async fn record_event(
        &self,
        object: &Value,
        host: &str,
        (kind, reason): (&str, &str),
        message: &str,
    ) -> Result<(), Error> {
        // Events of objects without a namespace belong in `default`.
        let path = format!("/api/v1/namespaces/{}/events", object["namespace"].as_str().unwrap_or("default"));
        let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        let event = json!({
            "metadata": { "generateName": "d7y-" },
            "involvedObject": object,
            "source": { "component": "d7y", "host": host },
            "type": kind,
            "reason": format!("D7y{reason}"),
            "message": message.chars().take(MAX_MESSAGE_CHARS).collect::<String>(),
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        });
        self.create(&path, &event).await.map(drop)
    }
}
