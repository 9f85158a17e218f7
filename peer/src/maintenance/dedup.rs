//! Takes the chunks that other layers of this node hold, where nobody waits for them. Layers take turns and yield to starts, and
//! the disk rests for as long as it has worked.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use d7y_peer_core::policy::{LONGEST_START, TRICKLE, TURN_CHUNKS};
use d7y_peer_engine::fetch::dedup::Urgency;
use d7y_store::{Store, StoreError, StoredTask};

use crate::services::Services;
use d7y_peer_engine::failure::chain;

const BUFFER_POLL: Duration = Duration::from_millis(20);

/// A layer whose chunks are being copied.
struct Copying {
    task: Weak<StoredTask>,
    /// The next ones are taken from the end.
    left: Vec<u32>,
    /// The layer's next turn waits until these have left the write buffer.
    last_turn: Vec<u32>,
    /// The moment from which it no longer yields to starts, unless it is urgent. Each turn without a start postpones it.
    yields_until: Option<Instant>,
}

/// Runs for as long as the peer does.
pub async fn run(services: Arc<Services>, store: Arc<Store>) {
    let downloader = &services.engine.downloader;
    let (dedup, mut line) = (downloader.dedup(), VecDeque::<Copying>::new());
    loop {
        for (task, urgency) in dedup.take_due() {
            let known = line.iter().position(|known| known.task.ptr_eq(&task)).and_then(|at| line.remove(at));
            let later = Instant::now() + LONGEST_START;
            let (last_turn, yields_until) =
                known.map_or((Vec::new(), Some(later)), |it| (it.last_turn, it.yields_until));
            let yields_until = yields_until.filter(|_| urgency == Urgency::AfterStarts);
            let left = task.upgrade().map(|task| task.with_duplicates()).unwrap_or_default();
            let left = left.into_iter().rev().collect();
            line.push_back(Copying { task, left, last_turn, yields_until });
        }
        let began = Instant::now();
        let starts_end = began + downloader.starts_last();
        let turn_of = |it: &Copying| it.yields_until.map_or(began, |until| until.min(starts_end));
        let Some(mut next) = line.iter().position(|it| turn_of(it) <= began).and_then(|at| line.remove(at))
        else {
            match line.iter().map(turn_of).min() {
                Some(turn) => drop(tokio::time::timeout_at(turn.into(), dedup.more_due()).await),
                None => dedup.more_due().await,
            }
            continue;
        };
        let Some(task) = next.task.upgrade().filter(|task| store.holds(task)) else { continue };
        if starts_end <= began {
            next.yields_until = next.yields_until.and(Some(began + LONGEST_START));
        }
        if next.last_turn.iter().any(|number| task.awaits_disk(*number)) {
            line.push_back(next);
            tokio::time::sleep(BUFFER_POLL).await;
            continue;
        }
        // After a failure readers still find the chunks where they are.
        next.last_turn = next.left.split_off(next.left.len().saturating_sub(TURN_CHUNKS));
        if take(&store, &task, next.last_turn.clone()).await {
            if next.left.is_empty() {
                tracing::debug!(layer = %task.digest(), bytes = task.reused_bytes(), "reused chunks from other layers");
                downloader.duplicates_taken(task).await;
            } else {
                line.push_back(next);
            }
        }
        tokio::time::sleep(began.elapsed()).await;
        let _ = tokio::time::timeout(TRICKLE, store.disk_room()).await;
    }
}

async fn take(store: &Arc<Store>, task: &Arc<StoredTask>, numbers: Vec<u32>) -> bool {
    let (store, to) = (store.clone(), task.clone());
    let take =
        move || numbers.into_iter().rev().try_for_each(|number| store.take_duplicate(&to, number).map(drop));
    match tokio::task::spawn_blocking(take).await {
        Ok(Ok(())) | Err(_) => true,
        Ok(Err(StoreError::Full(_))) => false,
        Ok(Err(error)) => {
            tracing::warn!(layer = %task.digest(), error = chain(&error), "failed to reuse chunks from other layers");
            false
        }
    }
}
