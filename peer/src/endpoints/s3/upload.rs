//! The body of a call on its way to the store, with one part of it in memory.
//!
//! The last part goes on only when all digests and signatures were right, so a store never gets a whole object that is wrong. Checksums
//! (`Content-MD5`, `x-amz-checksum-*`) are the store's to check. Chunks: S3 API reference, "Transferring Payload in Multiple Chunks".

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue};
use ring::digest::{Context, SHA256};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

use super::error::{Code, S3Error};
use super::signature::{CONTENT_SHA256, Signed, Signer, UNSIGNED, sha256_of};
use crate::endpoints::web;

const MAX_LINE_BYTES: u64 = 256;
const MAX_TRAILER_BYTES: u64 = 1024;

const DECODED_LENGTH: &str = "x-amz-decoded-content-length";
const SIGNED_CHUNKS: &str = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD";
const SIGNED_WITH_TRAILER: &str = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER";
const UNSIGNED_WITH_TRAILER: &str = "STREAMING-UNSIGNED-PAYLOAD-TRAILER";

const INCOMPLETE: S3Error =
    S3Error(Code::IncompleteBody, "the body does not match its declared length, or its chunks are malformed");
const FORGED: S3Error = S3Error(Code::SignatureDoesNotMatch, "the signature of a chunk is wrong");

/// Each chunk's signature covers the one before.
pub struct Chain {
    pub signer: Signer,
    pub previous: String,
}

pub struct Upload<R> {
    from: R,
    /// Of the content.
    left: u64,
    framing: Framing,
}

enum Framing {
    Plain,
    Digest(String, Box<Context>),
    Chunks(Box<Chunks>),
}

struct Chunks {
    chain: Option<Chain>,
    /// The name of the checksum behind them. The store is then sent chunks too.
    trailer: Option<String>,
    /// These three are of the chunk that is being read.
    left: u64,
    hash: Context,
    signature: String,
}

impl<R: AsyncBufRead + Unpin + Send + 'static> Upload<R> {
    /// Changes the headers to those of the body that goes on.
    pub fn new(from: R, headers: &mut HeaderMap, chain: Option<Chain>) -> Result<Self, S3Error> {
        let payload = web::text(headers, CONTENT_SHA256).unwrap_or(UNSIGNED).to_owned();
        let trailer = web::text(headers, "x-amz-trailer").map(str::to_ascii_lowercase);
        let has_checksum = trailer.as_ref().is_some_and(|name| name.starts_with("x-amz-checksum-"));
        let chunks = |chain, trailer| {
            Framing::Chunks(Box::new(Chunks {
                chain,
                trailer,
                left: 0,
                hash: Context::new(&SHA256),
                signature: String::new(),
            }))
        };
        let (framing, onward) = match payload.as_str() {
            UNSIGNED => (Framing::Plain, UNSIGNED),
            SIGNED_CHUNKS if chain.is_some() => (chunks(chain, None), UNSIGNED),
            SIGNED_WITH_TRAILER if chain.is_some() && has_checksum => {
                (chunks(chain, trailer), UNSIGNED_WITH_TRAILER)
            }
            UNSIGNED_WITH_TRAILER if has_checksum => (chunks(None, trailer), UNSIGNED_WITH_TRAILER),
            digest if digest.len() == 64 => {
                (Framing::Digest(digest.to_ascii_lowercase(), Context::new(&SHA256).into()), digest)
            }
            _ => {
                return Err(S3Error(
                    Code::InvalidArgument,
                    "the value of x-amz-content-sha256 is not supported, or x-amz-trailer is missing",
                ));
            }
        };
        let length = match framing {
            Framing::Chunks(_) => web::text(headers, DECODED_LENGTH),
            _ if headers.contains_key(TRANSFER_ENCODING) => None,
            _ => web::text(headers, CONTENT_LENGTH).or(Some("0")),
        };
        let left = length.and_then(|length| length.parse().ok()).filter(|left| *left < 1 << 60);
        let left: u64 = left.ok_or(S3Error(
            Code::MissingContentLength,
            "the request does not declare the length of its body",
        ))?;
        headers.insert(CONTENT_SHA256, web::value(onward));
        if onward == UNSIGNED_WITH_TRAILER {
            headers.remove(CONTENT_LENGTH);
        } else if payload == SIGNED_CHUNKS {
            unchunk(headers, left);
        }
        Ok(Self { from, left, framing })
    }

    /// Its errors hold an [`S3Error`].
    pub fn parts(self) -> BoxStream<'static, io::Result<Bytes>> {
        let parts = stream::try_unfold(Some(self), async |upload| {
            let Some(mut upload) = upload else { return Ok(None) };
            let late = Err(S3Error(Code::RequestTimeout, "no body data arrived for two minutes"));
            let part = tokio::time::timeout(Duration::from_secs(web::STALLED_SECONDS.into()), upload.part())
                .await
                .unwrap_or(late)
                .map_err(io::Error::other)?;
            Ok((!part.is_empty()).then(|| (part.into(), Some(upload).filter(|upload| upload.left > 0))))
        });
        parts.boxed()
    }

    async fn part(&mut self) -> Result<Vec<u8>, S3Error> {
        let mut part = vec![0; self.left.min(web::BUFFER_BYTES as u64) as usize];
        self.left -= part.len() as u64;
        if let Framing::Chunks(chunks) = &mut self.framing {
            chunks.fill(&mut self.from, &mut part).await?;
            let end = if self.left == 0 { chunks.finish(&mut self.from).await? } else { String::new() };
            return Ok(match chunks.trailer {
                None => part,
                Some(_) if part.is_empty() => end.into(),
                Some(_) => {
                    [format!("{:x}\r\n", part.len()).as_bytes(), &part, b"\r\n", end.as_bytes()].concat()
                }
            });
        }
        self.from.read_exact(&mut part).await.map_err(|_| INCOMPLETE)?;
        if let Framing::Digest(wanted, hash) = &mut self.framing {
            hash.update(&part);
            let is_right = self.left > 0 || hex::encode(hash.clone().finish()) == *wanted;
            S3Error(Code::XAmzContentSHA256Mismatch, "the body does not match the signed sha256")
                .unless(is_right)?;
        }
        Ok(part)
    }
}

