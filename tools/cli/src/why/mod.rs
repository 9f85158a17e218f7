//! `d7y why`: finds the starts of containers on this node that the user asks about. `report` explains them.

mod limits;
mod report;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::SystemTime;

use anyhow::{Context, Result, bail};
use d7y_chassis::config::{self, DaemonArgs};
use d7y_command::output::Output;
use d7y_installer::doctor::DEFAULT_SNAPSHOTTER;
use d7y_snapshotter::report::why::StartView;

use crate::image_name::Known;
use crate::names::Names;
use crate::status;

/// Of the ids that nerdctl and the kubelet's containerd make.
const ID_DIGITS: usize = 64;
/// Fewer digits are more likely a part of a name.
const MIN_ID_DIGITS: usize = 4;

/// Explain where the time of a container's start went
///
/// Times count from containerd's first request about the image. The snapshotter remembers its last 64 starts.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// A container's name or id, a pod's name, or an image's name or digest. Default: the last start
    name: Option<String>,
    /// Show every matching start, not only the last
    #[arg(long)]
    all: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// The snapshotter's metrics address (its key `metrics.listen`)
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:4004")]
    snapshotter: SocketAddr,
    /// containerd's socket, from which tags and container names are read. Default: the snapshotter's `containerd.socket`
    #[arg(long, value_name = "PATH")]
    containerd: Option<PathBuf>,
}

pub async fn run(args: &Args) -> Result<ExitCode> {
    let starts = status::ask(status::SNAPSHOTTER, args.snapshotter, "/starts").await;
    let starts: Vec<StartView> = starts
        .context("cannot read the starts of containers; run this on their node, or check --snapshotter")?;
    let mut names = Names::default();
    let is_complete = |start: &&StartView| !Known::lacks_tag(&start.image) && !is_id(own_key(start));
    if !select(&starts, args, &names).is_ok_and(|found| found.iter().all(is_complete)) {
        names =
            Names::ask(args.containerd.clone().or_else(|| configured().containerd.socket).as_deref()).await;
    }
    let mut volumes = status::volumes::at(args.snapshotter).await;
    let last_pod = starts.first().map(|last| names.of_container(own_key(last))).unwrap_or_default();
    volumes.retain(|volume| match &args.name {
        Some(name) => status::volumes::is_meant(volume, name),
        None => last_pod.contains(&volume.pod.name),
    });
    let wanted = match select(&starts, args, &names) {
        Ok(wanted) => wanted,
        Err(_) if !volumes.is_empty() => Vec::new(),
        // That it is not lazy may be why it is slow.
        Err(unknown) => {
            let left = status::left_at(args.snapshotter, args.name.as_deref(), &names).await;
            return status::not_lazy(left, args.output, unknown);
        }
    };
    let (now, has_volumes) = (SystemTime::now(), !volumes.is_empty());
    let text = |start: &&StartView| report::text(start, &title(start, &names), &starts, now, has_volumes);
    // The kubelet mounts the volumes before it starts a container.
    let mut texts: Vec<_> =
        volumes.iter().map(status::volumes::explain).chain(wanted.iter().map(text)).collect();
    // The peer's socket is that of this host.
    if let Some(last) =
        wanted.first().filter(|_| args.output == Output::Text && args.snapshotter.ip().is_loopback())
    {
        let limits = limits::explain(args.snapshotter, &configured().peer.socket, &last.manifest).await;
        texts.extend(limits.unwrap_or_default());
    }
    let of_volumes: Vec<_> = volumes.iter().map(StartView::from).collect();
    let all: Vec<_> = wanted.into_iter().chain(&of_volumes).collect();
    args.output.print(&all, &texts.join("\n")).map(|()| ExitCode::SUCCESS)
}

fn configured() -> d7y_snapshotter::Config {
    let file = Some(Path::new(DEFAULT_SNAPSHOTTER)).filter(|file| file.exists()).map(PathBuf::from);
    let args = DaemonArgs { config: file, ..DaemonArgs::default() };
    let loaded = config::load::<d7y_snapshotter::Config>(d7y_snapshotter::DAEMON.name, &args);
    loaded.map(|loaded| loaded.config).unwrap_or_default()
}

