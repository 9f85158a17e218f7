//! Decides which files of a volume are downloaded now. A repository often has its weights in several formats, and a program reads one.
//!
//! Small files are always due. While a format that has been read is incomplete, no other is downloaded. At other times, the formats
//! take turns, beginning with the one that model servers prefer.

use std::collections::BTreeMap;
use std::path::Path;

/// Configuration, code and most tokenizers are no larger.
const SMALL_BYTES: u64 = 16 << 20;
/// The extensions of weights, the preferred first.
const WEIGHTS: [&[&str]; 4] = [
    &["safetensors"],
    &["gguf"],
    &["bin", "pt", "pth", "ckpt"],
    &["onnx", "onnx_data", "h5", "msgpack", "ot", "tflite", "nemo"],
];

/// By default, all files are due.
#[derive(Default)]
pub struct Order {
    /// The format of each large file, by the file's number.
    files: BTreeMap<usize, usize>,
    formats: Vec<Format>,
    turn: Turn,
    /// The rank of the preferred weights.
    best: Option<Rank>,
}

/// The place in [`WEIGHTS`], and whether the files are in a subdirectory.
type Rank = (usize, bool);

/// The shards of one set of weights, or the other files of one directory and extension.
struct Format {
    /// `None` for files that are no weights.
    rank: Option<Rank>,
    missing: usize,
    is_read: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Turn {
    #[default]
    Read,
    UpTo(Option<Rank>),
}

impl Order {
    /// `files` are the paths and sizes of all files.
    pub fn new<'a>(files: impl Iterator<Item = (&'a Path, u64)>) -> Self {
        let (mut order, mut known) = (Self::default(), BTreeMap::new());
        for (number, (path, _)) in files.enumerate().filter(|(_, (_, bytes))| *bytes > SMALL_BYTES) {
            let extension = path.extension().and_then(|it| it.to_str()).unwrap_or_default();
            let place = WEIGHTS.iter().position(|names| names.contains(&extension));
            let key = (path.parent(), extension, place.map(|_| without_shard_numbers(path)));
            let format = *known.entry(key).or_insert_with(|| {
                let rank = place.map(|place| (place, path.iter().count() > 1));
                order.formats.push(Format { rank, missing: 0, is_read: false });
                order.formats.len() - 1
            });
            order.formats[format].missing += 1;
            order.files.insert(number, format);
        }
        order.best = order.formats.iter().filter_map(|format| format.rank).min();
        order.choose();
        order
    }

    pub fn is_due(&self, number: usize) -> bool {
        self.format(number).is_none_or(|format| match self.turn {
            _ if format.is_read || format.missing == 0 => true,
            Turn::Read => false,
            Turn::UpTo(rank) => format.rank <= rank,
        })
    }

    /// True if a program will probably read the file.
    pub fn is_likely(&self, number: usize) -> bool {
        self.format(number).is_none_or(|format| format.is_read || format.rank <= self.best)
    }

    /// Returns true if other files may be due now.
    pub fn note_read(&mut self, number: usize) -> bool {
        let is_new = self
            .files
            .get(&number)
            .is_some_and(|at| !std::mem::replace(&mut self.formats[*at].is_read, true));
        if is_new {
            self.choose();
        }
        is_new
    }

    /// Must be called once for each file.
    pub fn note_complete(&mut self, number: usize) {
        if let Some(at) = self.files.get(&number) {
            self.formats[*at].missing -= 1;
            self.choose();
        }
    }

    fn format(&self, number: usize) -> Option<&Format> {
        self.files.get(&number).map(|at| &self.formats[*at])
    }

    fn choose(&mut self) {
        let mut missing = self.formats.iter().filter(|format| format.missing > 0);
        let best = missing.clone().filter_map(|format| format.rank).min();
        self.turn = if missing.any(|format| format.is_read) { Turn::Read } else { Turn::UpTo(best) };
    }
}

/// A number that follows a letter needs a leading zero, because `Q4` and `fp16` are no shards.
fn without_shard_numbers(path: &Path) -> Vec<u8> {
    let (name, mut kept) = (path.file_name().unwrap_or_default().as_encoded_bytes(), Vec::new());
    for part in name.chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if !part[0].is_ascii_digit() || (part[0] != b'0' && kept.last().is_some_and(u8::is_ascii_alphabetic))
        {
            kept.extend(part);
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(names: &[&str]) -> Order {
        Order::new(
            names.iter().map(|name| (Path::new(name), if name.ends_with("json") { 1 } else { 1 << 30 })),
        )
    }

    fn due(order: &Order, count: usize) -> Vec<usize> {
        (0..count).filter(|number| order.is_due(*number)).collect()
    }

    #[test]
    fn formats_take_turns_until_one_is_read() {
        let names =
            ["c.json", "m-1.bin", "m-2.bin", "m-1.safetensors", "m.onnx", "old/m.safetensors", "t.parquet"];
        let mut order = of(&names);
        assert_eq!(due(&order, 7), [0, 3, 6]);
        assert!((0..7).all(|number| order.is_likely(number) == order.is_due(number)));
        assert!(order.note_read(1) && !order.note_read(2) && !order.note_read(0));
        assert_eq!(due(&order, 7), [0, 1, 2]);
        [1, 2, 3].into_iter().for_each(|number| order.note_complete(number));
        assert_eq!(due(&order, 7), [0, 1, 2, 3, 5, 6]);
        order.note_complete(5);
        assert!(order.is_due(4));
    }

    #[test]
    fn variants_of_the_weights_are_formats_of_their_own() {
        for (names, expected) in [
            (["m-Q4_0.gguf", "m-Q5_0.gguf"], &[0][..]),
            (["model-1-of-2.safetensors", "consolidated.safetensors"], &[0]),
            (["m.fp16.bin", "m.fp32.bin"], &[0]),
            (["part01.bin", "part02.bin"], &[0, 1]),
            (["a.parquet", "b.parquet"], &[0, 1]),
        ] {
            let mut order = of(&names);
            order.note_read(0);
            assert_eq!(due(&order, 2), expected, "{names:?}");
        }
    }
}
