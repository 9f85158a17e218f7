//! The events of one watch request, each of which is a line of JSON.

use std::io;

use d7y_chassis::http_client::Response;
use serde_json::Value;

use crate::error::Error;

/// etcd stores objects of up to 1.5 MiB, and their JSON is larger.
const MAX_EVENT_BYTES: usize = 4 << 20;

/// An open watch.
pub struct Watch {
    response: Response,
    /// Received bytes that are not part of a returned event yet.
    unread: Vec<u8>,
}

impl Watch {
    pub(crate) fn new(response: Response) -> Self {
        Self { response, unread: Vec::new() }
    }

    /// Returns the next event, which has a `type` and an `object`, or `None` when the server has ended the watch.
    ///
    /// It has no deadline. Drop the watch after an error or a cancelled call.
    pub async fn next(&mut self) -> Result<Option<Value>, Error> {
        self.read_event().await.map_err(Error::Unreachable)
    }

    async fn read_event(&mut self) -> io::Result<Option<Value>> {
        let mut searched = 0;
        loop {
            if let Some(offset) = self.unread[searched..].iter().position(|byte| *byte == b'\n') {
                let line: Vec<_> = self.unread.drain(..=searched + offset).collect();
                return Ok(Some(serde_json::from_slice(&line)?));
            }
            searched = self.unread.len();
            if searched > MAX_EVENT_BYTES {
                return Err(io::Error::other("an event of its watch is too large"));
            }
            if !self.response.read_part(&mut self.unread).await? {
                return Ok(None);
            }
        }
    }
}
