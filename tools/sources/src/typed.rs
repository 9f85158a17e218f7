//! Files that users write by hand: `--input-file`, `-H @FILE` and `--checksums`.
//!
//! [`read`] decodes what editors and shells save, and [`parse_lines`] gives each line with content to the parser of one format.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, ensure};

/// Enough for 100,000 long URLs. Without a limit, a model that is named by mistake would fill the memory.
const MAX_BYTES: u64 = 64 << 20;

/// Reads a file, or standard input for `-`. UTF-16 with a byte-order mark, which PowerShell writes, is converted to UTF-8.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    let read = || {
        let from: Box<dyn Read> =
            if path == Path::new("-") { Box::new(std::io::stdin()) } else { Box::new(File::open(path)?) };
        let mut bytes = Vec::new();
        from.take(MAX_BYTES + 1).read_to_end(&mut bytes)?;
        ensure!(bytes.len() as u64 <= MAX_BYTES, "the file is larger than {} MiB", MAX_BYTES >> 20);
        decode(bytes)
    };
    read().with_context(|| format!("cannot read {}", path.display()))
}

/// As [`read`], for a format that has to be UTF-8.
pub fn text(path: &Path) -> Result<String> {
    let text = String::from_utf8(read(path)?).ok();
    text.with_context(|| format!("{} is not UTF-8; save it as UTF-8", name_of(path)))
}

pub fn name_of(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

/// Calls `parse` for each line that is neither blank nor a comment, without its indentation, and adds the line number to an error.
pub fn parse_lines(text: &[u8], file: &str, mut parse: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    let lines = text.split(|byte| *byte == b'\n');
    let lines = lines.flat_map(|line| line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == b'\r'));
    for (number, line) in (1_usize..).zip(lines) {
        // Concatenated files have a byte-order mark in the middle.
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii_start();
        if !line.is_empty() && !line.starts_with(b"#") {
            parse(line).with_context(|| format!("line {number} of {file}"))?;
        }
    }
    Ok(())
}

/// A line of a format that has to be UTF-8, trimmed.
pub fn utf8(line: &[u8]) -> Result<&str> {
    str::from_utf8(line).ok().map(str::trim).context("the file is not UTF-8; save it as UTF-8")
}

pub fn decode(bytes: Vec<u8>) -> Result<Vec<u8>> {
    let text = match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => String::from_utf16le(rest).map(String::into_bytes),
        [0xfe, 0xff, rest @ ..] => String::from_utf16be(rest).map(String::into_bytes),
        _ => Ok(bytes),
    };
    let text = text.ok().context("the file is not valid UTF-16")?;
    ensure!(!text.contains(&0), "the file is binary, or UTF-16 without a byte-order mark; save it as UTF-8");
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: &[u8]) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        parse_lines(&decode(bytes.to_vec())?, "list", |line| {
            lines.push(utf8(line)?.to_owned());
            Ok(())
        })?;
        Ok(lines)
    }

    #[test]
    fn encodings_and_line_ends_give_the_same_lines() {
        let utf16 = |unit: fn(u16) -> [u8; 2]| "\u{feff}a\r\né\r\n".encode_utf16().flat_map(unit).collect();
        let texts = ["a\né", "\u{feff}a\r\n\r\n\u{feff}é\r\n", "a\ré\r", " # note\n\ta \n \né\n\n"];
        let utf16: [Vec<u8>; 2] = [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)];
        for text in texts.map(|text| text.as_bytes().to_vec()).into_iter().chain(utf16) {
            assert_eq!(lines(&text).unwrap(), ["a", "é"], "{text:?}");
        }
    }

    #[test]
    fn undecodable_text_is_an_error() {
        for (text, words) in [
            (&b"a\r\n\r\n\xe9"[..], "line 3 of list: the file is not UTF-8"),
            (b"a\0\n\0", "UTF-16 without"),
            (b"\xff\xfea", "not valid UTF-16"),
        ] {
            let error = format!("{:#}", lines(text).unwrap_err());
            assert!(error.contains(words), "{error}");
        }
    }
}
