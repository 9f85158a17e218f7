//! The blob's bytes on their way to the tar reader: counted, hashed, decompressed, hashed again.
//!
//! How a blob is compressed is what its first bytes say, whatever its media type: so do containerd
//! (`archive/compression`) and docker, and images are built against those. The digests prove the content.

use std::io::{self, BufReader, Chain, Cursor, Read};

use d7y_types::{Compression, LayerRef};

use super::blocks::{self, Blocks, Hashing};
use super::digest::Digester;
use super::gzip::{Gzip, Inlet};
use super::inflate::Parallel;
use super::{BuildError, BuildOptions, Limit, Limits, READ_BYTES, Stop};
use crate::checkpoints::Inlets;
use crate::samples::{Sampler, Samples};

/// As many of a blob's bytes as tell how it is compressed.
const MAGIC_BYTES: u64 = 8;

/// The uncompressed stream. Its errors only say that there is one; `finish` has the reason unless the
/// content does not decompress.
pub(super) struct Plain<R> {
    decoder: Decoder<Peeked<R>>,
    sha: Digester,
    meter: Meter,
    /// The inlets that the parallel decoder found, if it has read the stream in place of `decoder`.
    inflated: Option<Vec<Inlet>>,
}

/// Counts the uncompressed bytes against the limits.
struct Meter {
    bytes: u64,
    limits: Limits,
    /// Of a zstd decoder. The window takes memory only as it is written.
    window_bytes: u64,
    failure: Option<BuildError>,
}

enum Decoder<R> {
    None(R),
    Gzip(Box<Gzip<BufReader<R>>>),
    Zstd(zstd::Decoder<'static, BufReader<R>>),
}

/// The compressed stream; its first bytes have been looked at.
type Peeked<R> = Chain<Cursor<Vec<u8>>, Blob<R>>;

/// The compressed stream, read to at most one byte past its announced size.
struct Blob<R> {
    input: R,
    sha: Digester,
    sampler: Sampler,
    bytes: u64,
    size: u64,
    failure: Option<io::Error>,
}

impl<R: Read> Plain<R> {
    pub(super) fn new(spec: &LayerRef, input: R, options: &BuildOptions) -> io::Result<Self> {
        let mut blob = Blob {
            input,
            sha: Digester::default(),
            sampler: Sampler::default(),
            bytes: 0,
            size: spec.size,
            failure: None,
        };
        let mut first = Vec::new();
        // What cannot be read fails again when it is read on, and is told then.
        let _ = (&mut blob).take(MAGIC_BYTES).read_to_end(&mut first);
        let (compression, window_log) = (compression_of(&first), window_log_of(&first));
        let blob = Cursor::new(first).chain(blob);
        let buffered = |blob| BufReader::with_capacity(READ_BYTES, blob);
        let mut decoder = match compression {
            Compression::None => Decoder::None(blob),
            Compression::Gzip => Decoder::Gzip(Box::new(Gzip::new(buffered(blob), options.checkpoint_every))),
            Compression::Zstd => Decoder::Zstd(zstd::Decoder::with_buffer(buffered(blob))?),
        };
        let mut meter = Meter { bytes: 0, limits: options.limits.clone(), window_bytes: 0, failure: None };
        if let Decoder::Zstd(zstd) = &mut decoder {
            zstd.window_log_max(window_log)?;
            meter.window_bytes = 1 << window_log;
        }
        Ok(Self { decoder, sha: Digester::default(), meter, inflated: None })
    }

    /// Reads the stream from its beginning on this thread, while another one runs `parse`. The diff id is right only if `parse`
    /// reads to the end.
    pub(super) fn parse_aside<T: Send>(
        &mut self,
        options: &BuildOptions,
        parse: impl FnOnce(&mut Blocks) -> T + Send,
    ) -> io::Result<T> {
        let size = self.decoder.blob().size;
        let (parsed, sha) = if let Decoder::Gzip(gzip) = &mut self.decoder
            && let Some(parallel) = Parallel::admit(options.workers, size)
        {
            let (meter, inflated) = (&mut self.meter, &mut self.inflated);
            parallel.inflate(gzip.get_mut(), options.checkpoint_every, |stitcher| {
                let decode = |out: &mut [u8]| {
                    let bytes = stitcher.read(out)?;
                    // The serial decoder's count of the blob includes one read ahead too.
                    meter.count(bytes, size.min(stitcher.taken() + READ_BYTES as u64))
                };
                let parsed = blocks::parse_aside(Hashing::OwnThread, decode, parse);
                *inflated = Some(stitcher.take_inlets());
                parsed
            })??
        } else {
            blocks::parse_aside(Hashing::WithParser, |out| self.decode(out), parse)?
        };
        self.sha = sha.into();
        Ok(parsed)
    }