/// The last start first. A container of that name wins over images whose name contains it.
fn select<'a>(starts: &'a [StartView], args: &Args, names: &Names) -> Result<Vec<&'a StartView>> {
    if starts.is_empty() {
        bail!("no container has been started from a lazy image since the snapshotter began");
    }
    let mut wanted: Vec<_> = starts.iter().collect();
    if let Some(name) = &args.name {
        wanted.retain(|start| is_container(start, name, names));
        if wanted.is_empty() {
            wanted.extend(starts.iter().filter(|it| names.image(&it.image, &it.manifest).is_meant_by(name)));
        }
        if wanted.is_empty() {
            let known: Vec<_> = starts.iter().map(|start| title(start, names)).collect();
            bail!(
                "no recent start matches {name:?}; only lazy starts are recorded, and the snapshotter remembers:\n  {}{}",
                known.join("\n  "),
                names.hint()
            );
        }
    }
    if !args.all {
        wanted.truncate(1);
    }
    Ok(wanted)
}

fn is_container(start: &StartView, name: &str, names: &Names) -> bool {
    // kubectl prints pods so.
    let (own, name) = (own_key(start), name.strip_prefix("pod/").unwrap_or(name));
    // Such as the 12 digits that `nerdctl ps` prints.
    let begins_id = is_id(own) && name.len() >= MIN_ID_DIGITS && own.starts_with(name);
    let known = names.of_container(own);
    start.container == name
        || own == name
        || begins_id
        || known.iter().any(|one| one == name)
        || (!known.is_empty() && known.join("/") == name)
}

/// The container and its image.
fn title(start: &StartView, names: &Names) -> String {
    let container = match names.of_container(own_key(start)) {
        [] => start.container.clone(),
        known => known.join("/"),
    };
    format!("{container} ({})", names.image(&start.image, &start.manifest).shown())
}

/// The snapshot's key without containerd's namespace and number.
fn own_key(start: &StartView) -> &str {
    start.container.rsplit('/').next().unwrap_or_default()
}

fn is_id(key: &str) -> bool {
    key.len() == ID_DIGITS && key.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starts() -> Vec<StartView> {
        let start = |container: &str, image: &str| {
            serde_json::json!({
                "container": container, "image": image, "manifest": "sha256:00", "unixMs": 1_000,
                "steps": [],
                "reads": {"missed": 0, "failed": 0, "waitedMs": 0.0, "bySource": [], "slowest": []},
            })
        };
        let all = [
            start("default/9/web", "registry.example/app:2"),
            start("default/6/web-old", "registry.example/app:1"),
        ];
        serde_json::from_value(serde_json::Value::Array(all.into())).unwrap()
    }

    fn args(name: Option<&str>, all: bool) -> Args {
        let snapshotter = ([127, 0, 0, 1], 1).into();
        Args { name: name.map(Into::into), all, output: Output::Text, snapshotter, containerd: None }
    }

    #[test]
    fn containers_are_meant_by_name_and_images_by_any_part() {
        let table = [
            (None, false, vec!["default/9/web"]),
            (None, true, vec!["default/9/web", "default/6/web-old"]),
            (Some("web"), true, vec!["default/9/web"]),
            (Some("pod/web"), true, vec!["default/9/web"]),
            (Some("default/6/web-old"), true, vec!["default/6/web-old"]),
            (Some("app:1"), false, vec!["default/6/web-old"]),
            (Some("app"), false, vec!["default/9/web"]),
        ];
        for (name, all, expected) in table {
            let starts = starts();
            let found = select(&starts, &args(name, all), &Names::default()).unwrap();
            let found: Vec<_> = found.iter().map(|start| start.container.as_str()).collect();
            assert_eq!(found, expected, "{name:?}");
        }
        let id = "5f3c".repeat(16);
        let with_id = || {
            let mut all = starts();
            all[1].container = format!("default/6/{id}");
            all
        };
        for (name, found) in
            [(&id[..12], true), (&id, true), ("5f3d5f3c5f3c", false), ("f3c5f3c5f3c5", false)]
        {
            let found_one = select(&with_id(), &args(Some(name), true), &Names::default()).is_ok();
            assert_eq!(found_one, found, "{name:?}");
        }
        let unknown = select(&starts(), &args(Some("db"), false), &Names::default()).unwrap_err().to_string();
        assert!(unknown.contains("default/9/web (registry.example/app:2)"), "{unknown}");
    }
}
