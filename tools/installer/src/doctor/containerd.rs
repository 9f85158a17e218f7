//! Whether containerd is there, new enough, told about d7y, and has listened.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Result;

use super::check::{Check, Fix, VERIFIERS};
use super::machine::{Machine, PluginState};
use super::settings::{Settings, is_forbidden};
use super::{Args, DEFAULT_SNAPSHOTTER, daemons, hosts, kata, pods, storage, system};
use crate::containerd::pulls::{self, DISABLE_ANNOTATIONS};
use crate::containerd::{self, Document, NAME as PLUGIN, Registries, Stanza, UserNamespaces, Version};

const VERSION: &str = "containerd.version";
const CONFIG: &str = "containerd.config";
const REGISTRIES: &str = "containerd.registries";
const RUNNING: &str = "containerd.running";
const KUBELET: &str = "kubelet.images";

pub async fn check(
    args: &Args,
    settings: &Settings,
    machine: &impl Machine,
    user_namespaces: UserNamespaces,
) -> Vec<Check> {
    let mut checks = versioned(args, settings, machine, user_namespaces);
    match &settings.snapshotter.containerd.socket {
        Some(socket) => match machine.plugin(socket).await {
            Err(_) if !machine.is_root() => {
                checks.push(Check::warning(
                    RUNNING,
                    "not checked: only root can ask containerd",
                    Fix::sudo(),
                ));
            }
            plugin => {
                let is_loaded = matches!(plugin, Ok(PluginState::Loaded));
                checks.push(running(socket, plugin, args.containerd_unit()));
                if is_loaded {
                    checks.extend(pods::check(args, socket, machine).await);
                }
            }
        },
        None => checks.push(Check::warning(
            RUNNING,
            "containerd.socket is not set, so the snapshotter cannot look up images to start them lazily",
            settings.set_snapshotter("containerd.socket: /run/containerd/containerd.sock"),
        )),
    }
    checks.extend(kubelet(args, settings));
    checks
}

/// Whether the logins of Kubernetes' image pull secrets reach the peer. Nothing where no kubelet is.
fn kubelet(args: &Args, settings: &Settings) -> Option<Check> {
    let path = &args.kubelet_config;
    let is_expected = args.layout.as_ref().and_then(|layout| layout.kubelet.as_ref()?.file().ok()).is_some();
    let config = std::fs::read_to_string(path)
        .ok()
        .or_else(|| (is_expected && !is_forbidden(path)).then(String::new))?;
    let wanted = format!("unix://{}", settings.snapshotter.image_service().display());
    let overriding = args.layout.as_ref().and_then(|layout| layout.kubelet_override(Path::new("/"), &wanted));
    if overriding.is_none() && containerd::kubelet::names(&config, &wanted) {
        return Some(Check::ok(KUBELET, "the kubelet passes image pull secrets to d7y"));
    }
    let detail =
        "images that need a pull secret are downloaded in full, because the kubelet does not pass it to d7y";
    // Setup does not replace another program's image service.
    let is_taken = overriding.is_some() || containerd::kubelet::other_service(&config).is_some();
    let path = overriding.as_ref().unwrap_or(path);
    let fix = match is_expected && !is_taken {
        true => Fix::run("d7y setup"),
        false => Fix::set(format!("imageServiceEndpoint: {wanted}"), path, "systemctl restart kubelet"),
    };
    Some(Check::warning(KUBELET, detail, fix))
}

