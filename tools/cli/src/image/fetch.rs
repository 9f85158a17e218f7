//! `d7y image fetch`: the layers of a lazy image into containerd's content store.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use d7y_command::signals;
use d7y_command::table::amount;
use d7y_installer::doctor::DEFAULT_SNAPSHOTTER;
use d7y_installer::doctor::settings::Settings;
use d7y_origin::image::ImageName;
use d7y_snapshotter::images::blobs::Blobs;
use tokio_util::sync::CancellationToken;

use crate::node_peer;

/// The wait for containerd to delete the leases of an interrupted fetch. They would keep its partial blobs for a day.
const RELEASE_WITHIN: Duration = Duration::from_secs(5);

#[derive(clap::Args, Debug)]
pub struct FetchArgs {
    /// Image name, as `ctr images ls` or `nerdctl images` shows it
    image: String,
    /// containerd namespace. Kubernetes uses k8s.io
    #[arg(short, long, default_value = "default")]
    namespace: String,
    /// The peer's configuration file, from which its socket path is read
    #[arg(long, value_name = "PATH", default_value = node_peer::USUAL)]
    peer: PathBuf,
    /// The snapshotter's configuration file, from which containerd's socket path is read
    #[arg(long, value_name = "PATH", default_value = DEFAULT_SNAPSHOTTER)]
    snapshotter: PathBuf,
}

pub async fn fetch(FetchArgs { image, namespace, peer, snapshotter }: &FetchArgs) -> Result<ExitCode> {
    let settings = Settings::sound(peer, snapshotter)?;
    let containerd = settings.snapshotter.containerd.socket.as_ref();
    let containerd = containerd.context(
        "containerd's socket is unknown; set containerd.socket in the snapshotter's configuration",
    )?;
    let mut names = vec![image.clone()];
    names.extend(image.parse::<ImageName>().map(|whole| whole.to_string()));
    let peer = node_peer::connect(&settings.peer.local.socket).await;
    let peer = peer.map_err(|why| anyhow!("{why}; start d7y-peer"))?;
    let (blobs, cancel) = (Blobs::new(containerd, peer), CancellationToken::new());
    let mut fetching = std::pin::pin!(blobs.fetch(namespace, &names, &cancel));
    let layers = tokio::select! {
        layers = &mut fetching => layers?,
        code = signals::interrupted() => {
            cancel.cancel();
            let _ = tokio::time::timeout(RELEASE_WITHIN, fetching).await;
            return code;
        }
    };
    match layers.len() {
        0 => println!("containerd already has all unpacked layers of {image}"),
        count => {
            let bytes = amount(layers.iter().map(|layer| layer.size).sum());
            println!("containerd has the layers of {image}: {count} fetched, {bytes}");
        }
    }
    Ok(ExitCode::SUCCESS)
}
