//! `d7y image`: an image on this node, or in its registry. The registry is asked as the peer asks it; no daemon is needed for that.

mod convert;
mod fetch;
mod file;
mod listing;
mod publish;
mod registry;
mod source;
mod view;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use d7y_image::IndexSigner;
use d7y_origin::image::{Image, ImageName, Platform};

use crate::node_peer::NodePeer;
use crate::output::Output;
use crate::status;
use convert::TargetFormat;
use publish::Existing;
use registry::Registry;
use view::{View, Viewed, each_layer};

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
    /// Show the format of each layer of an image in its registry, or of a file, and how d7y reads it; downloads metadata only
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
        Command::Inspect { image, output } => image.show(View::Formats(*output)),
        Command::Tree(image) => image.show(View::Files),
        Command::Check(image) => image.show(View::Verdicts),
        Command::Index { image, key, force } => {
            index(image, key, if *force { Existing::Replace } else { Existing::Keep })
        }
    };
    let is_unread = |error: &io::Error| error.kind() == io::ErrorKind::BrokenPipe;
    done.or_else(
        |error| if error.downcast_ref().is_some_and(is_unread) { Ok(ExitCode::SUCCESS) } else { Err(error) },
    )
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
    let code = each_layer(&image.layers, |layer| publish::publish(&registry, layer, &signer, existing));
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