/// The program, and what it makes of its configuration.
fn versioned(
    args: &Args,
    settings: &Settings,
    machine: &impl Machine,
    user_namespaces: UserNamespaces,
) -> Vec<Check> {
    if is_forbidden(&args.containerd_config) {
        let detail = format!("not checked: only root can read {}", args.containerd_config.display());
        return vec![Check::warning(CONFIG, detail, Fix::sudo())];
    }
    let release = machine.read(system::RELEASE_FILE);
    let version = match Version::of(&args.containerd, "install containerd, or pass --containerd") {
        Ok(version) => version,
        Err(error) => {
            let fix = Fix::run(system::containerd_package(&release, false));
            return vec![Check::failed(VERSION, format!("{error:#}"), fix)];
        }
    };
    let (config, upgrade) = (&settings.snapshotter, system::containerd_package(&release, true));
    let stanza = match Stanza::new(version, &config.socket, &config.root_directory) {
        Ok(stanza) => stanza.with(user_namespaces),
        Err(error) => {
            let fix = Fix::run(format!("{upgrade} && systemctl restart containerd"));
            return vec![Check::failed(VERSION, format!("{error:#}"), fix)];
        }
    };
    let found = Check::ok(VERSION, format!("{} is version {version}", args.containerd.display()));
    let unusable = |error: anyhow::Error| {
        let (path, program) = (args.containerd_config.display(), args.containerd.display());
        let fix = Fix::run(format!("sudoedit {path} && {program} --config {path} config dump"));
        Check::failed(CONFIG, format!("{error:#}"), fix)
    };
    let effective = &match containerd::dump(&args.containerd, &args.containerd_config) {
        Ok(effective) => effective,
        Err(error) => return vec![found, unusable(error)],
    };
    let configured = configured(args, settings, &stanza.beside(effective), effective.clone());
    let mut checks = vec![found, configured.unwrap_or_else(unusable)];
    checks.extend(verifiers(args, settings, (version, upgrade), effective));
    let (config, layout, install) = (&*args.containerd_config, args.layout.as_ref(), install(args, settings));
    let restart = Fix::run(format!("systemctl restart {}", args.containerd_unit()));
    let due_restart = is_restart_due(args, settings).then_some(restart);
    checks.extend(hosts::Hosts { version, config, effective, layout, install, due_restart }.check());
    checks.extend(registries(args, settings, effective));
    checks.extend(kata::check(effective, settings, machine));
    checks.extend(layout.and_then(|layout| storage::beside(settings, machine, &layout.root_in(effective))));
    checks
}

/// Whether the images of pods pass containerd's image verifiers. Nothing if there are none.
fn verifiers(
    args: &Args,
    settings: &Settings,
    (version, upgrade): (Version, &str),
    effective: &Document,
) -> Option<Check> {
    let directory = pulls::verifiers(effective)?;
    let (directory, config) = (directory.display(), &args.containerd_config);
    let restart = format!("systemctl restart {}", args.containerd_unit());
    if version < pulls::TRANSFER_SINCE {
        let detail = format!(
            "containerd {version} does not call the image verifiers in {directory} for pods; {} does",
            pulls::TRANSFER_SINCE
        );
        let fix = Fix::run(format!("{upgrade} && {restart}"));
        return Some(Check::warning(VERIFIERS, detail, fix));
    }
    if let Some((key, value)) = pulls::bypass(effective) {
        let detail = format!(
            "pods' images bypass the image verifiers in {directory}, because {key} makes containerd pull without its transfer service"
        );
        let fix = match pulls::disable_annotations(version, effective) {
            Some(true) => install(args, settings),
            _ => Fix::set(format!("{key} = {value}"), config, install(args, settings)),
        };
        return Some(Check::failed(VERIFIERS, detail, fix));
    }
    if is_restart_due(args, settings) {
        let detail = format!(
            "{} has changed since containerd started, so pods' images may still bypass the image verifiers in {directory}",
            config.display()
        );
        return Some(Check::warning(VERIFIERS, detail, Fix::run(restart)));
    }
    Some(Check::ok(VERIFIERS, format!("pods' images pass the image verifiers in {directory}")))
}

/// Whether the configuration file has changed since containerd started, which is when it creates its socket.
fn is_restart_due(args: &Args, settings: &Settings) -> bool {
    let modified = |path: &Path| std::fs::metadata(path).and_then(|found| found.modified()).ok();
    let started = settings.snapshotter.containerd.socket.as_deref().and_then(modified);
    started.is_some_and(|started| modified(&args.containerd_config) > Some(started))
}

/// The peer pulls for containerd: what containerd knows of registries it must know, too.
fn registries(args: &Args, settings: &Settings, effective: &Document) -> Option<Check> {
    let found = Registries::of_user(effective);
    let own = &settings.peer.origin.certs_directory;
    let ours: Vec<_> = std::env::split_paths(own).collect();
    if found.directories.iter().any(|directory| !ours.contains(directory)) {
        let theirs = std::env::join_paths(&found.directories).unwrap_or_default();
        let theirs = Path::new(&theirs).display();
        let detail = format!(
            "containerd reads registry settings from {theirs}, but d7y-peer reads them from {}",
            own.display()
        );
        let fix = settings.set_peer(format!("origin.certsDirectory: {theirs}"));
        return Some(Check::warning(REGISTRIES, detail, fix));
    }
    found.in_the_file.then(|| {
        let path = args.containerd_config.display();
        let detail = format!("d7y-peer does not read registry.mirrors and registry.configs of {path}");
        let line = format!(
            "config_path = \"{}\" instead, with a hosts.toml for each registry in that directory",
            ours.first().unwrap_or(own).display()
        );
        Check::warning(
            REGISTRIES,
            detail,
            Fix::set(line, &args.containerd_config, "systemctl restart containerd"),
        )
    })
}

