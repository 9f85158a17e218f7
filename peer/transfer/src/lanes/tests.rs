use std::net::{IpAddr, Ipv4Addr};
use std::task::{Context, Waker};

use super::*;

#[test]
fn a_few_short_frames_wait_for_no_neighbour_that_has_used_up_the_address() {
    let (memory, party) = (Memory::default(), Party::from(IpAddr::from(Ipv4Addr::LOCALHOST)));
    let _neighbours = memory.queues.take(&party, HOST_QUEUE_BYTES).unwrap();
    let (lanes, _receivers) = lanes(&memory, &party, MemoryBudget::default());
    let is_queued = |bytes| {
        let (header, payload) = (Header::new(Kind::Have, 0, 0, bytes), vec![0; bytes]);
        let sending = std::pin::pin!(lanes.send(Lane::Demand, header, &payload));
        sending.poll(&mut Context::from_waker(Waker::noop())).is_ready()
    };
    assert!(!is_queued(FREE_BYTES + 1));
    assert_eq!((0..100).take_while(|_| is_queued(FREE_BYTES)).count(), FREE_FRAMES);
}

#[tokio::test]
async fn higher_lanes_overtake_batches_that_were_read_ahead() {
    let (lanes, mut receivers) =
        lanes(&Memory::default(), &Party::from(IpAddr::from(Ipv4Addr::LOCALHOST)), MemoryBudget::default());
    let queue = async |lane, mark| {
        lanes.send(lane, Header::new(Kind::Have, 0, 0, BATCH_BYTES), &vec![mark; BATCH_BYTES]).await
    };
    let mut next = async || {
        let (_, filled) = receivers.next_batch(Lane::Background, 3, || false).await.unwrap().unwrap();
        (filled.parts().0[HEADER_BYTES], receivers.started.len())
    };
    for mark in 1..=3 {
        queue(Lane::Background, mark).await;
    }
    assert_eq!(next().await, (1, 2));
    queue(Lane::Prefetch, 4).await;
    queue(Lane::Demand, 5).await;
    assert_eq!([next().await, next().await, next().await, next().await], [(5, 3), (4, 2), (2, 1), (3, 0)]);
}

#[tokio::test]
async fn without_quota_nothing_is_read_ahead_and_short_frames_still_overtake() {
    let (memory, party) = (Memory::default(), Party::from(IpAddr::from(Ipv4Addr::LOCALHOST)));
    let (lanes, mut receivers) = lanes(&memory, &party, MemoryBudget::default());
    let _neighbours = [
        memory.batches.take(&party, HOST_BATCH_BYTES - 2 * (HEADER_BYTES + BATCH_BYTES)).unwrap(),
        memory.demanded.take(&party, HOST_BATCH_BYTES).unwrap(),
    ];
    let queue = async |lane, mark, bytes| {
        lanes.send(lane, Header::new(Kind::Have, 0, 0, bytes), &vec![mark; bytes]).await
    };
    let mut next = async || {
        let (_, filled) = receivers.next_batch(Lane::Background, 3, || false).await.unwrap().unwrap();
        (filled.parts().0[HEADER_BYTES], receivers.started.len())
    };
    for mark in 1..=3 {
        queue(Lane::Background, mark, BATCH_BYTES).await;
    }
    assert_eq!(next().await, (1, 1));
    queue(Lane::Demand, 4, 1).await;
    assert_eq!([next().await, next().await, next().await], [(4, 2), (2, 1), (3, 0)]);
}

#[tokio::test]
async fn batches_are_read_ahead_only_within_the_memory_budget() {
    let party = Party::from(IpAddr::from(Ipv4Addr::LOCALHOST));
    for (fitting, read_ahead) in [(0, 0), (1, 0), (2, 1), (3, 2)] {
        let budget = MemoryBudget::reservable(fitting * (HEADER_BYTES + BATCH_BYTES) as u64);
        let (lanes, mut receivers) = lanes(&Memory::default(), &party, budget);
        for _ in 0..3 {
            lanes
                .send(Lane::Background, Header::new(Kind::Have, 0, 0, BATCH_BYTES), &vec![0; BATCH_BYTES])
                .await;
        }
        receivers.next_batch(Lane::Background, 3, || false).await.unwrap().unwrap();
        assert_eq!(receivers.started.len(), read_ahead, "{fitting} batches fit");
    }
}
