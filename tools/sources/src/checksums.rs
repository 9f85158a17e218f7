//! `--checksums`: the formats that `sha256sum -c` reads, and that of `openssl dgst`.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use d7y_types::Sha256Digest;
use globset::GlobSet;

use super::found::{Found, below};
use super::typed;

const FORMATS: &str =
    "expected 64 hex digits and a path, or `SHA256 (PATH) = DIGITS`; for a digest alone use --digest";
/// The beginnings of the names of algorithms that a file may list beside SHA-256.
const OTHER_ALGORITHMS: [&[u8]; 5] = [b"MD5", b"SHA", b"BLAKE", b"RMD", b"SM3"];
/// An error names at most this many paths.
const MAX_NAMED_PATHS: usize = 20;

#[derive(Default)]
pub struct Checksums {
    exact: HashMap<PathBuf, Sha256Digest>,
    /// Blanks around a name may be part of it or a slip of the editor. These names have them removed.
    trimmed: HashMap<PathBuf, Sha256Digest>,
    /// A list cannot have a line for itself. A file with the list's name has to equal the list instead.
    own: Option<(PathBuf, Sha256Digest)>,
}

impl Checksums {
    /// Reads a file, or standard input for `-`.
    pub fn read(path: &Path) -> Result<Self> {
        let text = typed::read(path)?;
        let own = path.file_name().map(|name| (name.into(), Sha256Digest::of(&text)));
        Ok(Self { own, ..Self::parse(&text)? })
    }

    fn parse(text: &[u8]) -> Result<Self> {
        let (mut sums, mut in_signature) = (Self::default(), false);
        let is_signed = text.windows(20).any(|part| part == b"-----BEGIN PGP SIGNE");
        typed::parse_lines(text, "--checksums", |line| {
            match line.trim_ascii_end() {
                b"-----BEGIN PGP SIGNED MESSAGE-----" => {}
                b"-----BEGIN PGP SIGNATURE-----" => in_signature = true,
                b"-----END PGP SIGNATURE-----" => in_signature = false,
                _ if in_signature || (is_signed && line.starts_with(b"Hash: ")) => {}
                _ => sums.add(line)?,
            }
            Ok(())
        })?;
        ensure!(
            !sums.exact.is_empty(),
            "--checksums has no SHA-256 line with a path below the output directory"
        );
        Ok(sums)
    }

    pub fn of(&self, path: &Path) -> Result<Sha256Digest> {
        let digest = self.exact.get(path).or_else(|| self.trimmed.get(path));
        let own = self.own.as_ref().filter(|(name, _)| path == name || path == Path::new("SHA256SUMS"));
        digest.or(own.map(|(_, digest)| digest)).copied().with_context(|| {
            format!(
                "--checksums has no line for {} (in a directory or a list, skip it with --exclude {path:?})",
                path.display()
            )
        })
    }

    /// Fails, as `sha256sum -c` does, if a line is for none of the `files`.
    pub fn require_all(&self, files: &[Found], excluded: &GlobSet) -> Result<()> {
        let listed: HashSet<&Path> = files.iter().map(|file| file.path.as_path()).collect();
        let is_listed = |path: &Path| {
            let trimmed = below(OsStr::from_bytes(path.as_os_str().as_bytes().trim_ascii()));
            listed.contains(path) || trimmed.is_ok_and(|trimmed| listed.contains(trimmed.as_path()))
        };
        let mut missing: Vec<_> = self.exact.keys().filter(|path| !is_listed(path.as_path())).collect();
        missing.retain(|path| !path.ancestors().any(|path| excluded.is_match(path)));
        missing.sort();
        let named: Vec<_> = missing.iter().take(MAX_NAMED_PATHS).map(|path| format!("{path:?}")).collect();
        ensure!(
            missing.is_empty(),
            "{} of the files in --checksums are not listed: {}{}; to continue without them, add --include '*'",
            missing.len(),
            named.join(", "),
            if missing.len() > named.len() { " and more" } else { "" }
        );
        Ok(())
    }