    /// Reads to the end whatever `read` came to, and settles what is wrong, if anything.
    pub(super) fn finish<T>(
        mut self,
        spec: &LayerRef,
        read: Result<T, Stop>,
        failed_at: u64,
    ) -> Result<(T, Inlets, Samples), BuildError> {
        let read = match read {
            Err(Stop::Build(error)) => return Err(error),
            Err(stop) => Err(stop.into_error(failed_at)),
            Ok(read) => self.drain().map(|()| read).map_err(BuildError::Decompress),
        };
        let inlets = self.take_inlets();
        let blob = self.decoder.blob();
        if let Some(failure) = self.meter.failure.or(blob.failure.take().map(BuildError::Read)) {
            return Err(failure);
        }
        io::copy(blob, &mut io::sink())
            .map_err(|error| BuildError::Read(blob.failure.take().unwrap_or(error)))?;
        let (digest, diff_id) = (std::mem::take(&mut blob.sha).finish(), self.sha.finish());
        if blob.bytes > spec.size {
            return Err(BuildError::Size { expected: spec.size });
        }
        if blob.bytes < spec.size {
            return Err(BuildError::Truncated { expected: spec.size, found: blob.bytes });
        }
        if digest != spec.digest {
            return Err(BuildError::DigestMismatch { expected: spec.digest, found: digest });
        }
        let read = read?;
        if diff_id != spec.diff_id {
            return Err(BuildError::DiffIdMismatch { expected: spec.diff_id, found: diff_id });
        }
        Ok((read, inlets, std::mem::take(&mut blob.sampler).finish()))
    }

    /// Reads what is left of the uncompressed stream.
    fn drain(&mut self) -> io::Result<()> {
        let mut buffer = vec![0; READ_BYTES];
        while self.read(&mut buffer)? > 0 {}
        Ok(())
    }

    /// Where the blob can be read from other than its beginning.
    fn take_inlets(&mut self) -> Inlets {
        match &mut self.decoder {
            Decoder::None(_) => Inlets::Everywhere,
            Decoder::Gzip(gzip) => Inlets::At(self.inflated.take().unwrap_or_else(|| gzip.take_inlets())),
            Decoder::Zstd(_) => Inlets::At(Vec::new()),
        }
    }

    fn decode(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bytes = match &mut self.decoder {
            Decoder::None(blob) => blob.read(out),
            Decoder::Gzip(_) if self.inflated.is_some() => Ok(0),
            Decoder::Gzip(gzip) => gzip.read(out),
            Decoder::Zstd(zstd) => zstd.read(out),
        }?;
        self.meter.count(bytes, self.decoder.blob().bytes)
    }
}

impl Meter {
    /// Returns `bytes` unless they break a limit. `blob_bytes` is how much of the blob has been read.
    fn count(&mut self, bytes: usize, blob_bytes: u64) -> io::Result<usize> {
        let window_growth = self.window_bytes.saturating_sub(self.bytes).min(bytes as u64);
        self.bytes += bytes as u64;
        let Limits { uncompressed_bytes, expansion_ratio, ratio_from_bytes, .. } = self.limits;
        let failure = if self.bytes > uncompressed_bytes {
            BuildError::Limit(Limit::Uncompressed(uncompressed_bytes))
        } else if self.bytes > ratio_from_bytes && self.bytes / expansion_ratio > blob_bytes {
            BuildError::Limit(Limit::Expansion(expansion_ratio))
        } else if let Err(error) = self.limits.reserve(window_growth) {
            error
        } else {
            return Ok(bytes);
        };
        Err(io::Error::other(self.failure.insert(failure).to_string()))
    }
}

impl<R: Read> Read for Plain<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bytes = self.decode(out)?;
        self.sha.update(&out[..bytes]);
        Ok(bytes)
    }
}

impl<R: Read> Decoder<Peeked<R>> {
    fn blob(&mut self) -> &mut Blob<R> {
        let peeked = match self {
            Self::None(blob) => blob,
            Self::Gzip(gzip) => gzip.get_mut().get_mut(),
            Self::Zstd(zstd) => zstd.get_mut().get_mut(),
        };
        peeked.get_mut().1
    }
}

/// From the magic numbers of RFC 1952 (2.3.1, with the only method there is) and RFC 8878 (3.1.1, 3.1.2).
pub(crate) fn compression_of(first: &[u8]) -> Compression {
    match first {
        [0x1f, 0x8b, 8, ..] => Compression::Gzip,
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Compression::Zstd,
        // A frame to skip comes with its length.
        [0x50..=0x5f, 0x2a, 0x4d, 0x18, _, _, _, _, ..] => Compression::Zstd,
        _ => Compression::None,
    }
}

/// The largest window of a zstd blob's frames: that of the first (RFC 8878, 3.1.1.1.2), from the 8 MiB that every decoder supports
/// to libzstd's limit of 128 MiB. A frame to skip and a single segment state no window. One below a block's 128 KiB (0x38) only
/// fits its own content, as the first tar header of zstd:chunked does.
fn window_log_of(first: &[u8]) -> u32 {
    let [0x28, _, _, _, flags, size @ 0x38..=0xff, ..] = *first else { return 27 };
    if flags & 0x20 == 0 { (10 + u32::from(size).div_ceil(8)).clamp(23, 27) } else { 27 }
}

impl<R: Read> Read for Blob<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if let Some(failure) = &self.failure {
            return Err(io::Error::new(failure.kind(), failure.to_string()));
        }
        let left = (self.size + 1).saturating_sub(self.bytes);
        let room = usize::try_from(left).unwrap_or(usize::MAX).min(out.len());
        let read = self.input.read(&mut out[..room]).inspect_err(|error| {
            if error.kind() != io::ErrorKind::Interrupted {
                self.failure = Some(io::Error::new(error.kind(), error.to_string()));
            }
        })?;
        self.sha.update(&out[..read]);
        self.sampler.update(&out[..read]);
        self.bytes += read as u64;
        Ok(read)
    }
}
