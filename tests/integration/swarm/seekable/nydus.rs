//! Images that Nydus's own builder makes, as its converters call it.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use d7y_image::{LayerIndex, NodeKind, layer_tree};
use d7y_origin::testing::FakeRegistry;
use d7y_peer_client::ClientError;
use d7y_tests::tar::Tar;
use d7y_types::{ByteRange, Format, LayerRef};

use crate::SOON;
use crate::endpoints::site::tool;
use crate::layer::TestLayer;
use crate::rig::Peer;

/// Converts each `N.tar` with the options in `$1`, and merges them. Blobs are left in `blobs`.
const CONVERT: &str = r#"set -e; mkdir blobs; sum() { sha256sum $1 | cut -c-64; }
for tar in *.tar; do
    case $1 in *targz-ref*) gzip $tar; tar=$tar.gz; cp $tar blobs; own=$tar ;; *) own=blob ;; esac
    $0 create --log-level error --whiteout-spec none --bootstrap boot $1 --blob blob $tar
    mkdir $tar.d; boots="$boots $tar.d/$(sum $own)"; digests="$digests,$(sum blob)"
    mv boot $tar.d/$(sum $own); mv blob blobs/$tar.blob
done
$0 merge --log-level error --bootstrap image.boot --blob-digests ${digests#,} $boots"#;

pub struct Builder(PathBuf);

pub struct Nydus {
    pub bootstrap: LayerRef,
    pub blobs: Vec<(LayerRef, Vec<u8>)>,
    /// Called by their numbers.
    pub files: Vec<Vec<u8>>,
}

/// Files of this length; those with the same number are the same.
pub fn files(numbers: impl IntoIterator<Item = u32>, bytes: usize) -> Vec<Vec<u8>> {
    numbers.into_iter().map(|number| TestLayer::content_of(number, bytes)).collect()
}

impl Builder {
    pub fn find() -> Option<Self> {
        tool("bin/nydus-image").map(Self)
    }

    /// Forty chunks, one for each file.
    pub fn usual(&self, registry: &FakeRegistry) -> Nydus {
        self.push(registry, "app", files(0..40, 100_000), "--type tar-rafs")
    }

    /// Of two layers.
    pub fn push(
        &self,
        registry: &FakeRegistry,
        repository: &str,
        files: Vec<Vec<u8>>,
        options: &str,
    ) -> Nydus {
        let directory = tempfile::tempdir().unwrap();
        let numbered: Vec<_> = files.iter().enumerate().collect();
        for (layer, files) in numbered.chunks(files.len().div_ceil(2)).enumerate() {
            let tar = files
                .iter()
                .fold(Tar::default(), |tar, (n, file)| tar.file(format!("{n:04}").as_bytes(), file));
            fs::write(directory.path().join(format!("{layer}.tar")), tar.end()).unwrap();
        }
        let said = Command::new("sh")
            .args(["-c", CONVERT])
            .arg(&self.0)
            .arg(options)
            .current_dir(&directory)
            .output()
            .unwrap();
        assert!(said.status.success(), "{options}: {}", String::from_utf8_lossy(&said.stderr));
        let blobs = fs::read_dir(directory.path().join("blobs"))
            .unwrap()
            .map(|blob| fs::read(blob.unwrap().path()).unwrap());
        let blobs = blobs.map(|blob| (registry.add_blob(repository, blob.clone()), blob)).collect();
        let tar =
            Tar::default().file(b"image/image.boot", &fs::read(directory.path().join("image.boot")).unwrap());
        let blob = registry.add_blob(repository, tar.end());
        Nydus {
            bootstrap: LayerRef { format: Format::NydusBootstrap, diff_id: blob.digest, ..blob },
            blobs,
            files,
        }
    }
}

impl Nydus {
    /// Reads files as the snapshotter does. Whatever comes is right.
    pub async fn read(
        &self,
        peer: &Peer,
        numbers: impl IntoIterator<Item = usize>,
    ) -> Result<(), ClientError> {
        let opened = peer.client.open_layer(&self.bootstrap, SOON).await?;
        let tree = layer_tree(&LayerIndex::decode(&fs::read(&opened.index_path).unwrap()).unwrap()).unwrap();
        for number in numbers {
            let node = tree.node(tree.lookup(format!("{number:04}").as_bytes()).unwrap());
            let NodeKind::Regular { device_offset, size } = node.kind else { panic!("{node:?}") };
            let range = ByteRange::new(device_offset, size);
            let mut read = peer.client.ensure_range(self.bootstrap.task(), range, SOON).await?.to_vec();
            if read.is_empty() {
                read.resize(size as usize, 0);
                fs::File::open(&opened.device_path).unwrap().read_exact_at(&mut read, device_offset).unwrap();
            }
            assert!(read == self.files[number], "file {number} differs");
        }
        Ok(())
    }

    pub async fn assert_reads(&self, peer: &Peer) {
        self.read(peer, 0..self.files.len()).await.unwrap();
    }

    /// The bytes of its blobs that the registry was asked for, over all that they have.
    pub fn copies(&self, registry: &FakeRegistry) -> f64 {
        self.requests(registry).iter().sum()
    }

    /// The same for each request, in order.
    pub fn requests(&self, registry: &FakeRegistry) -> Vec<f64> {
        let is_data =
            |target: &str| self.blobs.iter().any(|(blob, _)| target.ends_with(&blob.digest.to_hex()));
        let asked = registry.seen().into_iter().filter(|seen| is_data(&seen.target)).map(|seen| {
            let range = seen.range.expect("no blob is asked for whole");
            let (first, last) = range.trim_start_matches("bytes=").split_once('-').unwrap();
            last.parse::<f64>().unwrap() + 1.0 - first.parse::<f64>().unwrap()
        });
        asked.map(|bytes| bytes / self.bytes()).collect()
    }

    pub fn bytes(&self) -> f64 {
        self.blobs.iter().map(|(blob, _)| blob.size as f64).sum()
    }
}
