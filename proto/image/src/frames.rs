use std::cell::RefCell;

/// Decodes zstd frames into `out`, and returns their length. Each thread keeps its decoder, whose tables (160 KiB) cost as much to set up
/// as a small chunk to decode.
pub fn decompress_into(frames: &[u8], out: &mut [u8]) -> std::io::Result<usize> {
    thread_local!(static DECODER: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default());
    DECODER.with_borrow_mut(|decoder| decoder.decompress_to_buffer(frames, out))
}

/// What a frame holds that zstd decoders skip, with this magic number and behind another frame.
pub(crate) fn skippable(frames: &[u8], magic: u32) -> Option<&[u8]> {
    let first = zstd::zstd_safe::find_frame_compressed_size(frames).ok()?;
    let mut rest = frames.get(first..)?;
    loop {
        let (found, behind) = rest.split_first_chunk()?;
        let (length, behind) = behind.split_first_chunk()?;
        let (content, behind) = behind.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        if u32::from_le_bytes(*found) == magic {
            return Some(content);
        }
        rest = behind;
    }
}

/// The frame in which [`skippable`] finds this content. Empty content gets no frame.
pub(crate) fn skippable_frame(magic: u32, content: &[u8]) -> Vec<u8> {
    match content {
        [] => Vec::new(),
        _ => [&magic.to_le_bytes(), &(content.len() as u32).to_le_bytes(), content].concat(),
    }
}
