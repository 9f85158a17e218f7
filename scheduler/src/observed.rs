//! What is kept of a session for people to look at.

use std::sync::Arc;
use std::time::Duration;

use d7y_proto::observe::{Traffic, Vitals};
use tokio::sync::oneshot;
use tokio::time::Instant;

const MAX_SENTENCE_CHARS: usize = 512;
const MAX_WORD_CHARS: usize = 64;
const MAX_LABELS: usize = 64;
/// Kubernetes' longest key, `=` and its longest value.
const MAX_LABEL_CHARS: usize = 317 + 1 + 63;
/// Heartbeats that were held up come together, and tell no rate.
const LEAST_SPAN: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Observed {
    pub vitals: Option<Vitals>,
    pub per_second: Traffic,
    counted: Option<(Instant, Traffic)>,
    inspectors: Vec<oneshot::Sender<Arc<[u8]>>>,
}

impl Observed {
    /// Returns the traffic that is new.
    pub fn beat(&mut self, vitals: Vitals, now: Instant) -> Traffic {
        let traffic = vitals.traffic.unwrap_or_default();
        let last = self.vitals.as_ref().and_then(|last| last.traffic).unwrap_or(traffic);
        let (then, before) = *self.counted.get_or_insert((now, traffic));
        if now - then >= LEAST_SPAN {
            self.per_second = traffic.zip_with(before, |bytes, before| {
                (bytes.saturating_sub(before) as f64 / (now - then).as_secs_f64()) as u64
            });
            self.counted = Some((now, traffic));
        }
        let clip = |text: &str, chars| text.chars().take(chars).collect();
        self.vitals = Some(Vitals {
            version: clip(&vitals.version, MAX_WORD_CHARS),
            platform: clip(&vitals.platform, MAX_WORD_CHARS),
            labels: vitals.labels.iter().take(MAX_LABELS).map(|label| clip(label, MAX_LABEL_CHARS)).collect(),
            untrusted_seed: clip(&vitals.untrusted_seed, MAX_WORD_CHARS),
            unhealthy: clip(&vitals.unhealthy, MAX_SENTENCE_CHARS),
            images_at_risk: clip(&vitals.images_at_risk, MAX_SENTENCE_CHARS),
            images_not_shared: clip(&vitals.images_not_shared, MAX_SENTENCE_CHARS),
            cold_starts: vitals.cold_starts.iter().copied().take(Vitals::COLD_START_CLASSES).collect(),
            ..vitals
        });
        traffic.zip_with(last, u64::saturating_sub)
    }

    /// The next report, encoded.
    pub fn inspect(&mut self) -> oneshot::Receiver<Arc<[u8]>> {
        let (tell, told) = oneshot::channel();
        self.inspectors.retain(|inspector| !inspector.is_closed());
        self.inspectors.push(tell);
        told
    }

    pub fn report(&mut self, report: &Arc<[u8]>) {
        self.inspectors.drain(..).for_each(|inspector| drop(inspector.send(report.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_of_this_session_and_of_a_second_at_least() {
        let (mut observed, began) = (Observed::default(), Instant::now());
        for (ms, seed_bytes, rate) in
            [(0, 9000, 0), (5000, 10_000, 200), (5001, 13_000, 200), (10_000, 13_000, 600), (15_000, 0, 0)]
        {
            let vitals =
                Vitals { traffic: Some(Traffic { seed_bytes, ..Traffic::default() }), ..Vitals::default() };
            observed.beat(vitals, began + Duration::from_millis(ms));
            assert_eq!(observed.per_second.seed_bytes, rate, "at {ms} ms");
        }
    }
}
