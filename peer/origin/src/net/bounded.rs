//! Reads a response into memory, within a limit on the memory that it takes there.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;

/// The longest answer that holds one record: a token, credentials, a file's status or an error. A cloud's token has about 10 KiB.
pub(crate) const MAX_RECORD_BYTES: usize = 64 << 10;
/// The memory that `serde_json::Value` allocates for an object, for an array, and for each further member of either.
const OBJECT_BYTES: usize = 704;
const ARRAY_BYTES: usize = 176;
const MEMBER_BYTES: usize = 128;

/// The whole body, or `None` if it has more than `limit` bytes. Its frames are copied, because a frame of one byte can keep a whole
/// buffer alive.
///
/// # Errors
/// The response broke off.
pub async fn read_bounded(mut body: Incoming, limit: usize) -> Result<Option<Vec<u8>>, hyper::Error> {
    let mut whole = Vec::new();
    while let Some(data) = next_data(&mut body).await? {
        if whole.len() + data.len() > limit {
            return Ok(None);
        }
        whole.extend_from_slice(&data);
    }
    Ok(Some(whole))
}

/// Estimates the memory that JSON takes once it is parsed. For many small objects, that is a hundred times its length.
pub fn parsed_json_bytes(text: &[u8]) -> usize {
    let cost = |byte: &u8| match byte {
        b'{' => OBJECT_BYTES,
        b'[' => ARRAY_BYTES,
        b',' => MEMBER_BYTES,
        _ => 1,
    };
    text.iter().map(cost).sum()
}

pub(crate) async fn next_data(body: &mut Incoming) -> Result<Option<Bytes>, hyper::Error> {
    Ok(body.frame().await.transpose()?.and_then(|frame| frame.into_data().ok()))
}
