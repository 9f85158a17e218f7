//! Decides when one download begins to use ranges.
//!
//! It watches the lead until that is the limit, and then starts a [`Probe`]. The lead never stops meanwhile.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::Response;
use super::probe::{Finding, LeadSample, Probe, TimedBytes};
use super::share::Share;
use crate::net::Host;

/// No ranges begin with less than this left, or with less than the lead delivers in [`MIN_REST_TIME`].
const MIN_REST_BYTES: u64 = 16 << 20;
const MIN_REST_TIME: Duration = Duration::from_secs(1);
/// Ranges waste the few MB in the lead's socket buffers. That is too much for a rest below this size, unless it would take this long.
const SMALL_REST: (u64, Duration) = (96 << 20, Duration::from_secs(10));
/// The reader waits for the lead this long, and for four response times, before a probe.
const WATCH_TIME: Duration = Duration::from_millis(250);
const WATCH_RESPONSES: u32 = 4;
const PROBE_BYTES: usize = 16 << 10;
/// The time on one connection after a probe or a range has failed. It doubles with each failure, unless ranges have worked that long.
const PAUSE: Duration = Duration::from_secs(15);
const MAX_FAILURES: u32 = 3;
/// The time without probes after one has found no gain. The host's trial may go on for other downloads.
const NO_GAIN_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_SAMPLE: Duration = Duration::from_secs(1);

pub(super) struct Widening {
    fixed: Option<usize>,
    stage: RangeStage,
    /// The host that last sent a part of the lead.
    host: Option<Arc<Host>>,
    failures: u32,
    /// The moment at which ranges last began.
    widened: Instant,
}

enum RangeStage {
    Never,
    Watching(Watch),
    Probing(Probe),
    Wide(Share),
}

/// The lead's parts since a moment, which may lie ahead.
struct Watch {
    since: Instant,
    bytes: u64,
    waited: Duration,
    /// It began after a pause of the lead.
    follows_pause: bool,
}

impl Widening {
    pub fn new(rest_bytes: u64, fixed: Option<usize>) -> Self {
        let is_single = rest_bytes <= MIN_REST_BYTES || fixed == Some(1);
        let stage =
            if is_single { RangeStage::Never } else { RangeStage::Watching(Watch::after(Duration::ZERO)) };
        Self { fixed, stage, host: None, failures: 0, widened: Instant::now() }
    }

    /// Present while the download may use ranges.
    pub fn share(&self) -> Option<&Share> {
        if let RangeStage::Wide(share) = &self.stage { Some(share) } else { None }
    }

    pub fn host(&self) -> Option<Arc<Host>> {
        self.host.clone()
    }

    pub fn note_failure(&mut self) {
        if self.share().is_some() && self.widened.elapsed() >= PAUSE {
            self.failures = 0;
        }
        self.stage = match self.failures + 1 {
            MAX_FAILURES.. => RangeStage::Never,
            _ => RangeStage::Watching(Watch::after(PAUSE * (1 << self.failures))),
        };
        self.failures += 1;
    }

    /// Notes the `part` that the lead has just delivered, after the reader `waited` for it.
    pub fn note_part(&mut self, lead: &impl Response, part: &Bytes, waited: Duration, size: u64) {
        if matches!(self.stage, RangeStage::Never) || (self.fixed.is_none() && lead.is_alone()) {
            return;
        }
        self.host = lead.host().or(self.host.take());
        let Some(host) = self.host.clone() else { return };
        let response_time = host.bulk_heads.slowest();
        let watch_time = WATCH_TIME.max(response_time * WATCH_RESPONSES);
        if let RangeStage::Watching(watch) = &mut self.stage
            && watch.restart_after_pause(waited, watch_time)
        {
            return;
        }
        host.width.record(part.len(), waited);
        match &mut self.stage {
            RangeStage::Watching(watch) => {
                let is_limited = watch.is_limited(part.len(), waited, size - lead.offset(), watch_time);
                let is_due = match self.fixed {
                    Some(_) => watch.bytes > 0,
                    None => is_limited && host.width.connections() > 1,
                };
                // The range must not begin at 0, where a server that ignores it would seem right.
                let known = part.slice(part.len().saturating_sub(PROBE_BYTES).max(1)..);
                if is_due && !host.width.has_quota() && !known.is_empty() {
                    // A cache that lacks the content fetches it from its beginning for each range, which takes as long as the lead did.
                    let limit = watch.waited.mul_f64(0.6) + response_time.mul_f64(1.5);
                    let limit = if self.fixed.is_some() { Duration::MAX } else { limit };
                    let sample = (self.fixed.is_none() && host.width.is_first_trial()).then(|| {
                        // The watch may have begun long before the rate has changed.
                        let time = watch.since.elapsed().min(LONGEST_SAMPLE);
                        let measured = host.width.measured(response_time);
                        let rate = measured.bytes_per_second_each;
                        let bytes = ((rate * time.as_secs_f64()) as u64).min(watch.bytes);
                        LeadSample {
                            delivered: TimedBytes { bytes, time },
                            host_rate: measured.bytes_per_second,
                            host: host.clone(),
                        }
                    });
                    self.stage = RangeStage::Probing(Probe::start(lead, known, limit, sample));
                }
            }
            RangeStage::Probing(probe) => match probe.note_lead(part.len()) {
                Some(Finding::Useful) => {
                    (self.stage, self.widened) =
                        (RangeStage::Wide(Share::new(host, self.fixed, size - lead.offset())), Instant::now())
                }
                Some(Finding::NoGain) => {
                    host.width.note_no_gain();
                    (self.stage, self.failures) = (RangeStage::Watching(Watch::after(NO_GAIN_PAUSE)), 0);
                }
                Some(Finding::Failed) => self.note_failure(),
                None => {}
            },
            RangeStage::Wide(_) if self.fixed.is_none() && host.width.connections() == 1 => {
                self.stage = RangeStage::Watching(Watch::after(Duration::ZERO));
            }
            RangeStage::Never | RangeStage::Wide(_) => {}
        }
    }
}

impl Watch {
    fn after(pause: Duration) -> Self {
        Self { since: Instant::now() + pause, bytes: 0, waited: Duration::ZERO, follows_pause: false }
    }

    /// One long wait, as for a retry or a quota's reset, says nothing about the connection's rate. A second one soon after it does.
    fn restart_after_pause(&mut self, waited: Duration, watch_time: Duration) -> bool {
        let is_pause = waited >= watch_time && !(self.follows_pause && self.waited < watch_time);
        if is_pause {
            let since = self.since.max(Instant::now());
            *self = Self { since, follows_pause: true, ..Self::after(Duration::ZERO) };
        }
        is_pause
    }

    /// Counts a part. True if the lead holds the reader up, and will for some time.
    fn is_limited(&mut self, bytes: usize, waited: Duration, rest_bytes: u64, watch_time: Duration) -> bool {
        let Some(elapsed) = Instant::now().checked_duration_since(self.since) else { return false };
        (self.bytes, self.waited) = (self.bytes + bytes as u64, self.waited + waited);
        if self.waited < watch_time {
            return false;
        }
        if self.waited * 2 < elapsed {
            *self = Self::after(Duration::ZERO);
            return false;
        }
        let bytes_in = |time: Duration| (self.bytes as f64 * time.div_duration_f64(elapsed)) as u64;
        rest_bytes >= bytes_in(SMALL_REST.1).clamp(MIN_REST_BYTES, SMALL_REST.0).max(bytes_in(MIN_REST_TIME))
    }
}
