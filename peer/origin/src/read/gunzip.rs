//! Decodes a body that a server has compressed with gzip, although the request did not accept that.

use std::io::{self, Write};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use flate2::write::GzDecoder;

use crate::error::{OriginError, ProtocolFault};
use crate::net::{Body, BodyFault, Patience};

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

/// As [`Body::chunk`], but decoded if there is a `coding`. The bytes may then be empty.
pub(crate) async fn decoded_chunk(
    body: &mut Body,
    coding: Option<&mut Gunzip>,
    patience: &mut Patience,
) -> Result<Option<Bytes>, BodyFault> {
    let Some(coding) = coding else { return body.chunk(patience).await };
    if coding.input.is_empty() {
        let Some(input) = body.chunk(patience).await? else {
            return coding.decoder.try_finish().map(|()| None).map_err(|it| BodyFault::Lost(Arc::new(it)));
        };
        coding.input = input;
    }
    let (host, fault) = (&body.host.name, ProtocolFault::ContentEncoding);
    let invalid = |_| BodyFault::Stalled(OriginError::Protocol { host: host.clone(), fault });
    coding.step().map(Some).map_err(invalid)
}
