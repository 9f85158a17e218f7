//! Compression per link, for chunks that are stored uncompressed.
//!
//! A client asks for zstd with each request, or does not. [`Chooser`] decides that from the rate at which content has arrived either
//! way. The server compresses with [`compress`] just before it sends, and the client undoes that with [`decode`], so the layers above
//! see only the stored frame. A peer that knows nothing of this never asks, and is never asked with any effect.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use d7y_chassis::buffers::Buffer;
use d7y_concurrency::Meter;
use d7y_image::{MAX_CHUNK_BYTES, decompress_into};
use tokio::time::Instant;
use zstd::bulk::Compressor;

use crate::codec::{Coding, Header, Kind, WireError};

/// As small as gzip, so that a slow link carries no more than in a plain pull.
const LEVEL: i32 = 3;
/// A sample has at least this much content and lasts at least this long, which is several time slices of a busy processor.
const SAMPLE_BYTES: u64 = 512 << 10;
const SAMPLE_TIME: Duration = Duration::from_millis(20);
/// Below this rate on the wire (160 Mbit/s) the link is the limit and not the codec, so raw chunks are not even tried.
const SLOW_BYTES_PER_SECOND: f64 = 20e6;
/// The rate of the current choice loses a quarter of its past with each sample.
const FADING: u32 = 4;
/// Raw chunks must be this many times as fast: a short sample profits from buffers and bursts, and others need the link too.
const RAW_MARGIN: f64 = 1.25;
/// The samples between two trials of the other coding. The pause doubles with each lost trial. The longest is about 1.3 s of transfer.
const FIRST_PAUSE_SAMPLES: u32 = 16;
const MAX_PAUSE_SAMPLES: u32 = 64;

/// Compresses `data` into `out`. Returns the length, or `None` if the result would not be shorter.
pub(crate) fn compress(data: &[u8], out: &mut [u8]) -> Option<usize> {
    thread_local! {
        static ENCODER: RefCell<Option<Compressor<'static>>> = const { RefCell::new(None) };
    }
    ENCODER.with_borrow_mut(|encoder| {
        if encoder.is_none() {
            *encoder = Compressor::new(LEVEL).ok();
        }
        encoder.as_mut()?.compress_to_buffer(data, out).ok().filter(|bytes| *bytes < data.len())
    })
}

/// Returns a frame as it was before the server compressed it, with the length of that in its header.
pub(crate) fn decode(header: Header, payload: Bytes) -> Result<(Header, Bytes), WireError> {
    if (header.coding, header.kind) != (Coding::Zstd, Kind::Frame) {
        return Ok((header, payload));
    }
    let decoded =
        decompress(&payload).ok_or(WireError::Protocol("a compressed chunk that does not decode"))?;
    Ok((Header { length: decoded.len() as u32, ..header }, decoded))
}

fn decompress(frame: &[u8]) -> Option<Bytes> {
    let bytes = zstd::zstd_safe::get_frame_content_size(frame).ok()??;
    let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= MAX_CHUNK_BYTES as usize)?;
    let mut decoded = Buffer::new(bytes);
    (decompress_into(frame, &mut decoded).ok()? == bytes).then(|| decoded.freeze())
}

/// Decides for one connection whether to ask for compressed chunks.
///
/// It measures content per second while requests are open, so the link, both processors and any rate limit all count. It begins with
/// compression, tries the other coding now and then, and keeps whichever delivers more. Trials are repeated, because one sample can be
/// slow for a passing reason, such as a busy processor.
#[derive(Debug)]
pub(crate) struct Chooser {
    /// `Coding::Zstd`, or `Coding::Stored` for raw chunks.
    chosen: Coding,
    /// The average rate of content with the chosen coding.
    rate: Meter,
    /// The samples until the next trial; `None` during a trial.
    pause: Option<u32>,
    /// The pause that follows the next lost trial.
    next_pause: u32,
    /// The current sample, as content and on the wire.
    content: Meter,
    wire: Meter,
    /// The time of the last answer, or of the first request after the connection was idle.
    busy_since: Instant,
}

impl Chooser {
    pub fn new(now: Instant) -> Self {
        Self {
            chosen: Coding::Zstd,
            rate: Meter::default(),
            pause: Some(0),
            next_pause: FIRST_PAUSE_SAMPLES,
            content: Meter::default(),
            wire: Meter::default(),
            busy_since: now,
        }
    }

    /// The coding to put in a request.
    pub fn wanted(&self) -> Coding {
        match (self.pause, self.chosen) {
            (Some(_), chosen) => chosen,
            (None, Coding::Zstd) => Coding::Stored,
            (None, _) => Coding::Zstd,
        }
    }

    /// Notes a request on a connection that had none open.
    pub fn resume(&mut self, now: Instant) {
        self.busy_since = now;
    }

