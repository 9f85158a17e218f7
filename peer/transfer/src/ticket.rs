//! Tickets: the proof that a client knows a key, good on one connection alone (`docs/adr/0006`).

use std::fmt;

use d7y_types::TaskId;
use serde::{Deserialize, Serialize};

/// A secret of those who may have a task. It never travels.
#[derive(Clone, Copy)]
pub struct AccessKey(pub [u8; 32]);

/// Keyed BLAKE3 of a task and a [`Channel`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket(pub [u8; 32]);

/// The name of a connection, the same at both of its ends: of its TLS exporter value and the ids of both peers. Without TLS, of the ids alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Channel([u8; 32]);

/// The TLS exporter value of a wire; zeros without TLS.
pub(crate) struct Exporter(pub [u8; 32]);

impl AccessKey {
    pub fn ticket(&self, task: TaskId, channel: Channel) -> Ticket {
        Ticket(blake3::keyed_hash(&self.0, &[task.0, channel.0].concat()).into())
    }

    /// Compares in constant time.
    pub fn has_made(&self, ticket: Ticket, task: TaskId, channel: Channel) -> bool {
        blake3::Hash::from(self.ticket(task, channel).0) == ticket.0
    }
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

impl Channel {
    /// The secret with which a client joins another connection to this one.
    pub(crate) fn proof(&self) -> [u8; 32] {
        blake3::derive_key("d7y 2027-01-01 join of the piece protocol", &self.0)
    }

    /// Compares in constant time.
    pub(crate) fn is(&self, proof: &[u8]) -> bool {
        blake3::Hash::from(self.proof()) == *proof
    }
}

impl Exporter {
    pub fn between(&self, client: &str, server: &str) -> Channel {
        let mut hasher = blake3::Hasher::new_derive_key("d7y 2026-12-26 channel of the piece protocol");
        hasher.update(&self.0).update(&(client.len() as u64).to_le_bytes());
        Channel(hasher.update(client.as_bytes()).update(server.as_bytes()).finalize().into())
    }
}

#[cfg(test)]
mod tests {
    use d7y_types::Sha256Digest;

    use super::*;

    #[test]
    fn a_ticket_is_of_one_key_task_connection_and_pair_of_peers() {
        let (key, task, tls) = (AccessKey([1; 32]), Sha256Digest([2; 32]), Exporter([3; 32]));
        let channel = tls.between("alice", "seed");
        let ticket = key.ticket(task, channel);
        assert!(key.has_made(ticket, task, channel));
        assert!(!AccessKey([9; 32]).has_made(ticket, task, channel));
        assert!(!key.has_made(ticket, Sha256Digest([9; 32]), channel));
        let others = [("bob", "seed"), ("alice", "bob"), ("seed", "alice"), ("alices", "eed")];
        let others = others.map(|(client, server)| tls.between(client, server));
        for other in others.into_iter().chain([Exporter([9; 32]).between("alice", "seed")]) {
            assert!(!key.has_made(ticket, task, other));
        }
    }
}
