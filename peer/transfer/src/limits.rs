//! The settings of a server.

use std::time::Duration;

use d7y_memory::MemoryBudget;

use crate::throttle::Throttle;

#[derive(Debug, Clone)]
pub struct ServerLimits {
    /// Connections served at once; more are closed at accept.
    pub connections: usize,
    /// The same of one address, and of one certified name: behind an address may be a whole rack, and one that is hostile leaves room for the others.
    pub of_one_address: usize,
    /// A client that has greeted and asks for nothing for this long is cut off. Further openings must also begin within this time of the handshake.
    pub first_request: Duration,
    /// A client that says nothing at all for this long after connecting is cut off.
    pub hello: Duration,
    /// A client that takes no byte of what it asked for, or says nothing while a piece waits for credit, for this long is cut off.
    pub stall: Duration,
    pub upload: Throttle,
    /// Batches reserve from it, and are read ahead only while it has room.
    pub memory: MemoryBudget,
    /// Let the kernel encrypt, where it can, so that frames are sent with `sendfile` as on plaintext connections.
    pub kernel_tls: bool,
}

impl Default for ServerLimits {
    fn default() -> Self {
        Self {
            connections: 4096,
            of_one_address: 1024,
            first_request: Duration::from_secs(30),
            hello: Duration::from_secs(5),
            stall: Duration::from_secs(60),
            upload: Throttle::default(),
            memory: MemoryBudget::default(),
            kernel_tls: false,
        }
    }
}
