//! The settings of a server.

use std::time::Duration;

use d7y_memory::MemoryBudget;
use tokio_util::sync::CancellationToken;

use crate::provider::UnderWay;
use crate::throttle::Throttle;

/// The end of a server, in two steps.
#[derive(Clone)]
pub struct Stop {
    /// No connection is accepted from now on. Those that there are go on.
    pub closing: CancellationToken,
    /// Requests from now on are not answered; answers to earlier ones are written, and each connection ends.
    pub stopping: CancellationToken,
    /// Dropped once all that was asked for before `closing` has been handed to the sockets. Pieces that still wait for the upload rate of
    /// their task do not count: those left at `stopping` are not sent.
    pub under_way: UnderWay,
}

#[derive(Debug, Clone)]
pub struct ServerLimits {
    /// Connections served at once; more are closed at accept.
    pub connections: usize,
    /// The same of one address, and of one certified name: behind an address may be a whole rack, and one that is hostile leaves room for the others.
    pub of_one_address: usize,
    /// A client that has greeted and asks for nothing for this long is cut off.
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
