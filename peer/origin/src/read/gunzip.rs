//! Decodes a body that a server has compressed with gzip, although the request did not accept that.

use std::io::{self, Write};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use flate2::write::GzDecoder;

use crate::error::{OriginError, ProtocolFault};
use crate::net::{Body, BodyFault, RetryPolicy};

/// The body of a response, decoded if there is a `coding`.
pub(crate) struct DecodedBody {
    pub raw: Body,
    /// Bytes left before the reader's position, from a server that ignores ranges.
    pub skip: u64,
    pub coding: Option<Box<Gunzip>>,
}

pub(crate) struct Gunzip {
    decoder: GzDecoder<Vec<u8>>,
    /// Received, and not yet decoded.
    input: Bytes,
}

impl Gunzip {
    /// `None` unless this value of `Content-Encoding` is gzip.
    pub fn of(encoding: &[u8]) -> Option<Box<Self>> {
        let is_gzip = [&b"gzip"[..], b"x-gzip"].iter().any(|name| encoding.eq_ignore_ascii_case(name));
        is_gzip.then(|| Box::new(Self { decoder: GzDecoder::new(Vec::new()), input: Bytes::new() }))
    }

    /// Decodes about one buffer, so that the reader counts the bytes before they can grow a thousandfold.
    fn step(&mut self) -> io::Result<Bytes> {
        match self.decoder.write(&self.input)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            used => self.input.advance(used),
        }
        self.decoder.flush()?;
        Ok(std::mem::take(self.decoder.get_mut()).into())
    }
}

impl DecodedBody {
    /// The next bytes after those to skip, never empty; none at the end.
    pub async fn next(&mut self, retry_policy: &mut RetryPolicy) -> Result<Option<Bytes>, BodyFault> {
        while let Some(mut bytes) = self.chunk(retry_policy).await? {
            retry_policy.arrived();
            let skipped = self.skip.min(bytes.len() as u64);
            self.skip -= skipped;
            bytes.advance(skipped as usize);
            if !bytes.is_empty() {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }

    /// As [`Body::chunk`], but decoded. The bytes may then be empty.
    pub async fn chunk(&mut self, retry_policy: &mut RetryPolicy) -> Result<Option<Bytes>, BodyFault> {
        let Some(coding) = self.coding.as_deref_mut() else { return self.raw.chunk(retry_policy).await };
        if coding.input.is_empty() {
            let lost = |error: io::Error| BodyFault::Lost(Arc::new(error));
            match self.raw.chunk(retry_policy).await? {
                Some(input) => coding.input = input,
                None => return coding.decoder.try_finish().map(|()| None).map_err(lost),
            }
        }
        let (host, fault) = (&self.raw.host.name, ProtocolFault::ContentEncoding);
        let invalid = |_| BodyFault::Stalled(OriginError::Protocol { host: host.clone(), fault });
        coding.step().map(Some).map_err(invalid)
    }
}
