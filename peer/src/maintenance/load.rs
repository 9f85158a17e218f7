//! The watch over this process's share of the processor, by which files are shed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_peer_core::Shedder;
use d7y_peer_core::policy::LOAD_LOOK_EVERY;
use d7y_types::Priority;
use tokio::sync::watch;

use crate::services::Services;

/// Follows `shedding.delay`; while that is 0 nothing wakes up.
pub async fn watch(services: Arc<Services>, mut delay: watch::Receiver<Duration>) {
    loop {
        let limit = *delay.borrow_and_update();
        begin_from(&services, Priority::Low);
        tokio::select! {
            never = look(&services, Shedder::new(limit)), if !limit.is_zero() => match never {},
            Ok(()) = delay.changed() => {}
            else => std::future::pending().await,
        }
    }
}

async fn look(services: &Services, mut shedder: Shedder) -> std::convert::Infallible {
    loop {
        let due = Instant::now() + LOAD_LOOK_EVERY;
        tokio::time::sleep_until(due.into()).await;
        begin_from(services, shedder.look(due.elapsed()));
    }
}

fn begin_from(services: &Services, least: Priority) {
    let current = &services.engine.files.priorities().least;
    if !current.send_if_modified(|now| std::mem::replace(now, least) != least) {
        return;
    }
    services.metrics.shed_priorities.set(least as i64);
    match least {
        Priority::Low => {
            tracing::info!("the load is normal again; resuming file downloads of all priorities")
        }
        Priority::Normal => tracing::warn!(
            "the peer is overloaded (shedding.delay); pausing new file downloads of low priority"
        ),
        Priority::High => tracing::warn!(
            "the peer is overloaded (shedding.delay); pausing new file downloads of low and normal priority"
        ),
    }
}
