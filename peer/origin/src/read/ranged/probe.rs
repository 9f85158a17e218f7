//! Finds out whether ranges work, and whether they would raise the rate, while the lead goes on.
//!
//! A probe requests a few bytes that the lead has just delivered, and compares them. So an origin that refuses ranges, ignores them or
//! sends other bytes costs one request.
//!
//! If no second connection to the host has been of use yet, the probe also times a longer range beside the lead. On a full link, real
//! ranges would cost much more than that range: they delay the bytes in order, and the lead's socket buffers are lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Response;
use crate::error::OriginError;
use crate::net::Host;

/// The timed range has what the lead delivers in this time. Bytes arrive in bursts, so it is longer on a slow connection.
const TIMED_FOR: Duration = Duration::from_millis(64);
const MIN_TIMED_BYTES: u64 = 512 << 10;
/// Ranges are useful if two connections reach this multiple of the lead's earlier rate.
const GAIN: f64 = 1.3;
/// A lead has neighbours if its host sends this multiple of one connection's rate. Their shares of a full link differ, so a range may
/// come at their expense alone. The host's rate must then rise too, by the same part of the ranges' rate.
const NEIGHBOURS: f64 = 1.5;
/// Otherwise they share one limit if the lead falls below this share of it.
const KEPT: f64 = 0.9;
/// Otherwise the new connection may be in TCP's slow start, and the range is read again, up to this many times in all.
const TIMED_ATTEMPTS: usize = 3;
/// If that stays unclear, the link is full when each response begins this many times later than the quickest did, and this much. A new
/// connection with TLS needs up to four round trips, where the quickest response may have needed one.
const QUEUED: (u32, Duration) = (4, Duration::from_millis(20));
/// They may take this multiple of the lead's sample. On a full link, a new connection can get almost nothing.
const TIMEOUT_SAMPLES: u32 = 8;

pub(super) struct Probe {
    task: JoinSet<Finding>,
    lead_bytes: Arc<AtomicU64>,
}

pub(super) enum Finding {
    Useful,
    NoGain,
    Failed,
}

/// The bytes that have arrived in some time.
#[derive(Clone, Copy)]
pub(super) struct TimedBytes {
    pub bytes: u64,
    pub time: Duration,
}

/// The lead's recent bytes, and the recent bytes per second of all downloads from its host.
pub(super) struct LeadSample {
    pub delivered: TimedBytes,
    pub host_rate: f64,
    pub host: Arc<Host>,
}

impl Probe {
    /// `known` are the last bytes of the lead, and must arrive again within `limit`. With a `sample` of the lead, rates are compared too.
    pub fn start(lead: &impl Response, known: Bytes, limit: Duration, sample: Option<LeadSample>) -> Self {
        let (end, lead_bytes) = (lead.offset(), Arc::new(AtomicU64::new(0)));
        let compared = lead.fork(end - known.len() as u64..end);
        let timed = sample.map(|sample| {
            let bytes = ((sample.delivered.rate() * TIMED_FOR.as_secs_f64()) as u64).max(MIN_TIMED_BYTES);
            let responses =
                [(); TIMED_ATTEMPTS].map(|()| lead.fork(end - bytes.min(sample.delivered.bytes / 2)..end));
            (responses, sample, lead_bytes.clone())
        });
        let mut task = JoinSet::new();
        task.spawn(async move {
            let probed = async {
                compare(compared, &known, limit).await?;
                let Some((responses, sample, lead_bytes)) = timed else { return Ok(Finding::Useful) };
                let timing = compare_rates(responses, &sample, &lead_bytes);
                let timed = tokio::time::timeout(sample.delivered.time * TIMEOUT_SAMPLES, timing).await;
                timed.unwrap_or(Ok(Finding::NoGain)).map_err(|error| error.to_string())
            };
            probed.await.unwrap_or_else(|error: String| {
                tracing::info!(error, "failed to download a range; continuing over one connection");
                Finding::Failed
            })
        });
        Self { task, lead_bytes }
    }

    /// Counts bytes that the lead has delivered. Returns the finding once there is one.
    pub fn note_lead(&mut self, bytes: usize) -> Option<Finding> {
        self.lead_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.task.try_join_next().map(|ended| ended.unwrap_or(Finding::Failed))
    }
}

impl TimedBytes {
    /// In bytes per second.
    fn rate(self) -> f64 {
        self.bytes as f64 / self.time.as_secs_f64()
    }
}

async fn compare(mut response: impl Response, known: &[u8], limit: Duration) -> Result<(), String> {
    let read = async {
        let mut all = Vec::new();
        while let Some(part) = response.read().await.map_err(|error| error.to_string())? {
            all.extend_from_slice(&part);
        }
        if all == known { Ok(()) } else { Err("a range has other bytes than the first response".to_owned()) }
    };
    tokio::time::timeout(limit, read).await.unwrap_or_else(|_| Err("a range took too long to begin".into()))
}

/// Reads responses and discards them, until it is clear whether their bytes come at the lead's expense.
async fn compare_rates(
    responses: [impl Response; TIMED_ATTEMPTS],
    LeadSample { delivered: before, host_rate, host }: &LeadSample,
    lead_bytes: &AtomicU64,
) -> Result<Finding, OriginError> {
    let (response_time, mut is_queued, mut is_shared) = (host.bulk_heads.quickest(), true, false);
    for mut response in responses {
        let asked = Instant::now();
        response.read().await?;
        is_queued &= asked.elapsed() > response_time * QUEUED.0 + QUEUED.1;
        let (began, lead_before, mut bytes) = (Instant::now(), lead_bytes.load(Ordering::Relaxed), 0);
        let host_before = host.width.received();
        while let Some(part) = response.read().await? {
            bytes += part.len() as u64;
            host.width.record_probe(part.len());
        }
        let lead =
            TimedBytes { bytes: lead_bytes.load(Ordering::Relaxed) - lead_before, time: began.elapsed() };
        // The lead delivers a burst after a lost packet, which is no gain.
        let both = lead.rate().min(before.rate()) + TimedBytes { bytes, ..lead }.rate();
        let host_after = host.width.received();
        let [leads, ranges] =
            [0, 1].map(|at| TimedBytes { bytes: host_after[at] - host_before[at], ..lead }.rate());
        is_shared =
            *host_rate > before.rate() * NEIGHBOURS && leads + ranges < host_rate + ranges * (GAIN - 1.0);
        tracing::debug!(
            before = before.rate(),
            lead = lead.rate(),
            both,
            is_queued,
            is_shared,
            "timed a range beside the first response"
        );
        // A range that arrives in one part has met no limit.
        if bytes == 0 || (both >= before.rate() * GAIN && !is_shared) {
            return Ok(Finding::Useful);
        }
        if lead.rate() < before.rate() * KEPT {
            return Ok(Finding::NoGain);
        }
    }
    // The lead has lost little. Either its queue starves new connections, or a distant origin has closed each before it was fast.
    Ok(if is_queued || is_shared { Finding::NoGain } else { Finding::Useful })
}
