//! Cuts a layer's chunks again, from a checkpoint on.

use std::io::{self, BufRead, BufReader, Read};

use d7y_types::Compression;

use super::device::{Device, InPlace};
use super::encode::{self, Before};
use super::gzip::Gzip;
use super::source::compression_of;
use super::{BuildError, BuildOptions, ChunkSink, READ_BYTES, Stop, read_entries};
use crate::checkpoints::{Checkpoint, Place, Places, RestOfFile};
use crate::chunk::Chunk;
use crate::tar::{RECORD, TarError, TarReader};

/// Makes chunks of a layer again, from a checkpoint on; `chunks` are those of its index, and `blob` begins at
/// [`Checkpoint::blob_offset`]. Nothing is known of these bytes but what the sink finds their chunks to be.
pub fn rebuild_layer(
    checkpoint: &Checkpoint,
    chunks: &[Chunk],
    blob: impl Read,
    sink: &mut impl ChunkSink,
    options: &BuildOptions,
) -> Result<(), BuildError> {
    let number = checkpoint.chunk();
    let (Some(first), Some(last)) = (chunks.get(number as usize), chunks.last()) else { return Ok(()) };
    // Beside its files a tar has headers, 1 KiB or more for each.
    let device_bytes = last.device_range().end() - first.device_range().offset;
    let most_bytes = 2 * device_bytes + (u64::from(options.limits.entries) << 10);
    let most_bytes = most_bytes.min(options.limits.uncompressed_bytes);
    let before = Before { chunks: number, pack_bytes: first.pack_offset };
    let rebuilt = encode::run(sink, options, before, |encoder| {
        let mut device = Device::new(encoder, options).at(first.device_block);
        let blob = BufReader::with_capacity(READ_BYTES, blob);
        let tar = checkpoint.open(blob).map_err(BuildError::Decompress)?.take(most_bytes);
        read_from_place(checkpoint.place, tar, &mut device).map_err(|stop| stop.into_error(0))?;
        device.finish()
    });
    rebuilt.map(drop)
}

/// Passes the chunks in a part of a tar to `take`, unverified. The part begins at `place`, and may end anywhere.
pub(crate) fn cut_chunks(place: Place, tar: impl Read, options: &BuildOptions, take: impl FnMut(u32, &[u8])) {
    let mut chunks = InPlace { next: place.chunk, spare: Vec::new(), take };
    let mut device = Device::new(&mut chunks, options);
    // The end of the part is an error to the tar reader. The caller notices a real fault by the chunks that it lacks.
    let _ = read_from_place(place, tar, &mut device);
    let _ = device.finish();
}

fn read_from_place(place: Place, tar: impl Read, device: &mut Device<'_>) -> Result<(), Stop> {
    let mut tar = BufReader::with_capacity(READ_BYTES, tar);
    if let Some(RestOfFile { bytes, is_large }) = place.file {
        let io = |error| Stop::Tar(TarError::Io(error));
        device.go_on(is_large);
        let mut left = bytes;
        while left > 0 {
            let room = device.room(left);
            left -= room.len() as u64;
            tar.read_exact(room).map_err(io)?;
            device.filled().map_err(Stop::Build)?;
        }
        device.end_file().map_err(Stop::Build)?;
        let padding = (place.tar_offset + bytes).wrapping_neg() % RECORD as u64;
        io::copy(&mut (&mut tar).take(padding), &mut io::sink()).map_err(io)?;
    }
    read_entries(&mut TarReader::new(tar), device, &mut Places::new(u64::MAX), |_, _| Ok(()))
}

impl Checkpoint {
    /// The tar from its place on.
    pub(crate) fn open<'r>(&self, mut blob: impl BufRead + 'r) -> io::Result<Box<dyn Read + 'r>> {
        let first = blob.fill_buf()?;
        let Some(inlet) = &self.inlet else {
            return Ok(
                match if self.place.tar_offset == 0 { compression_of(first) } else { Compression::None } {
                    Compression::None => Box::new(blob),
                    Compression::Gzip => Box::new(Gzip::new(blob, u64::MAX)),
                    Compression::Zstd => Box::new(zstd::Decoder::with_buffer(blob)?),
                },
            );
        };
        let mut tar = Gzip::begin_at(blob, inlet)?;
        let before = self.place.tar_offset - inlet.offset;
        io::copy(&mut (&mut tar).take(before), &mut io::sink())?;
        Ok(Box::new(tar))
    }
}
