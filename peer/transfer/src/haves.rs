//! A server's word on the pieces that it holds: all of them at a Bind, and runs of those that come later.

use std::sync::Arc;

use d7y_types::{Lane, PackId};

use crate::codec::{Header, Kind, PART_BYTES, WireError};
use crate::have_log::{HaveGap, HaveReader};
use crate::lanes::Lanes;
use crate::provider::Provider;

/// Pieces in all runs of one Have: a client spends no more on a frame, whatever it says.
const MAX_HAVE_PIECES: usize = 1024;

/// Sends the haves of one bound stream.
pub(crate) async fn send_haves(
    provider: Arc<impl Provider>,
    lanes: Lanes,
    stream: u32,
    pack: PackId,
    mut haves: HaveReader,
) {
    loop {
        let sent = match haves.next(MAX_HAVE_PIECES).await {
            Ok(numbers) => send_have(&lanes, stream, numbers).await,
            // The client lags behind: all that is here says it shorter.
            Err(HaveGap::Lagged) => {
                let Some(holding) = provider.holding(pack) else { return };
                haves = holding.haves;
                send_holding(&lanes, stream, &holding.bits).await
            }
            Err(HaveGap::Closed) => return,
        };
        if !sent {
            return;
        }
    }
}

pub(crate) async fn send_have(lanes: &Lanes, stream: u32, numbers: Vec<u32>) -> bool {
    let payload = encode_runs(numbers);
    lanes.send(Lane::Demand, Header::new(Kind::Have, stream, 0, payload.len()), &payload).await
}

/// Bits of a huge layer travel in parts; `number` is the part's first byte.
pub(crate) async fn send_holding(lanes: &Lanes, stream: u32, bits: &[u8]) -> bool {
    for (n, part) in bits.chunks(PART_BYTES).enumerate() {
        let header = Header::new(Kind::Holding, stream, (n * PART_BYTES) as u32, part.len());
        if !lanes.send(Lane::Demand, header, part).await {
            return false;
        }
    }
    lanes.send(Lane::Demand, Header::new(Kind::Holding, stream, bits.len() as u32, 0), &[]).await
}

/// The payload of a Have. Pieces are verified side by side, so neighbours seldom come in order.
fn encode_runs(mut numbers: Vec<u32>) -> Vec<u8> {
    numbers.sort_unstable();
    numbers.dedup();
    let runs = numbers.chunk_by(|one, next| next - one == 1);
    runs.flat_map(|run| [run[0], run.len() as u32]).flat_map(u32::to_le_bytes).collect()
}

/// The pieces that a Have names.
pub(crate) fn decode_runs(payload: &[u8]) -> Result<Vec<u32>, WireError> {
    let (runs, []) = payload.as_chunks::<8>() else {
        return Err(WireError::Protocol("a malformed list of piece ranges"));
    };
    let mut numbers = Vec::new();
    for run in runs {
        let run = u64::from_le_bytes(*run);
        let (first, count) = (run as u32, (run >> 32) as u32);
        let last = count.checked_sub(1).and_then(|more| first.checked_add(more));
        let last = last.ok_or(WireError::Protocol("a piece range that is empty or out of bounds"))?;
        if count as usize > MAX_HAVE_PIECES - numbers.len() {
            return Err(WireError::Protocol("an announcement of too many pieces"));
        }
        numbers.extend(first..=last);
    }
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn neighbours_are_one_run() {
        assert_eq!(encode_runs((5..1029).rev().collect()), [5, 0, 0, 0, 0, 4, 0, 0]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn runs_name_the_pieces_that_they_were_made_of(numbers in vec(prop_oneof![0_u32..2000, u32::MAX - 9..], 1..=MAX_HAVE_PIECES)) {
            let expected = Vec::from_iter(BTreeSet::from_iter(numbers.clone()));
            prop_assert_eq!(decode_runs(&encode_runs(numbers)).unwrap(), expected);
        }
    }
}
