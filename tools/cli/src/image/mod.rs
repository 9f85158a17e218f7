//! `d7y image`: an image on this node, or in its registry. The registry is asked as the peer asks it; no daemon is needed for that.

mod convert;
mod fetch;
mod file;
mod listing;
mod publish;
mod registry;
mod source;
mod trace;
mod view;

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use d7y_command::output::Output;
use d7y_image::IndexSigner;
use d7y_origin::image::{Image, ImageName, Platform};

use crate::node_peer::NodePeer;
use crate::status;
use convert::TargetFormat;
use publish::Publication;
use registry::Registry;
use trace::Trace;
use view::{View, Viewed, each_layer};

/// For 16 MiB of an index or a copy: enough at 500 kbit/s.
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
    /// Show how much of each layer of an image is on this node, and where it came from
    Status(status::ImageArgs),
    /// Download a lazy image's layers into containerd, so that it can be exported, converted, pushed or used in a build
    Fetch(fetch::FetchArgs),
    /// Convert an image's layers to another format and push the result; unpacks into $TMPDIR
    Convert {
        #[command(flatten)]
        image: Named,
        /// REGISTRY/REPOSITORY:TAG of the new image
        target: ImageName,
        #[arg(long, value_enum)]
        format: TargetFormat,
    },
    /// Show each layer's format and how d7y reads it, for an image in a registry or a local file; downloads only metadata
    Inspect {
        #[command(flatten)]
        image: Viewed,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Output::Text)]
        output: Output,
    },
    /// List the files of each layer as d7y mounts them; downloads the layers that have no metadata of their own
    Tree(Viewed),
    /// Download a whole image, verify every digest, and compare each table of contents with its tar; unpacks into $TMPDIR
    Check(Viewed),
    /// Push an index of each layer of an image, so that even its first start does not wait for the whole download.
    /// The image is unchanged. Saves one layer at a time in $TMPDIR
    Index {
        #[command(flatten)]
        image: Named,
        /// File with the signing key (64 hex digits): the cluster's key, or one whose public key is in the seeds' indexTrust.publicKeys
        #[arg(long, value_name = "PATH", default_value = "/etc/d7y/index.key")]
        key: PathBuf,
        /// Replace existing indexes
        #[arg(long)]
        force: bool,
        /// Add the access trace that d7y has recorded while the image ran on this host. A first start then prefetches those reads
        #[arg(long)]
        trace: bool,
    },
}

#[derive(clap::Args, Debug)]
struct Named {
    /// REGISTRY/REPOSITORY:TAG or REGISTRY/REPOSITORY@DIGEST
    image: ImageName,
    /// Platform to select from a multi-platform image
    #[arg(long, default_value_t = Platform::own())]
    platform: Platform,
    #[command(flatten)]
    peer: NodePeer,
}

impl Named {
    /// Each push may take as long as `upload`.
    fn open_to_push(&self, upload: Duration) -> Result<(Registry, Image)> {
        let mut config = self.peer.config()?.origins();
        let image = Registry::new(config.clone())?.image(&self.image, &self.platform)?;
        (config.timeouts.response, config.timeouts.no_progress) = (Some(upload.into()), (2 * upload).into());
        Ok((Registry::new(config)?, image))
    }
}

pub fn run(args: &Args) -> Result<ExitCode> {
    let done = match &args.command {
        Command::Status(args) => crate::block_on(status::image(args)),
        Command::Fetch(args) => crate::block_on(fetch::fetch(args)),
        Command::Convert { image, target, format } => convert(image, target, *format),
        Command::Inspect { image, output } => image.show(View::Formats(*output)),
        Command::Tree(image) => image.show(View::Files),
        Command::Check(image) => image.show(View::Verdicts),
        Command::Index { image, key, force, trace } => index(image, key, *force, *trace),
    };
    let is_unread = |error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe;
    done.or_else(
        |error| if error.downcast_ref().is_some_and(is_unread) { Ok(ExitCode::SUCCESS) } else { Err(error) },
    )
}

fn convert(named: &Named, target: &ImageName, format: TargetFormat) -> Result<ExitCode> {
    let (registry, image) = named.open_to_push(LAYER_UPLOAD)?;
    let manifest = convert::convert(&registry, &named.image, &image, target, format)?;
    println!("{target}@{manifest}");
    Ok(ExitCode::SUCCESS)
}

fn index(named: &Named, key: &Path, replaces: bool, adds_trace: bool) -> Result<ExitCode> {
    let no_key = || {
        format!(
            "cannot read a signing key from {}; pass one with --key (generate it with `openssl rand -hex 32`)",
            key.display()
        )
    };
    let signer =
        IndexSigner::from_hex(&std::fs::read_to_string(key).with_context(no_key)?).with_context(no_key)?;
    let (registry, image) = named.open_to_push(UPLOAD)?;
    let trace = adds_trace.then(|| registry.runtime.block_on(Trace::recorded(&named.peer, image.manifest)));
    let (trace, publication) =
        (trace.transpose()?, Publication { registry: &registry, signer: &signer, replaces });
    let publish = |layer: &_| publication.publish(layer, trace.as_ref().map(|trace| trace.of_layer(layer)));
    let code = each_layer(&image.layers, publish);
    if image.root != image.manifest {
        eprintln!("This covers only {}. Repeat it with --platform for any other platform.", named.platform);
    }
    if code == ExitCode::SUCCESS {
        let public_key = hex::encode(signer.public_key());
        eprintln!(
            "To use the index, add this to the seeds' peer.yaml (the cluster's own key need not be listed):"
        );
        eprintln!(
            "  indexTrust: {{publishedAt: [{:?}], publicKeys: [{public_key:?}]}}",
            named.image.registry
        );
    }
    Ok(code)
}
