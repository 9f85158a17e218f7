//! A seed's requests for the blob of a layer, and the answers. `supply` carries them over a connection.

use bytes::Bytes;
use d7y_types::ByteRange;
use tokio::sync::mpsc;

/// The entries of each queue between a connection and its provider: the two of a feed, and that of a supplier's answer.
pub(crate) const QUEUED: usize = 32;

/// A seed's request for a range of the opened layer's blob. An empty range cancels the last request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SupplyRequest {
    pub range: ByteRange,
    /// The client may answer with the URL to which the registry redirects it.
    pub accepts_url: bool,
    /// The node should read the whole blob from the registry itself. It then lends no URL. Older nodes still use their mirrors.
    pub skips_mirrors: bool,
}

/// A part of the answer.
pub enum Supplied {
    Bytes(Bytes),
    Url(String),
    Failed(String),
}

pub(crate) type Requests = mpsc::Receiver<(SupplyRequest, mpsc::Sender<Supplied>)>;

/// The server's handle on a client that has offered to supply the blob.
#[derive(Debug, Clone)]
pub struct Supplier(pub(crate) mpsc::Sender<(SupplyRequest, mpsc::Sender<Supplied>)>);

impl Supplier {
    /// The answer ends early if the client leaves. Dropping it cancels the request.
    pub async fn request(&self, wanted: SupplyRequest) -> mpsc::Receiver<Supplied> {
        let (send, answer) = mpsc::channel(QUEUED);
        let _ = self.0.send((wanted, send)).await;
        answer
    }

    pub fn is(&self, other: &Self) -> bool {
        self.0.same_channel(&other.0)
    }

    pub fn is_gone(&self) -> bool {
        self.0.is_closed()
    }
}
