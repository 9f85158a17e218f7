//! `d7y image`: an image on this node, or in its registry. The registry is asked as the peer asks it; no daemon is needed for that.

mod convert;
mod fetch;
mod listing;
mod publish;
mod registry;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use d7y_image::{IndexSigner, LayerIndex, layer_tree};
use d7y_origin::image::{Image, ImageName, Platform};
use d7y_types::{Format, LayerRef};
use serde_json::json;

use crate::node_peer::NodePeer;
use crate::output::Output;
use crate::status;
use crate::status::table::{Table, amount, short};
use convert::TargetFormat;
use listing::Listing;
use publish::Existing;
use registry::Registry;

/// For one part of a pack: enough at 500 kbit/s.
const UPLOAD: Duration = Duration::from_secs(300);
/// For a converted layer: enough for 2 GiB at 10 Mbit/s, or 20 GiB at 100.
const LAYER_UPLOAD: Duration = Duration::from_secs(1800);

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Show how much of each layer of an image is on this node, and who gave it
    Status(status::ImageArgs),
    /// Give containerd the layers of a lazy image on this node, from peers or its registry, so that it can be exported, converted, pushed or
    /// built on
    Fetch(fetch::FetchArgs),
    /// Push an image with the same files in layers of another format; unpacks into $TMPDIR
    Convert {
        #[command(flatten)]
        image: Named,
        /// REGISTRY/REPOSITORY:TAG of the new image
        target: ImageName,
        #[arg(long, value_enum)]
        format: TargetFormat,
    },
    /// Show the format of each layer of an image in its registry, and how d7y reads it; downloads metadata only
    Inspect {
        #[command(flatten)]
        image: Viewed,
        /// Text for people, or JSON
        #[arg(short, long, value_enum, default_value_t = Output::Text)]
        output: Output,
    },
    /// List the files of each layer as d7y mounts them; downloads the layers that have no metadata of their own
    Tree(Viewed),
    /// Download all of an image, check every digest, and that a table of contents says what its tar says; unpacks into $TMPDIR
    Check(Viewed),
    /// Push an index and a pack beside each layer of an image, so that its first start ever downloads only what it touches; the image stays
    /// as it is, and takes about twice the room in its registry
    Index {
        #[command(flatten)]
        image: Named,
        /// The key to sign with, 64 hex digits: the cluster's, or any whose public key the seeds have under indexTrust.publicKeys
        #[arg(long, value_name = "PATH", default_value = "/etc/d7y/index.key")]
        key: PathBuf,
        /// Replace indexes that are there
        #[arg(long)]
        force: bool,
    },
}

#[derive(clap::Args, Debug)]
struct Named {
    /// REGISTRY/REPOSITORY:TAG, or with @DIGEST
    image: ImageName,
    /// Of an image for several
    #[arg(long, default_value_t = Platform::own())]
    platform: Platform,
    #[command(flatten)]
    peer: NodePeer,
}

#[derive(clap::Args, Debug)]
struct Viewed {
    #[command(flatten)]
    named: Named,
    /// Read a SOCI image by its index, as a snapshotter with `sociIndexes: read` does
    #[arg(long)]
    soci: bool,
}

impl Viewed {
    fn open(&self) -> Result<(Registry, Image)> {
        let (registry, image) = self.named.open()?;
        Ok((registry, if self.soci { image.with_soci() } else { image }))
    }
}

impl Named {
    fn open(&self) -> Result<(Registry, Image)> {
        let registry = Registry::new(self.peer.config()?.origins())?;
        let image = registry.image(&self.image, &self.platform)?;
        Ok((registry, image))
    }

    /// The same for a command whose pushes may take so long each.
    fn open_to_push(&self, upload: Duration) -> Result<(Registry, Image)> {
        let ((_, image), mut config) = (self.open()?, self.peer.config()?.origins());
        (config.timeouts.response, config.timeouts.no_progress) = (upload, 2 * upload);
        Ok((Registry::new(config)?, image))
    }
}

pub fn run(args: &Args) -> Result<ExitCode> {
    let done = match &args.command {
        Command::Status(args) => status::image(args),
        Command::Fetch(args) => fetch::fetch(args),
        Command::Convert { image, target, format } => convert(image, target, *format),
        Command::Inspect { image, output } => inspect(image, *output),
        Command::Tree(image) => tree(image),
        Command::Check(image) => {
            image.open().map(|(registry, image)| each_layer(&image, |layer| check_layer(&registry, layer)))
        }
        Command::Index { image, key, force } => {
            index(image, key, if *force { Existing::Replace } else { Existing::Keep })
        }
    };
    let is_unread = |error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe;
    done.or_else(
        |error| if error.downcast_ref().is_some_and(is_unread) { Ok(ExitCode::SUCCESS) } else { Err(error) },
    )
}