/// What holds after defaults and imports must have nothing to add.
fn configured(args: &Args, settings: &Settings, stanza: &Stanza, mut effective: Document) -> Result<Check> {
    let path = args.containerd_config.display();
    stanza.apply(&mut effective)?;
    // Local pulls are lazy too. They matter only with verifiers, which have their own check.
    let is_needed =
        |key: &str, new: Option<&str>| !(key.ends_with(DISABLE_ANNOTATIONS) && new == Some("true"));
    let changes = effective.changes().iter().filter(|change| is_needed(&change.key, change.new.as_deref()));
    if let [first, rest @ ..] = &changes.collect::<Vec<_>>()[..] {
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        let new = first.new.as_deref().unwrap_or_default();
        let detail = format!("{path} should set {} = {new}{more}", first.key);
        return Ok(Check::failed(CONFIG, detail, install(args, settings)));
    }
    if let Some(others) = stanza.without_cri(&effective) {
        let detail = format!("{path} disables the CRI plugin: Kubernetes cannot use this node");
        let line = format!("disabled_plugins = {others:?}");
        let fix = Fix::set(line, &args.containerd_config, "systemctl restart containerd");
        return Ok(Check::warning(CONFIG, detail, fix));
    }
    let root_flag = args.layout.as_ref().and_then(|layout| layout.data_directory.as_deref());
    let root = &settings.snapshotter.root_directory;
    let measured = stanza.image_fs_directory(&effective, root_flag).filter(|path| !is_forbidden(path));
    let problem = measured.and_then(|directory| image_fs(&directory, root));
    Ok(problem.unwrap_or_else(|| Check::ok(CONFIG, format!("{path} selects d7y"))))
}

/// Warns unless the `directory` that containerd 1.x measures is on the disk of the snapshotter's `root`.
fn image_fs(directory: &Path, root: &Path) -> Option<Check> {
    if !directory.is_dir() {
        let detail = format!("{} is missing: the kubelet sees no disk space for images", directory.display());
        return Some(Check::warning(CONFIG, detail, Fix::run(format!("mkdir -p {}", directory.display()))));
    }
    let device = |path: &Path| std::fs::metadata(path).ok().map(|found| found.dev());
    (device(directory) != Some(device(root)?)).then(|| {
        let (directory, root) = (directory.display(), root.display());
        let detail = format!("the kubelet measures the disk of {directory}, but the images are in {root}");
        Check::warning(CONFIG, detail, Fix::run(format!("rmdir {directory} && ln -s {root} {directory}")))
    })
}

/// Says whatever is not as `d7y containerd config` has it by default: the stanza must name this snapshotter.
fn install(args: &Args, settings: &Settings) -> Fix {
    // Only setup knows a distribution's drop-ins, and repairs the images after the restart.
    if args.layout.as_ref().is_some_and(|layout| layout.kubelet.is_some()) {
        return Fix::run("d7y setup");
    }
    let config = &settings.snapshotter;
    let flags = [
        ("--config", args.containerd_config.as_path(), containerd::DEFAULT_CONFIG),
        ("--containerd", &args.containerd, containerd::DEFAULT_PROGRAM),
        ("--socket", &config.socket, containerd::DEFAULT_SOCKET),
        ("--root", &config.root_directory, containerd::DEFAULT_ROOT),
        ("--snapshotter", &args.snapshotter, DEFAULT_SNAPSHOTTER),
    ];
    let mut command = "d7y containerd config --write".to_owned();
    for (flag, value, _) in flags.into_iter().filter(|(_, value, default)| *value != Path::new(default)) {
        command.push_str(&format!(" {flag} {}", value.display()));
    }
    Fix::run(command + " && systemctl restart containerd")
}

/// The configuration is read at the start: a running containerd may know nothing of it yet.
fn running(socket: &Path, plugin: Result<PluginState>, unit: &str) -> Check {
    let shown = socket.display();
    let (detail, fix) = match plugin {
        Ok(PluginState::Loaded) => {
            return Check::ok(RUNNING, format!("containerd at {shown} has loaded the plugin {PLUGIN}"));
        }
        Ok(PluginState::Broken(why)) => (
            format!("containerd's plugin {PLUGIN} failed: {why}"),
            Fix::run(format!("systemctl restart d7y-snapshotter {unit}")),
        ),
        Ok(PluginState::Missing) => (
            format!("containerd at {shown} runs without the plugin {PLUGIN}"),
            Fix::run(format!("systemctl restart {unit}")),
        ),
        Err(error) => (format!("no containerd answers at {shown}: {error:#}"), daemons::start(unit)),
    };
    Check::failed(RUNNING, detail, fix)
}
