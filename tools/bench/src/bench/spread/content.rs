//! The random bytes that nodes fetch, as a file or as an image of one layer, and how one node fetches them.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_peer_client::LocalClient;
use d7y_types::{Compression, Format, LayerRef};
use serde::Serialize;

use crate::rig::client::Reference;
use crate::rig::cluster::Peer;
use crate::rig::image::{self, Image};
use crate::rig::lab::Lab;
use crate::rig::places::make_dir;

/// The interval at which a peer is asked whether it has the whole image.
const POLL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// An image that only the registry has
    NewImage,
    /// An image that the seed has already. Skipped with --gossip
    SeededImage,
    /// A file that only the origin has
    NewFile,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::NewImage => "new image",
            Self::SeededImage => "seeded image",
            Self::NewFile => "new file",
        }
    }
}

pub struct Content {
    pub kind: Kind,
    /// The size of the file or of the layer's blob.
    pub bytes: u64,
    pub form: Form,
}

pub enum Form {
    Image(Image),
    File(PathBuf),
}

impl Content {
    pub fn make(lab: &Lab, kind: Kind, mib: u32, number: usize) -> Result<Self> {
        let name = format!("spread-{number}");
        let (path, bytes) = (lab.dir().join(&name), u64::from(mib) << 20);
        if kind == Kind::NewFile {
            write_random(&path, bytes)?;
            return Ok(Self { kind, bytes, form: Form::File(path) });
        }
        make_dir(&path)?;
        (0..mib).try_for_each(|file| write_random(&path.join(format!("{file:04}")), 1 << 20))?;
        // A blob that is longer than its content would make the least time too long, because nodes do not receive the blob.
        let image = image::assemble(lab, &name, &["true"], &[image::Content::StoredTree(&path)])?;
        Ok(Self { kind, bytes: image.blob_bytes(), form: Form::Image(image) })
    }
}

/// Opens the image's layer as the snapshotter does. The peer then fetches all of it in the background.
pub fn open(peer: &Peer, image: &Image, reference: &Reference, deadline: Instant) -> Result<()> {
    let ((digest, size), diff_id) =
        image.layers.first().zip(image.diff_ids()?.pop()).context("the image has no layer")?;
    let layer = LayerRef {
        registry: reference.registry.clone(),
        repository: reference.repository.clone(),
        digest: digest.parse()?,
        diff_id: diff_id.parse()?,
        size: *size,
        compression: Compression::Gzip,
        format: Format::Tar,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let left = deadline.saturating_duration_since(Instant::now());
    runtime.block_on(async { LocalClient::new(peer.socket()).open_layer(&layer, left).await })?;
    Ok(())
}

/// Waits until the peer has verified every chunk of the image.
pub fn wait_complete(peer: &Peer, image: &Image, deadline: Instant) -> Result<()> {
    loop {
        let share = peer.share_present(image)?;
        if share >= 1.0 - f64::EPSILON {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "{} got only {:.1}% of the image", peer.host.name, share * 100.0);
        std::thread::sleep(POLL);
    }
}

fn write_random(path: &Path, bytes: u64) -> Result<()> {
    std::io::copy(&mut File::open("/dev/urandom")?.take(bytes), &mut File::create(path)?)?;
    Ok(())
}
