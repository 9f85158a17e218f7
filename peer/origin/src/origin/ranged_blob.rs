//! Opens a registry's blob as a [`BodyStream`]. Ranges go to the URL that the registry redirected to, and cost the registry nothing then.

use d7y_types::{ByteRange, LayerRef};
use url::Url;

use crate::error::OriginError;
use crate::net::Want;
use crate::origin::Origin;
use crate::read::ranged::{BodyStream, RangeUse, Ranged, Response};
use crate::registry::blob::{BlobStream, Start};
use crate::registry::{Capability, Object, ObjectAsk, Target};

/// A blob whose first response has begun.
pub struct RangedBlob {
    parts: BodyStream,
    lacks_ranges: bool,
}

impl RangedBlob {
    /// Starts to read the blob at `offset`, from storage over as many connections as help. A fixed number of `connections` applies to
    /// any registry. Without storage, the download waits while three others of its image are running.
    ///
    /// # Errors
    /// As [`Origin::open_blob`].
    pub async fn open(
        origin: &Origin,
        layer: &LayerRef,
        offset: u64,
        connections: Option<usize>,
    ) -> Result<Self, OriginError> {
        Self::open_with(origin, layer, offset, connections, None).await
    }

    /// The same from a `url` that [`Self::location`] has returned on another peer. The registry gets no request.
    ///
    /// # Errors
    /// The URL is invalid, or its first request fails.
    pub async fn open_at(
        origin: &Origin,
        layer: &LayerRef,
        url: &str,
        offset: u64,
        connections: Option<usize>,
    ) -> Result<Self, OriginError> {
        let is_plain = |url: &Url| ["http", "https"].contains(&url.scheme()) && url.username().is_empty();
        let url =
            Url::parse(url).ok().filter(is_plain).ok_or_else(|| OriginError::Url("a lent URL".into()))?;
        Self::open_with(origin, layer, offset, connections, Some(url)).await
    }

    /// The URL to which the registry redirects this peer for the blob, if it needs no login. It is usually signed, and opens only that blob.
    ///
    /// # Errors
    /// As [`Origin::open_blob`].
    pub async fn location(origin: &Origin, layer: &LayerRef) -> Result<Option<String>, OriginError> {
        let route = origin.route(&layer.registry, &layer.repository, Capability::Pull).await?;
        let ask = ObjectAsk { object: Object::Blob(layer.digest), want: Want::Part(ByteRange::new(0, 1)) };
        let locate = async |target: Target<'_>, retry_policy: &mut _| {
            let url = origin.fetcher.get(target, ask, retry_policy).await?.url;
            // The login has followed a redirect within the registry's host, and may be needed there.
            let is_open = !target.endpoint.owns(&url)
                || (url != target.endpoint.url(target.repository, ask.object)
                    && origin.fetcher.get_at(&url, target, ask, retry_policy).await.is_ok());
            Ok(is_open.then(|| url.into()))
        };
        route.run(&layer.repository, locate).await
    }

    /// True if the blob is large enough for ranges, and comes in one response all the same.
    pub fn lacks_ranges(&self) -> bool {
        self.lacks_ranges
    }

    pub fn into_stream(self) -> BodyStream {
        self.parts
    }

    async fn open_with(
        origin: &Origin,
        layer: &LayerRef,
        offset: u64,
        connections: Option<usize>,
        lent_url: Option<Url>,
    ) -> Result<Self, OriginError> {
        let route = origin.route(&layer.registry, &layer.repository, Capability::Pull).await?;
        let ranges = RangeUse { connections, ..RangeUse::default() };
        let first_end = ranges.first_range(offset, layer.size).map(|range| range.end);
        let (forces_ranges, takes_slot) = (connections > Some(1), lent_url.is_none());
        let start = Start { offset, first_end, forces_ranges, takes_slot, image: origin.image, lent_url };
        let first = BlobStream::open(origin.fetcher.clone(), layer.clone(), route, start).await?;
        let lacks_ranges = first_end.is_some() && first.first_range().is_none();
        Ok(Self { parts: Ranged::download(first, layer.size, ranges), lacks_ranges })
    }
}
