//! The limits of a seed that gets a layer through the nodes, because it cannot read the registry.

use std::time::Duration;

/// The time for which a seed asks nodes first, once it has needed one for a repository. It then tries the registry again.
pub const NEEDED_FOR: Duration = Duration::from_secs(600);
/// The same if the registry was unreachable, but finding that out was quick. It may only have restarted.
pub const BRIEFLY_NEEDED_FOR: Duration = Duration::from_secs(20);
/// A connection that takes longer to fail is probably dropped by a firewall. It is also the limit for opening a lent URL.
pub const SLOW_FAILURE: Duration = Duration::from_secs(5);
/// The time that the seed's own read gets after a failed connection, for a retry or for the registry's other port.
pub const RECONNECT_TIME: Duration = Duration::from_millis(500);
/// The requests to nodes in a row that may bring no byte. Each may cost the registry a request.
pub const MAX_ATTEMPTS: usize = 3;
/// The time for which a node reports a repository that was not shared, unless a peer sends one of its layers earlier.
pub const UNSHARED_FOR: Duration = Duration::from_secs(24 * 3600);
