//! `d7y status` and `d7y image status`: what the daemons of this node say about themselves, put together.

mod image;
mod node;
pub mod volumes;

use std::io::{ErrorKind, IsTerminal, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use d7y_command::http;
use d7y_command::output::Output;
use d7y_installer::doctor::settings::Settings;
use d7y_installer::doctor::{DEFAULT_PEER, WriteProbe};
use d7y_peer::status::StatusView;
use d7y_snapshotter::report::images::ImageView;
use d7y_snapshotter::report::left::LeftView;
use serde::de::DeserializeOwned;
use tokio::signal::unix::{SignalKind, signal};

use crate::image_name::Known;
use crate::names::Names;
use node::Node;

const PEER: &str = "d7y-peer";
pub const SNAPSHOTTER: &str = "d7y-snapshotter";
/// Between two looks of --watch.
const WATCH_EVERY: Duration = Duration::from_secs(2);
/// Clears the terminal and starts at its top.
const CLEAR: &str = "\x1b[2J\x1b[H";

/// Exit codes: 0 when the peer and the snapshotter, if this host has one, answered, 1 otherwise; 0 with --watch.
#[derive(clap::Args, Debug)]
pub struct NodeArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Refresh every 2 seconds until Ctrl-C. With -o json, print one line each time
    #[arg(short, long)]
    watch: bool,
}

#[derive(clap::Args, Debug)]
pub struct ImageArgs {
    /// The image's name, a part of its name, or the start of its manifest's digest
    image: String,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(clap::Args, Debug)]
struct CommonArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// The peer's configuration file, from which its metrics address is read
    #[arg(long, value_name = "PATH", default_value = DEFAULT_PEER)]
    peer: PathBuf,
    /// The snapshotter's configuration file
    #[arg(long, value_name = "PATH", default_value = "/etc/d7y/snapshotter.yaml")]
    snapshotter: PathBuf,
}

/// Where the daemons answer.
struct Places {
    peer: SocketAddr,
    /// A seed has none.
    snapshotter: Option<SocketAddr>,
    /// False on a host that only downloads files or serves the mirror, where the snapshotter's silence is no fault.
    expects_snapshotter: bool,
    containerd: Option<PathBuf>,
    store: PathBuf,
    /// Whether these are the daemons that `d7y setup` installs and `d7y uninstall` removes.
    are_installed: bool,
}

pub async fn node(args: &NodeArgs) -> Result<ExitCode> {
    let (places, output) = (args.common.places()?, args.common.output);
    if args.watch {
        let mut interrupted = signal(SignalKind::interrupt())?;
        return tokio::select! {
            _ = interrupted.recv() => Ok(ExitCode::SUCCESS),
            watched = watch(&places, output) => watched,
        };
    }
    let node = Node::look(&places, &mut WriteProbe::default()).await;
    output.print(&node, &node.text())?;
    Ok(if node.is_whole() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Ends when the reader closes standard output.
async fn watch(places: &Places, output: Output) -> Result<ExitCode> {
    let mut stdout = std::io::stdout();
    let (on_terminal, mut probe) = (stdout.is_terminal(), WriteProbe::default());
    loop {
        let node = Node::look(places, &mut probe).await;
        let frame = match output {
            Output::Json => serde_json::to_string(&node)? + "\n",
            Output::Text if on_terminal => format!("{CLEAR}{}", node.text()),
            Output::Text => {
                format!("{}\n{}\n", humantime::format_rfc3339_seconds(SystemTime::now()), node.text())
            }
        };
        match stdout.write_all(frame.as_bytes()).and_then(|()| stdout.flush()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(ExitCode::SUCCESS),
            written => written.context("cannot write to standard output")?,
        }
        tokio::time::sleep(WATCH_EVERY).await;
    }
}

pub async fn image(ImageArgs { image, common }: &ImageArgs) -> Result<ExitCode> {
    let places = common.places()?;
    let peer: StatusView = ask(PEER, places.peer, "/status").await?;
    // An older snapshotter does not know.
    let left: Vec<LeftView> = places.ask_snapshotter("/left").await.unwrap_or_default();
    let (images, mut names): (Vec<ImageView>, _) =
        (places.ask_snapshotter("/images").await?, Names::default());
    if image::find(&images, image, &names).map_or(true, |found| Known::lacks_tag(&found.reference)) {
        names = Names::ask(places.containerd.as_deref()).await;
    }
    let found = match image::find(&images, image, &names) {
        Ok(found) => found,
        Err(error) => return not_lazy(image::left(left, image, &names), common.output, error),
    };
    let mut status = image::Status::of(found, &peer, &names);
    status.left.extend(left.into_iter().filter(|left| left.manifest == found.manifest));
    common.output.print(&status, &status.text()).map(|()| ExitCode::SUCCESS)
}

/// What was left to containerd of an image; of the last one without a name. Nothing where an older snapshotter does not know.
pub async fn left_at(snapshotter: SocketAddr, name: Option<&str>, names: &Names) -> Vec<LeftView> {
    let all: Vec<LeftView> = ask(SNAPSHOTTER, snapshotter, "/left").await.unwrap_or_default();
    match name.map(str::to_owned).or_else(|| all.first().map(|last| last.reference.clone())) {
        Some(name) => image::left(all, &name, names),
        None => all,
    }
}

/// An image of which every layer was left to containerd, or one that nobody knows.
pub fn not_lazy(left: Vec<LeftView>, output: Output, unknown: anyhow::Error) -> Result<ExitCode> {
    let text = format!("{}\n{}", left.first().ok_or(unknown)?.reference, image::left_text(&left));
    output.print(&serde_json::json!({ "left": left }), &text).map(|()| ExitCode::SUCCESS)
}

impl CommonArgs {
    fn places(&self) -> Result<Places> {
        let settings = Settings::sound(&self.peer, &self.snapshotter)?;
        let peer = settings.peer.observability.listen.first().copied();
        let peer =
            peer.context("the peer serves no metrics: set observability.listen in its configuration")?;
        let snapshotter = settings.snapshotter.metrics.listen.filter(|_| settings.mounts());
        if settings.mounts() && snapshotter.is_none() {
            bail!("the snapshotter serves no metrics: set metrics.listen in its configuration");
        }
        let traces = [&self.snapshotter, &settings.snapshotter.root_directory];
        Ok(Places {
            expects_snapshotter: traces.iter().any(|path| path.try_exists().unwrap_or(true)),
            peer: http::reachable(peer),
            snapshotter: snapshotter.map(http::reachable),
            containerd: settings.snapshotter.containerd.socket,
            store: settings.peer.store.directory,
            are_installed: self.peer == Path::new(DEFAULT_PEER),
        })
    }
}

impl Places {
    /// A seed mounts nothing, and has nothing to say.
    async fn ask_snapshotter<T: DeserializeOwned + Default>(&self, path: &str) -> Result<T> {
        match self.snapshotter {
            Some(snapshotter) => ask(SNAPSHOTTER, snapshotter, path).await,
            None => Ok(T::default()),
        }
    }
}

pub async fn ask<T: DeserializeOwned>(daemon: &str, address: SocketAddr, path: &str) -> Result<T> {
    let answer = http::get(address, path).await.with_context(|| {
        format!("{daemon} does not answer at http://{address} (check `systemctl status {daemon}`)")
    })?;
    ensure!(answer.status == 200, "{daemon} at http://{address}{path} answers {}", answer.status);
    serde_json::from_str(&answer.body).with_context(|| {
        format!("cannot parse the response of {daemon}; check that it has the same version as d7y")
    })
}
