//! Values that live in files of their own: `secretAccessKey: {fromFile: /etc/d7y/s3.secret}`.
//!
//! Only the configuration file can name such a file. `Secret` does not read it, because that type also parses the bodies of REST
//! requests, and the manager's settings must not make a peer read its disk.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde_json::Value;

use super::fault::Fault;
use super::tree::{Tree, position};
use super::values::MASK;

const KEY: &str = "fromFile";
/// Far more than any key or password. A larger file is a mistaken path.
const MAX_BYTES: u64 = 64 << 10;
/// Editors on Windows write it at the start of a file.
pub(super) const BYTE_ORDER_MARK: char = '\u{feff}';

/// Replaces each `{fromFile: PATH}` by the file's text. Returns a fault for each file that cannot be used, whose value is then masked.
pub(super) fn expand(tree: &mut Tree, config: &Path) -> Vec<Fault> {
    if let Tree::Map(entries) = &*tree
        && let [(key, path)] = entries.as_slice()
        && key.value == KEY
    {
        let place = format!("{}: {KEY}", position(config, key.referenced));
        let (text, faults) = match read(&path.value) {
            Ok(text) => (text, Vec::new()),
            Err(problem) => (MASK.to_owned(), vec![Fault::new(place, problem)]),
        };
        *tree = Tree::Scalar(Value::String(text));
        return faults;
    }
    match tree {
        Tree::Map(entries) => {
            entries.iter_mut().flat_map(|(_, inner)| expand(&mut inner.value, config)).collect()
        }
        Tree::List(items) => items.iter_mut().flat_map(|item| expand(&mut item.value, config)).collect(),
        Tree::Scalar(_) => Vec::new(),
    }
}

fn read(path: &Tree) -> Result<String, String> {
    let path = match path {
        Tree::Scalar(Value::String(path)) if Path::new(path).is_absolute() => path,
        _ => return Err("must be an absolute path".to_owned()),
    };
    let failed = |error: io::Error| format!("cannot read {path}: {error}");
    // Opening a pipe would wait for its writer.
    let metadata = std::fs::metadata(path).map_err(failed)?;
    if !metadata.is_file() || metadata.len() > MAX_BYTES {
        return Err(format!("{path} is not a regular file of at most {MAX_BYTES} bytes"));
    }
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut bytes)).map_err(failed)?;
    // UTF-16 without a byte-order mark is valid UTF-8, with a zero byte beside each letter.
    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| format!("{path} is not UTF-8 text; save it as UTF-8"))?;
    secret_in(&text).map(str::to_owned).ok_or_else(|| format!("{path} is empty"))
}

/// The secret in a file's text, without a byte-order mark and the blank lines around it. Spaces on its own line stay, because a
/// password may begin or end with one.
pub fn secret_in(text: &str) -> Option<&str> {
    let text = text.trim_start_matches(BYTE_ORDER_MARK);
    let is_visible = |c: char| !c.is_whitespace();
    let (first, last) = (text.find(is_visible)?, text.rfind(is_visible)?);
    let start = text[..first].rfind(['\r', '\n']).map_or(0, |at| at + 1);
    let end = text[last..].find(['\r', '\n']).map_or(text.len(), |at| last + at);
    Some(&text[start..end])
}
