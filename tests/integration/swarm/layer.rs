use std::io::Write;

use d7y_origin::testing::FakeRegistry;
use d7y_tests::tar::Tar;
use d7y_types::{Compression, LayerRef, Sha256Digest};
use sha2::{Digest, Sha256};

/// A gzip layer of regular files with bytes that compress a little.
pub struct TestLayer {
    pub blob: Vec<u8>,
    pub diff_id: Sha256Digest,
    /// All files' contents in order, each padded to 4 KiB: what the device must hold.
    pub device: Vec<u8>,
}

impl TestLayer {
    pub fn random(files: u32, bytes: usize) -> Self {
        let mut state = u64::from(files) << 32 | bytes as u64 | 1;
        Self::of((0..files).map(|_| content(&mut state, bytes)))
    }

    /// The same of bytes that do not compress: its frames are its data.
    pub fn noise(files: u32, bytes: usize) -> Self {
        let mut state = u64::from(files) << 32 | bytes as u64 | 1;
        Self::of((0..files).map(|_| {
            let halves = [content(&mut state, bytes), content(&mut state, bytes)];
            halves[0].iter().zip(&halves[1]).map(|(high, low)| high << 4 ^ low).collect()
        }))
    }

    /// A layer of the files with these numbers: of two layers, files with the same number are the same.
    pub fn numbered(files: impl IntoIterator<Item = u32>, bytes: usize) -> Self {
        Self::of(files.into_iter().map(|n| Self::content_of(n, bytes)))
    }

    /// Files that compress well, with files of zeros between them.
    pub fn with_zeros(files: u32, bytes: usize) -> Self {
        let text = |n| Self::content_of(n, bytes).iter().map(|byte| byte & 3).collect();
        Self::of((0..files).map(|n| if n % 3 == 1 { vec![0; bytes] } else { text(n) }))
    }

    /// The same, with the numbers as the files' names, and other content for each `version`.
    pub fn release(files: &[u32], version: u32, bytes: usize) -> Self {
        let contents = files.iter().map(|n| Self::content_of(n + 1000 * version, bytes));
        Self::called(|at| format!("lib/{}", files[at]), contents)
    }

    pub fn content_of(file: u32, bytes: usize) -> Vec<u8> {
        content(&mut (u64::from(file) + 1), bytes)
    }

    /// A layer that containerd unpacks and d7y does not take: an entry leads out of its root.
    pub fn escaping() -> Self {
        Self::called(|n| format!("../file-{n}"), (0..3).map(|n| content(&mut (n + 1), 10_000)))
    }

    /// As many files of 1 MiB in a tar as it is, whose end can be read alone.
    pub fn plain(files: u32) -> Self {
        let mut content = content(&mut 7, 1 << 20);
        let files = (0..files).map(|number| {
            content.chunks_mut(4096).for_each(|block| block[..4].copy_from_slice(&number.to_le_bytes()));
            content.clone()
        });
        let (tar, device) = Self::tar(|n| format!("file-{n:05}"), files);
        Self { diff_id: Sha256Digest(Sha256::digest(&tar).into()), blob: tar, device }
    }

    fn of(files: impl Iterator<Item = Vec<u8>>) -> Self {
        Self::called(|n| format!("file-{n:05}"), files)
    }

    fn tar(name: impl Fn(usize) -> String, files: impl Iterator<Item = Vec<u8>>) -> (Vec<u8>, Vec<u8>) {
        let (mut tar, mut device) = (Tar::default(), Vec::new());
        for (n, content) in files.enumerate() {
            tar = tar.file(name(n).as_bytes(), &content);
            device.extend_from_slice(&content);
            device.resize(device.len().next_multiple_of(4096), 0);
        }
        (tar.end(), device)
    }

    fn called(name: impl Fn(usize) -> String, files: impl Iterator<Item = Vec<u8>>) -> Self {
        let (tar, device) = Self::tar(name, files);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&tar).unwrap();
        let blob = gzip.finish().unwrap();
        Self { blob, diff_id: Sha256Digest(Sha256::digest(&tar).into()), device }
    }

    /// From now on the registry gives other files, in a blob of the same length.
    pub fn change(&self, registry: &FakeRegistry, layer: &LayerRef) {
        let mut other = Self::random(3, 50_000).blob;
        other.resize(self.blob.len(), 0);
        registry.change_blob(layer, other);
    }

    /// From now on the registry gives the same files in a blob with another time (RFC 1952, 2.3.1: MTIME).
    pub fn touch(&self, registry: &FakeRegistry, layer: &LayerRef) {
        let mut other = self.blob.clone();
        other[4] ^= 1;
        registry.change_blob(layer, other);
    }

    pub fn push(&self, registry: &FakeRegistry) -> LayerRef {
        LayerRef {
            diff_id: self.diff_id,
            compression: Compression::Gzip,
            ..registry.add_blob("app", self.blob.clone())
        }
    }
}

fn content(state: &mut u64, bytes: usize) -> Vec<u8> {
    let next = || {
        *state ^= *state << 13;
        *state ^= *state >> 7;
        *state ^= *state << 17;
        (*state >> 32) as u8 & 0x3f
    };
    std::iter::repeat_with(next).take(bytes).collect()
}
