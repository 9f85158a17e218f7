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
