//! The words of a member that misuses the piece protocol, as the documentation of `d7y_transfer` has its frames.

use anyhow::Result;
use d7y_image::LayerIndex;
use d7y_transfer::MAX_REQUEST_BYTES;
use d7y_types::{PackId, TableHash};

const HELLO: u8 = 1;
const BIND: u8 = 3;
const GET: u8 = 4;
const VERSION: u32 = 3;

/// A Hello and the Bind of a layer that nobody has: after these a connection may be idle for ever.
pub fn idle(name: &str) -> Vec<u8> {
    bound(name, &[0; 64])
}

/// The same, and the header of the longest request.
pub fn unfinished(name: &str) -> Vec<u8> {
    [idle(name), header(GET, 0, MAX_REQUEST_BYTES as usize)].concat()
}

/// Asks for as many chunks as one request can, of the layer that has this sealed index.
///
/// # Errors
/// It is no index.
pub fn greedy(name: &str, signed: &[u8]) -> Result<Vec<u8>> {
    let index = LayerIndex::decode(signed)?;
    let PackId { layer, table } = pack_of(&index);
    let pack = [layer.0, table.0].concat();
    let numbers = (0..u32::try_from(index.chunks.len())?).cycle().flat_map(u32::to_le_bytes);
    let numbers: Vec<u8> = numbers.take(MAX_REQUEST_BYTES as usize).collect();
    Ok([bound(name, &pack), header(GET, 0, numbers.len()), numbers].concat())
}

/// The name under which the chunks of an index are asked for.
pub fn pack_of(index: &LayerIndex) -> PackId {
    let records: Vec<u8> = index.chunks.iter().flat_map(d7y_image::Chunk::encode).collect();
    PackId { layer: index.layer, table: TableHash(blake3::hash(&records).into()) }
}

fn bound(name: &str, pack: &[u8]) -> Vec<u8> {
    [&header(HELLO, VERSION, name.len()), name.as_bytes(), &header(BIND, 0, pack.len()), pack].concat()
}

fn header(kind: u8, number: u32, payload_bytes: usize) -> Vec<u8> {
    [kind.into(), 0, number, payload_bytes as u32].into_iter().flat_map(u32::to_le_bytes).collect()
}