fn unchunk(headers: &mut HeaderMap, length: u64) {
    let mut codings = web::list(headers, CONTENT_ENCODING);
    codings.retain(|coding| coding != "aws-chunked");
    headers.remove(CONTENT_ENCODING);
    headers.extend(
        HeaderValue::from_bytes(codings.join(",").as_bytes())
            .ok()
            .filter(|rest| !rest.is_empty())
            .map(|rest| (CONTENT_ENCODING, rest)),
    );
    headers.remove(DECODED_LENGTH);
    headers.insert(CONTENT_LENGTH, length.into());
}

impl Chunks {
    async fn fill(
        &mut self,
        from: &mut (impl AsyncBufRead + Unpin),
        mut rest: &mut [u8],
    ) -> Result<(), S3Error> {
        while !rest.is_empty() {
            if self.left == 0 {
                INCOMPLETE.unless(self.begin(from).await? > 0)?;
            }
            let (now, later) = rest.split_at_mut(self.left.min(rest.len() as u64) as usize);
            from.read_exact(now).await.map_err(|_| INCOMPLETE)?;
            if self.chain.is_some() {
                self.hash.update(now);
            }
            (self.left, rest) = (self.left - now.len() as u64, later);
            if self.left == 0 {
                INCOMPLETE.unless(line(from).await?.is_empty())?;
                self.end()?;
            }
        }
        Ok(())
    }

    /// Says the length of the next chunk.
    async fn begin(&mut self, from: &mut (impl AsyncBufRead + Unpin)) -> Result<u64, S3Error> {
        let line = line(from).await?;
        let (length, signature) = line.split_once(";chunk-signature=").unwrap_or((&line, ""));
        (self.left, self.signature) =
            (u64::from_str_radix(length, 16).map_err(|_| INCOMPLETE)?, signature.to_owned());
        Ok(self.left)
    }

    fn end(&mut self) -> Result<(), S3Error> {
        let Some(Chain { signer, previous }) = &mut self.chain else { return Ok(()) };
        let sha256 = &hex::encode(std::mem::replace(&mut self.hash, Context::new(&SHA256)).finish());
        FORGED.unless(signer.has_signed(Signed::Chunk { previous, sha256 }, &self.signature))?;
        *previous = std::mem::take(&mut self.signature);
        Ok(())
    }

    /// Reads the empty chunk and the trailer, and says them as the store is sent them.
    async fn finish(&mut self, from: &mut (impl AsyncBufRead + Unpin)) -> Result<String, S3Error> {
        INCOMPLETE.unless(self.left == 0 && self.begin(from).await? == 0)?;
        self.end()?;
        let mut rest = String::new();
        from.take(MAX_TRAILER_BYTES).read_to_string(&mut rest).await.map_err(|_| INCOMPLETE)?;
        let Some(name) = &self.trailer else { return Ok(String::new()) };
        let field = |wanted: &str| {
            let found = rest
                .lines()
                .filter_map(|line| line.split_once(':'))
                .find(|(name, _)| name.eq_ignore_ascii_case(wanted));
            found.and_then(|(_, value)| value.split_whitespace().next()).ok_or(INCOMPLETE)
        };
        let checksum = format!("{name}:{}", field(name)?);
        if let Some(Chain { signer, previous }) = &self.chain {
            let sha256 = &sha256_of(format!("{checksum}\n").as_bytes());
            FORGED.unless(
                signer.has_signed(Signed::Trailer { previous, sha256 }, field("x-amz-trailer-signature")?),
            )?;
        }
        Ok(format!("0\r\n{checksum}\r\n\r\n"))
    }
}

async fn line(from: &mut (impl AsyncBufRead + Unpin)) -> Result<String, S3Error> {
    let mut line = String::new();
    from.take(MAX_LINE_BYTES).read_line(&mut line).await.map_err(|_| INCOMPLETE)?;
    line.strip_suffix("\r\n").map(str::to_owned).ok_or(INCOMPLETE)
}