fn inspect(viewed: &Viewed, output: Output) -> Result<ExitCode> {
    let ((registry, image), named) = (viewed.open()?, &viewed.named);
    let (mut table, mut layers) =
        (Table::new(["LAYER", "TASK", "FORMAT", "SIZE", "CHUNKS", "PREFETCH", "READ"]), Vec::new());
    for layer in &image.layers {
        let (index, read) = match registry.metadata(layer)? {
            Ok(index) => (Some(index), "on demand".to_owned()),
            Err(why) => match registry.published(layer) {
                Some((index, key)) => (Some(index), format!("on demand, published by {}", short(&key))),
                None => (None, format!("whole, once per cluster: {why}")),
            },
        };
        let stored =
            |chunk: &u32| index.as_ref().map_or(0, |index| index.spans.places[*chunk as usize].range.length);
        let chunks = index.as_ref().map(|index| index.chunks.len() as u32);
        let prefetch: u64 = index.iter().flat_map(|index| &index.spans.prefetch).map(stored).sum();
        let elsewhere = chunks.filter(|_| layer.format == Format::NydusBootstrap).unwrap_or(0);
        let size = layer.size + (0..elsewhere).map(|chunk| stored(&chunk)).sum::<u64>();
        let (digest, task, format) =
            (layer.digest.to_string(), layer.task().to_string(), layer.format.to_string());
        layers.push(json!({
            "digest": digest, "diffId": layer.diff_id, "task": task, "format": format, "bytes": size,
            "onDemand": index.is_some(), "chunks": chunks, "prefetchBytes": prefetch, "read": read,
        }));
        let chunks = chunks.map_or("-".into(), |chunks| chunks.to_string());
        table.row([short(&digest), short(&task), format, amount(size), chunks, amount(prefetch), read]);
    }
    match output {
        Output::Json => {
            writeln!(io::stdout(), "{:#}", json!({ "manifest": image.manifest, "layers": layers }))?
        }
        Output::Text => write!(io::stdout(), "{}\n{}\n\n{}", named.image, image.manifest, table.text())?,
    }
    Ok(ExitCode::SUCCESS)
}

fn tree(viewed: &Viewed) -> Result<ExitCode> {
    let ((registry, image), mut out) = (viewed.open()?, io::BufWriter::new(io::stdout()));
    for layer in &image.layers {
        let index = registry.metadata(layer)?.or_else(|_| registry.read_whole(layer, None))?;
        write!(out, "# {} ({})\n{}", layer.digest, layer.format, Listing::of(&index, None)?)?;
    }
    Ok(out.flush().map(|()| ExitCode::SUCCESS)?)
}

fn convert(named: &Named, target: &ImageName, format: TargetFormat) -> Result<ExitCode> {
    let (registry, image) = named.open_to_push(LAYER_UPLOAD)?;
    let manifest = convert::convert(&registry, &named.image, &image, target, format)?;
    writeln!(io::stdout(), "{target}@{manifest}")?;
    Ok(ExitCode::SUCCESS)
}

fn index(named: &Named, key: &Path, existing: Existing) -> Result<ExitCode> {
    let no_key = || {
        format!(
            "no key to sign with in {}; name one with --key (`openssl rand -hex 32` makes one)",
            key.display()
        )
    };
    let signer =
        IndexSigner::from_hex(&std::fs::read_to_string(key).with_context(no_key)?).with_context(no_key)?;
    let (registry, image) = named.open_to_push(UPLOAD)?;
    let code = each_layer(&image, |layer| publish::publish(&registry, layer, &signer, existing));
    if code == ExitCode::SUCCESS {
        let public_key = publish::public_key(&signer);
        eprintln!("Seeds use it with this in peer.yaml (the cluster's own key need not be listed):");
        eprintln!(
            "  indexTrust: {{publishedAt: [{:?}], publicKeys: [{public_key:?}]}}",
            named.image.registry
        );
    }
    Ok(code)
}

/// Says what became of each, and goes on after one that fails.
fn each_layer(image: &Image, work: impl Fn(&LayerRef) -> Result<String>) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for layer in &image.layers {
        let verdict = work(layer).unwrap_or_else(|error| {
            code = ExitCode::FAILURE;
            format!("FAILED: {error:#}")
        });
        // The exit code is the answer, whoever reads this.
        let _ = writeln!(io::stdout(), "{} {}: {verdict}", short(&layer.digest.to_string()), layer.format);
    }
    code
}

fn check_layer(registry: &Registry, layer: &LayerRef) -> Result<String> {
    let Ok(index) = registry.metadata(layer)? else {
        let read = registry.read_whole(layer, None)?;
        let Some((index, _)) = registry.published(layer) else {
            return Ok("digest and diff id are right".into());
        };
        let content = |index: &LayerIndex| {
            index.chunks.iter().map(|chunk| (chunk.blocks, chunk.hash)).collect::<Vec<_>>()
        };
        let is_same = content(&index) == content(&read) && layer_tree(&index)? == layer_tree(&read)?;
        ensure!(
            is_same,
            "its published index has other files than the layer; `d7y image index --force` replaces it"
        );
        registry
            .read_spans(layer, &index, None)
            .context("its published pack is faulty, and `d7y image index --force` pushes it again")?;
        return Ok("digest and diff id are right, and so are its published index and pack".into());
    };
    let chunks = format!("{} chunks have their digests", index.chunks.len());
    if !layer.format.has_toc() {
        return registry.read_spans(layer, &index, None).map(|()| chunks);
    }
    let device = tempfile::tempfile().context("cannot make a file in $TMPDIR")?;
    registry.read_spans(layer, &index, Some(&device))?;
    let by_toc = Listing::of(&index, Some(&device))?;
    device.set_len(0)?;
    let by_tar = Listing::of(&registry.read_whole(layer, Some(&device))?, Some(&device))?;
    match by_toc.first_difference(&by_tar) {
        Some(path) => bail!(
            "its table of contents and its tar differ in {path}: a scanner sees other files than a container"
        ),
        None => Ok(format!("{chunks}, and the tar has the same files")),
    }
}