    fn add(&mut self, line: &[u8]) -> Result<()> {
        let escaped = line.strip_prefix(b"\\");
        let line = escaped.unwrap_or(line);
        let (digest, name) = match (untagged(line), tagged(line)) {
            (Some(entry), _) => entry,
            (None, Some((algorithm, name, digits))) => match algorithm.to_ascii_uppercase().as_slice() {
                b"SHA256" | b"SHA-256" | b"SHA2-256" => (digest(digits).context(FORMATS)?, name),
                other if OTHER_ALGORITHMS.iter().any(|known| other.starts_with(known)) => return Ok(()),
                _ => bail!(FORMATS),
            },
            (None, None) => bail!(FORMATS),
        };
        let name = if escaped.is_some() { unescape(name)? } else { name.to_vec() };
        // No download has a path such as `../b`, so its line is for another file.
        let Ok(path) = below(OsStr::from_bytes(&name)) else { return Ok(()) };
        let earlier = self.exact.insert(path.clone(), digest);
        ensure!(
            earlier.is_none_or(|earlier| earlier == digest),
            "an earlier line gives {path:?} another digest"
        );
        if let Ok(trimmed) = below(OsStr::from_bytes(name.trim_ascii()))
            && trimmed != path
        {
            self.trimmed.insert(trimmed, digest);
        }
        Ok(())
    }
}

/// `DIGITS  NAME`, `DIGITS *NAME` or `DIGITS NAME`.
fn untagged(line: &[u8]) -> Option<(Sha256Digest, &[u8])> {
    let (digits, rest) = line.split_at(line.iter().position(u8::is_ascii_whitespace)?);
    let name = match rest {
        [_, b' ' | b'*', name @ ..] | [_, name @ ..] => name,
        [] => rest,
    };
    digest(digits).zip(Some(name)).filter(|_| !name.trim_ascii().is_empty())
}

/// The three parts of `ALGORITHM (NAME) = DIGITS`.
fn tagged(line: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (open, close) =
        (line.iter().position(|byte| *byte == b'(')?, line.iter().rposition(|byte| *byte == b')')?);
    let digits = line[close + 1..].trim_ascii().strip_prefix(b"=")?.trim_ascii();
    Some((line[..open].trim_ascii(), line.get(open + 1..close)?, digits))
}

fn digest(digits: &[u8]) -> Option<Sha256Digest> {
    let digits = str::from_utf8(digits).ok()?.to_ascii_lowercase();
    format!("sha256:{}", digits.strip_prefix("sha256:").unwrap_or(&digits)).parse().ok()
}

fn unescape(name: &[u8]) -> Result<Vec<u8>> {
    let (mut plain, mut bytes) = (Vec::new(), name.iter().copied());
    while let Some(byte) = bytes.next() {
        plain.push(match (byte == b'\\').then(|| bytes.next()) {
            None => byte,
            Some(Some(b'\\')) => b'\\',
            Some(Some(b'n')) => b'\n',
            Some(Some(b'r')) => b'\r',
            Some(_) => bail!("the path has a backslash that is not followed by a backslash, n or r"),
        });
    }
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Checksums> {
        Checksums::parse(text.replace('@', &"0A".repeat(32)).replace('!', &"0b".repeat(32)).as_bytes())
    }

    #[test]
    fn each_format_gives_the_digest_of_its_path() {
        for (text, path) in [
            ("\u{feff}@  ./a b\r\n\r\n# c\n", "a b"),
            ("@ *d/e", "d/e"),
            ("!  ../a\n!  /a\n!  b/../a\n@  a", "a"),
            ("@\ta", "a"),
            ("@   a \t", "a"),
            ("!  a \n@  a\n@  a", "a"),
            ("sha256:@ a (1) = b", "a (1) = b"),
            (r"\@  a\\b\nc", "a\\b\nc"),
            ("SHA512 (a (1)) = !!\nSHA256 (a (1)) = @", "a (1)"),
            ("SHA2-256(a)= @", "a"),
            (
                "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n@  a\n-----BEGIN PGP SIGNATURE-----\niQIz\n-----END PGP SIGNATURE-----",
                "a",
            ),
        ] {
            let sums = parse(text).unwrap();
            assert_eq!(sums.of(Path::new(path)).unwrap(), Sha256Digest([10; 32]), "{text}");
            assert!(sums.of(Path::new("other")).is_err());
        }
    }

    #[test]
    fn a_file_without_sha256_lines_is_an_error() {
        assert!(parse("").is_err() && parse("# none\nMD5 (a) = 0a\n@  /b").is_err());
    }

    #[test]
    fn an_unclear_line_is_an_error_with_its_number() {
        for line in ["d41d8cd9  b", "@", "@  ", "@@  b", "!  a", "SHA256 (b) = 0a", r"\@  b\c", "b @"] {
            let error = parse(&format!("@  a\n{line}")).err().map(|error| error.to_string());
            assert_eq!(error.as_deref(), Some("line 2 of --checksums"), "{line}");
        }
    }
}
