//! `--input-file`: one `URL [PATH] [sha256:DIGEST] [# COMMENT]` per line.
//!
//! A path may contain spaces. A word in it that could also be a digest, a URL or a comment is an error unless the path is in double
//! quotes, because a digest that became a file name would verify nothing.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use d7y_origin::origin_url;

use super::args::digest;
use super::found::{Found, below, file_name_of};
use super::typed;

/// The lengths in hex digits of MD5, SHA-1 and the SHA-2 family.
const DIGEST_LENGTHS: [usize; 6] = [32, 40, 56, 64, 96, 128];
const ALGORITHMS: [&str; 8] = ["sha1", "sha2", "sha3", "sha5", "sha-", "md5", "blake", "crc32"];
const QUOTE_IT: &str = "if it is part of the path, put the path in double quotes";

pub fn parse(text: &[u8]) -> Result<Vec<Found>> {
    let (mut files, mut places) = (Vec::<Found>::new(), HashMap::<PathBuf, usize>::new());
    typed::parse_lines(text, "--input-file", |line| {
        let file = entry(typed::utf8(line)?)?;
        let place = *places.entry(file.path.clone()).or_insert(files.len());
        match files.get(place) {
            Some(earlier) => {
                ensure!(*earlier == file, "an earlier line also writes {:?}; give each a path", file.path)
            }
            None => files.push(file),
        }
        Ok(())
    })?;
    Ok(files)
}

fn entry(line: &str) -> Result<Found> {
    let (url, rest) = first_word(line);
    ensure!(origin_url(url).is_ok(), "the line does not begin with a URL of http, https, hdfs, ftp or file");
    let (path, rest) = match rest.strip_prefix('"') {
        Some(quoted) => {
            let (path, rest) = quoted.split_once('"').context("the path has no closing quote")?;
            ensure!(
                !is_sha256(path),
                "write a digest without quotes; if this is a path, write it as \"./sha256:...\""
            );
            (path, rest)
        }
        None => unquoted_path(rest)?,
    };
    let (digest, rest) = match first_word(rest) {
        (word, rest) if is_sha256(word) => (Some(digest(word).map_err(anyhow::Error::msg)?), rest),
        _ => (None, rest.trim_start()),
    };
    ensure!(rest.is_empty() || rest.starts_with('#'), "expected URL [PATH] [sha256:DIGEST] [# COMMENT]");
    let is_directory = path.is_empty() || path == "." || path.ends_with('/');
    let path = if is_directory { below(Path::new(path).join(file_name_of(url)?))? } else { below(path)? };
    Ok(Found { digest, ..Found::new(url.to_owned(), path) })
}

/// Splits the text before the digest or comment.
fn unquoted_path(text: &str) -> Result<(&str, &str)> {
    let mut rest = text;
    loop {
        let (word, after) = first_word(rest);
        if word.is_empty() || word == "#" || is_sha256(word) {
            return Ok((text[..text.len() - rest.len()].trim_end(), rest));
        }
        ensure!(!word.starts_with('#'), "a comment begins with # and a space; {QUOTE_IT}");
        ensure!(!word.contains("://"), "the line has a second URL; write one URL per line");
        ensure!(
            !resembles_digest(word),
            "{word:?} looks like a digest; write sha256: and 64 hex digits, or {QUOTE_IT}"
        );
        rest = after;
    }
}

fn first_word(text: &str) -> (&str, &str) {
    let text = text.trim_start();
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

fn is_sha256(word: &str) -> bool {
    word.get(..7).is_some_and(|start| start.eq_ignore_ascii_case("sha256:"))
}

fn resembles_digest(word: &str) -> bool {
    let word = word.trim_matches(|letter: char| "\"'()[]<>,;".contains(letter)).to_ascii_lowercase();
    let last = word.rsplit([':', '=', ',', ';']).next().unwrap_or_default();
    let is_hex = DIGEST_LENGTHS.contains(&last.len()) && last.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_hex || (word.contains([':', '=']) && ALGORITHMS.iter().any(|name| word.starts_with(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Result<Vec<Found>> {
        parse(text.replace('@', &"0A".repeat(32)).as_bytes())
    }

    #[test]
    fn a_line_gives_its_path_and_digest() {
        for (rest, path, has_digest) in [
            ("", "a+b", false),
            ("# note sha256:@", "a+b", false),
            ("SHA256:@", "a+b", true),
            ("sha256:@ #note", "a+b", true),
            ("x/my  file\tsha256:@ # note", "x/my  file", true),
            ("sub/", "sub/a+b", false),
            (".", "a+b", false),
            ("blobs/@", &*format!("blobs/{}", "0A".repeat(32)), false),
            ("\"take #2\" sha256:@", "take #2", true),
            ("\nHTTP://h/c\nHTTP://h/c", "a+b", false),
        ] {
            let files = list(&format!("http://h/a%2Bb {rest}")).unwrap();
            assert_eq!((&*files[0].path, files[0].digest.is_some()), (Path::new(path), has_digest), "{rest}");
        }
    }

    #[test]
    fn an_unclear_line_is_an_error_with_its_number() {
        let rests = [
            "@",
            "b @",
            "sha512:@@",
            "sha256=@",
            "md5:00",
            "sha256:0a",
            "sha256:@ b",
            "\"sha256:@\" b",
            "b,sha256:@",
            "http://m/b",
            "take #2",
            "\"b",
            "../b",
            "a",
        ];
        for rest in rests {
            let error = list(&format!("http://h/a\nhttp://h/b {rest}")).err().map(|error| error.to_string());
            assert_eq!(error.as_deref(), Some("line 2 of --input-file"), "{rest}");
        }
        assert!(list("http://h/a \"sha256:@\"").is_err());
    }
}