    /// Notes a frame that has arrived and was decoded.
    pub fn arrived(&mut self, coding: Coding, wire_bytes: u32, content_bytes: u32, now: Instant) {
        let took = now.saturating_duration_since(std::mem::replace(&mut self.busy_since, now));
        let asked_for = match coding {
            Coding::Stored => return,
            Coding::Raw => Coding::Stored,
            Coding::Zstd | Coding::Incompressible => Coding::Zstd,
        };
        // It answers a request from before the last change.
        if asked_for != self.wanted() {
            return;
        }
        self.content.add(content_bytes.into(), took);
        self.wire.add(wire_bytes.into(), took);
        let Some(sample) = self.content.sample(SAMPLE_BYTES, SAMPLE_TIME) else { return };
        let is_slow = std::mem::take(&mut self.wire).bytes_per_second() < SLOW_BYTES_PER_SECOND;
        let Some(pause) = self.pause else { return self.end_trial(sample) };
        match is_slow && self.chosen != Coding::Zstd {
            true => self.rate = sample,
            false => self.rate.average(sample, FADING),
        }
        let is_trial_due =
            if self.chosen == Coding::Zstd { pause == 0 && !is_slow } else { pause == 0 || is_slow };
        self.pause = (!is_trial_due).then(|| pause.saturating_sub(1));
    }

    fn end_trial(&mut self, sample: Meter) {
        let (tried, known) = (sample.bytes_per_second(), self.rate.bytes_per_second());
        let (raw, compressed) = if self.chosen == Coding::Zstd { (tried, known) } else { (known, tried) };
        let is_raw_better = raw >= SLOW_BYTES_PER_SECOND && raw > compressed * RAW_MARGIN;
        let better = if is_raw_better { Coding::Stored } else { Coding::Zstd };
        if better != self.chosen {
            (self.chosen, self.rate, self.next_pause) = (better, sample, FIRST_PAUSE_SAMPLES);
        }
        self.pause = Some(self.next_pause);
        self.next_pause = (2 * self.next_pause).min(MAX_PAUSE_SAMPLES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: u32 = 128 << 10;

    /// The share of 1 GiB that travels raw after each change of the link's rate. Rates are in MB/s, and chunks shrink to a third.
    fn raw_shares(codec: f64, links: &[f64]) -> Vec<f64> {
        raw_shares_with(|_| codec, links)
    }

    /// The same with a codec whose rate depends on the chunk's number.
    fn raw_shares_with(codec: impl Fn(u32) -> f64, links: &[f64]) -> Vec<f64> {
        let mut now = Instant::now();
        let mut chooser = Chooser::new(now);
        let mut share = |link: &f64| {
            let mut raw = 0;
            for chunk in 0..8192 {
                let is_raw = chooser.wanted() != Coding::Zstd;
                let (coding, wire_bytes, rate) = match is_raw {
                    true => (Coding::Raw, CHUNK_BYTES, *link),
                    false => (Coding::Zstd, CHUNK_BYTES / 3, codec(chunk).min(3.0 * link)),
                };
                now += Duration::from_secs_f64(f64::from(CHUNK_BYTES) / rate / 1e6);
                chooser.arrived(coding, wire_bytes, CHUNK_BYTES, now);
                raw += u32::from(is_raw);
            }
            f64::from(raw) / 8192.0
        };
        links.iter().map(&mut share).collect()
    }

    #[test]
    fn chunks_travel_raw_only_where_the_link_is_faster_than_the_codec() {
        let table: [(_, _, &[_], _); 8] = [
            ("100 Mbit/s", 350.0, &[12.5], 0.0..=0.0),
            ("500 Mbit/s", 350.0, &[62.5], 0.0..=0.01),
            ("2 Gbit/s", 350.0, &[250.0], 0.0..=0.02),
            ("2 Gbit/s and a slow processor", 100.0, &[250.0], 0.98..=1.0),
            ("10 Gbit/s", 350.0, &[1250.0], 0.98..=1.0),
            ("a fast link that becomes slow", 350.0, &[1250.0, 62.5], 0.0..=0.02),
            ("a fast link that collapses", 350.0, &[1250.0, 5.0], 0.0..=0.001),
            ("a slow link that becomes fast", 350.0, &[62.5, 1250.0, 1250.0], 0.98..=1.0),
        ];
        for (link, codec, rates, expected) in table {
            let shares = raw_shares(codec, rates);
            assert!(expected.contains(shares.last().unwrap()), "{link}: {shares:?}");
        }
    }

    #[test]
    fn compression_returns_after_it_was_slow_for_a_moment() {
        for slow_chunks in [20, 200, 400] {
            let codec = |chunk| if chunk < slow_chunks { 70.0 } else { 350.0 };
            let shares = raw_shares_with(codec, &[125.0]);
            assert!(shares[0] < 0.25, "{slow_chunks}: {shares:?}");
        }
    }

    #[test]
    fn decode_restores_a_frame_and_rejects_damaged_or_oversized_ones() {
        let decoded = |kind, payload: &[u8]| {
            let header = Header { coding: Coding::Zstd, ..Header::new(kind, 0, 0, payload.len()) };
            decode(header, Bytes::copy_from_slice(payload)).map(|(header, bytes)| (header.length, bytes))
        };
        let (data, mut frame) = (vec![7; 9000], vec![0; 9000]);
        let bytes = compress(&data, &mut frame).unwrap();
        frame.truncate(bytes);
        assert_eq!(decoded(Kind::Frame, &frame).unwrap(), (9000, data.clone().into()));

        let oversized = zstd::bulk::compress(&vec![7; MAX_CHUNK_BYTES as usize + 1], 1).unwrap();
        for bad in [&frame[..bytes - 1], &oversized, &frame.repeat(2), b"", b"no zstd"] {
            assert!(decoded(Kind::Frame, bad).is_err());
        }
        assert_eq!(compress(b"short", &mut [0; 5]), None);
    }
}
