//! Reads a large blob over several connections, for registries that limit the rate of each (`fetch.layerConnections`).

use std::sync::Arc;

use bytes::Bytes;
use d7y_origin::{Origin, OriginError, ProtocolFault};
use d7y_types::{ByteRange, LayerRef};
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio_util::task::AbortOnDropHandle;

/// The length of one request. Each connection holds that much memory.
const RANGE_BYTES: u64 = 8 << 20;
/// Ranges are passed on in parts of this length, because the builder's queue is bounded in parts.
const PART_BYTES: usize = 256 << 10;

pub(super) type Ranges = BoxStream<'static, Result<Bytes, OriginError>>;

/// The bytes of the blob in order. `None` if it is to be read with one request: it is short, or its registry ignores ranges.
pub(super) async fn open(
    origin: &Arc<Origin>,
    layer: &LayerRef,
    connections: usize,
) -> Result<Option<Ranges>, OriginError> {
    let size = layer.size;
    if connections < 2 || size <= 2 * RANGE_BYTES {
        return Ok(None);
    }
    // Alone, so that a refusal costs one request.
    let first = match origin.read_sized_part(layer, ByteRange::new(0, RANGE_BYTES)).await {
        Err(OriginError::Protocol { fault: ProtocolFault::IgnoresRange, .. }) => return Ok(None),
        first => first?,
    };
    let (origin, layer) = (origin.clone(), layer.clone());
    let read = move |offset: u64| {
        let (origin, layer) = (origin.clone(), layer.clone());
        let range = ByteRange::new(offset, RANGE_BYTES.min(size - offset));
        // In a task, it goes on while the builder works on earlier ranges.
        let reading =
            AbortOnDropHandle::new(tokio::spawn(async move { origin.read_sized_part(&layer, range).await }));
        async move {
            let host = "the registry".into();
            reading.await.unwrap_or(Err(OriginError::Truncated {
                host,
                received: offset,
                expected: size,
                source: None,
            }))
        }
    };
    let rest =
        stream::iter((RANGE_BYTES..size).step_by(RANGE_BYTES as usize)).map(read).buffered(connections);
    Ok(Some(stream::iter([Ok(first)]).chain(rest).flat_map(|range| stream::iter(parts(range))).boxed()))
}

fn parts(range: Result<Vec<u8>, OriginError>) -> Vec<Result<Bytes, OriginError>> {
    match range.map(Bytes::from) {
        Ok(range) => range.chunks(PART_BYTES).map(|part| Ok(range.slice_ref(part))).collect(),
        Err(error) => vec![Err(error)],
    }
}
