//! Processes that hang or starve, and tags that move: faults that need a whole node.

use std::net::IpAddr;
use std::sync::mpsc::channel;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use d7y_rig::client::{Client, Ctr, Started, usual};
use d7y_rig::cluster::{Cluster, D7yNode};
use d7y_rig::command::output;
use d7y_rig::counter::Answer;
use d7y_rig::daemon::Daemon;
use d7y_rig::group::{Group, Share};
use d7y_rig::host::Link;
use d7y_rig::http;
use d7y_rig::image::{Content, Files};
use d7y_rig::jobs::Jobs;
use d7y_rig::lab::Lab;
use d7y_rig::manager::Member;
use d7y_rig::service::Service;
use d7y_rig::weather::Weather;
use nix::sys::signal::Signal;

use crate::images::{Data, over_busybox};
use crate::reads::Readers;
use crate::stage::{
    SOON, UNLIMITED, in_lab, layer_bytes, node, printed, prints, push, serving_data, skipped, start,
    start_with, wait_until, warm,
};

/// 32 MiB take 45 s, several times as long as all that is done meanwhile, even on a loaded machine.
const SLOW: Link = Link(Some(6));

/// How long a process hangs.
const HANGS: Duration = Duration::from_secs(1);

const ROUGH: Weather = Weather { lost_from_percent: 1, lost_to_percent: 5, delay: Duration::from_millis(50) };

const MEMORY_BYTES: u64 = 64 << 20;
const CPU_PERCENT: u32 = 5;

/// Reads wait for whoever hangs, or go on without it; and for the next snapshotter, when systemd has killed one that hangs
/// (`WatchdogSec`).
#[test]
fn a_process_that_hangs_fails_no_read() -> Result<()> {
    in_lab(|lab| {
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let mut node = node(&cluster, lab, "node", &[], &[])?;
        let reads = Reads::start(lab, &cluster, &node)?;
        for service in [&cluster.scheduler, &cluster.seed.service, &node.peer.service, &node.snapshotter] {
            reads.wait_under_way(&node)?;
            service.daemon.signal(Signal::SIGSTOP)?;
            std::thread::sleep(HANGS);
            service.daemon.signal(Signal::SIGCONT)?;
        }
        reads.wait_under_way(&node)?;
        node.snapshotter.daemon.signal(Signal::SIGSTOP)?;
        std::thread::sleep(HANGS);
        node.snapshotter.restart_with(lab, &[])?;
        reads.finish(&node)
    })
}

/// A container that sums up its files over a slow link, and readers of the same files beside it.
struct Reads {
    data: Data,
    container: Started,
    readers: Readers,
}

impl Reads {
    fn start(lab: &Lab, cluster: &Cluster, node: &D7yNode) -> Result<Self> {
        let data = data(lab)?;
        let wanted = push(cluster, &data.image)?;
        node.node.host.limit(SLOW)?;
        let container = Ctr.start(&node.node, &wanted, "app")?;
        let readers = Readers::start(&container.rootfs, data.files());
        Ok(Self { data, container, readers })
    }

    /// Whatever befalls a process from here on befalls reads.
    fn wait_under_way(&self, node: &D7yNode) -> Result<()> {
        let before = self.readers.read();
        wait_until("reads are under way", || Ok(self.readers.read() > before))?;
        let present = node.peer.share_present(&self.data.image)?;
        ensure!(present < 1.0, "all is there already: nothing would be tested");
        Ok(())
    }

    /// At full speed.
    fn finish(self, node: &D7yNode) -> Result<()> {
        node.node.host.limit(UNLIMITED)?;
        self.readers.finish(SOON)?;
        prints(&self.container, &self.data.sum())
    }
}

/// 32 MiB.
fn data(lab: &Lab) -> Result<Data> {
    Data::summing(lab, "data", 256, 128 << 10)
}

/// Packets get lost, twenty times as often on the way in as a link may lose them, and overtake each other: the neighbour
/// counts as slow and not as gone, so the registry is not asked for what it has.
#[test]
fn a_link_that_loses_and_reorders_packets_costs_the_registry_nothing() -> Result<()> {
    in_lab(|lab| {
        let data = Data::summing(lab, "data", 32, 128 << 10)?;
        let (cluster, wanted, _warm) = warm(lab, &data.image)?;
        let node = node(&cluster, lab, "node", &[], &[])?;
        lab.set_weather(&node.node.host, ROUGH)?;
        let sent = layer_bytes(&cluster, &data.image);
        let container = printed(start(&node, &wanted, "app")?, &data.sum())?;
        Readers::start(&container.rootfs, data.files()).finish(SOON)?;
        let more = layer_bytes(&cluster, &data.image) - sent;
        ensure!(more == 0, "the registry was asked for {more} bytes that the seed has");
        Ok(())
    })
}

/// Whoever has resolved the tag gets the image that it named, and whoever comes later the other one.
#[test]
fn a_tag_that_moves_during_a_pull_changes_nothing_of_it() -> Result<()> {
    in_lab(|lab| {
        let image = |tag: &str, series| {
            let files = Files { count: 4, bytes: 64 << 10, series };
            Data::make(lab, tag, "cat /data/* | sha256sum; exec sleep 600", files)
        };
        let (old, new) = (image("old", 1)?, image("new", 2)?);
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let (wanted, client) = (push(&cluster, &old.image)?, usual(&lab.places));
        let node = node(&cluster, lab, "node", &[], &[])?;
        // The client has the manifest when it asks for its first blob, the config.
        let (ask, asked) = channel();
        let (go_on, moved) = channel::<()>();
        let (ask, moved) = (Mutex::new(Some(ask)), Mutex::new(moved));
        let client_address = IpAddr::from(node.node.host.address);
        cluster.registry.counter.set_rule(Some(Arc::new(move |request| {
            let is_first = || ask.lock().ok()?.take()?.send(()).ok();
            if request.client == client_address && request.blob.is_some() && is_first().is_some() {
                let _ = moved.lock().map(|moved| moved.recv_timeout(SOON));
            }
            Answer::Pass
        })));
        let (first, line) = std::thread::scope(|scope| {
            let pulling = scope.spawn(|| start_with(&*client, &node, &wanted, "first"));
            asked.recv_timeout(SOON).context("nobody asks for the config")?;
            cluster.registry.push_as(&new.image, "app", &old.image.tag)?;
            go_on.send(())?;
            pulling.join().expect("a client does not panic")
        })?;
        ensure!(line == old.sum(), "the container read {line}");
        first.end();
        client.pull(&node.node, &wanted)?;
        printed(start_with(&*client, &node, &wanted, "second")?, &new.sum()).map(drop)
    })
}

/// containerd 1.6.20 deletes the shared layer during the pull and fails it. The kubelet's next attempt must work.
#[test]
fn a_release_is_pulled_while_the_previous_one_is_removed() -> Result<()> {
    in_lab(|lab| {
        let release = |tag, layer| over_busybox(lab, tag, Content::Files { layer, count: 1 });
        let (old, new) = (release("old", 1)?, release("new", 2)?);
        ensure!(old.layers[0] == new.layers[0], "the releases share no layer");
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let (node, wanted) = (node(&cluster, lab, "node", &[], &[])?, push(&cluster, &new)?);
        Ctr.pull(&node.node, &push(&cluster, &old)?)?;
        let ctr = |words: &[&str]| output(&mut node.node.of_pods().ctr(words));
        let snapshots = || ctr(&["snapshots", "--snapshotter=d7y", "ls"]);
        let (names, before) = (ctr(&["images", "ls", "-q"])?, snapshots()?);
        let ((ask, asked), (go_on, removed)) = (channel(), channel::<()>());
        let (upper, removed) = (new.layers[1].0.clone(), Mutex::new(removed));
        cluster.registry.counter.set_rule(Some(Arc::new(move |request| {
            if request.blob.as_ref() == Some(&upper) && ask.send(()).is_ok() {
                let _ = removed.lock().map(|removed| removed.recv_timeout(SOON));
            }
            Answer::Pass
        })));
        std::thread::scope(|scope| {
            let pulling = scope.spawn(|| Ctr.pull(&node.node, &wanted));
            asked.recv_timeout(SOON).context("the new layer is not requested")?;
            ctr(&["images", "rm"].into_iter().chain(names.lines()).collect::<Vec<_>>())?;
            wait_until("containerd collects the old release", || Ok(snapshots()? != before))?;
            drop(go_on);
            pulling.join().expect("a client does not panic")
        })?;
        start(&node, &wanted, "new").map(drop)
    })
}

/// Nobody is killed, and everything is read.
#[test]
fn each_daemon_does_its_work_in_64_mebibytes() -> Result<()> {
    in_groups(|lab| {
        let data = data(lab)?;
        let mut cluster = Cluster::managed(lab, UNLIMITED)?;
        let wanted = push(&cluster, &data.image)?;
        let mut node = node(&cluster, lab, "node", &[], &[])?;
        let (share, manager) = (Share::MemoryBytes(MEMORY_BYTES), cluster.manager.as_mut());
        let manager = manager.context("the cluster has a manager")?;
        let of_cluster = [&mut manager.service, &mut cluster.scheduler, &mut cluster.seed.service];
        let mut groups = confine(lab, share, of_cluster)?;
        groups.extend(confine_node(lab, share, &mut node)?);
        manager.wait_for(Member::Scheduler)?;
        Jobs::of(manager).preheat_on("all-seeds", &wanted.reference, Instant::now() + SOON, |_| ())?;
        let container = Ctr.start(&node.node, &wanted, "app")?;
        Readers::start(&container.rootfs, data.files()).finish(SOON)?;
        prints(&container, &data.sum())?;
        for (daemon, group) in groups {
            let kills = group.memory_kills()?;
            ensure!(kills == 0 && daemon.ended().is_none(), "{} was killed", daemon.name());
        }
        Ok(())
    })
}

/// systemd starts each of them again.
#[test]
fn a_kill_for_want_of_memory_fails_no_read() -> Result<()> {
    in_groups(|lab| {
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let mut node = node(&cluster, lab, "node", &[], &[])?;
        let groups = confine_node(lab, Share::MemoryBytes(MEMORY_BYTES), &mut node)?;
        let reads = Reads::start(lab, &cluster, &node)?;
        for (is_peer, (daemon, group)) in [true, false].into_iter().zip(groups) {
            reads.wait_under_way(&node)?;
            let service = if is_peer { &mut node.peer.service } else { &mut node.snapshotter };
            group.exhaust(MEMORY_BYTES, &daemon, service.host())?;
            daemon.wait(SOON)?;
            ensure!(group.memory_kills()? > 0, "{} ended, and not for want of memory", daemon.name());
            service.restart(lab)?;
        }
        reads.finish(&node)
    })
}

/// The start takes its time, and whoever asks for the daemons' health is answered within five seconds.
#[test]
fn a_twentieth_of_a_core_is_enough_to_start_and_to_say_so() -> Result<()> {
    in_groups(|lab| {
        let (data, cluster, wanted) = serving_data(lab, 8, 512 << 10)?;
        let mut node = node(&cluster, lab, "node", &[], &[])?;
        let groups = confine_node(lab, Share::CpuPercent(CPU_PERCENT), &mut node)?;
        let (_container, line) = std::thread::scope(|scope| {
            let starting = scope.spawn(|| start(&node, &wanted, "app"));
            while !starting.is_finished() {
                for service in [&node.peer.service, &node.snapshotter] {
                    http::get(service.address(), "/healthy")
                        .with_context(|| service.daemon.name().to_owned())?;
                }
            }
            starting.join().expect("a client does not panic")
        })?;
        ensure!(line == data.sum(), "the container read {line}");
        for (daemon, group) in groups {
            ensure!(group.times_throttled()? > 0, "{} had all that it wanted", daemon.name());
        }
        Ok(())
    })
}

/// As where the unit's `TasksMax` is reached: what runs goes on, and what begins does too.
#[test]
fn without_one_more_thread_all_is_read() -> Result<()> {
    in_groups(|lab| {
        let (data, next) = (data(lab)?, Data::summing(lab, "next", 8, 512 << 10)?);
        let cluster = Cluster::start(lab, UNLIMITED)?;
        let (wanted, next_wanted) = (push(&cluster, &data.image)?, push(&cluster, &next.image)?);
        let mut node = node(&cluster, lab, "node", &[], &[])?;
        let groups = confine_node(lab, Share::Threads(1000), &mut node)?;
        node.node.host.limit(SLOW)?;
        let container = Ctr.start(&node.node, &wanted, "app")?;
        let readers = Readers::start(&container.rootfs, data.files());
        groups.iter().try_for_each(|(_, group)| group.allow_no_more_threads())?;
        node.node.host.limit(UNLIMITED)?;
        readers.finish(SOON)?;
        let _next = printed(start(&node, &next_wanted, "next")?, &next.sum())?;
        for (daemon, group) in groups {
            ensure!(daemon.ended().is_none(), "{} has ended", daemon.name());
            eprintln!("    {} was refused a thread {} times", daemon.name(), group.threads_refused()?);
        }
        Ok(())
    })
}

fn in_groups(test: impl FnOnce(&Lab) -> Result<()>) -> Result<()> {
    if !Group::are_here() {
        return skipped("control groups with memory, cpu and pids");
    }
    in_lab(test)
}

/// Each in a group of its own.
fn confine<const N: usize>(
    lab: &Lab,
    share: Share,
    services: [&mut Service; N],
) -> Result<Vec<(Daemon, Group)>> {
    let confined = services.into_iter().map(|service| {
        let group = Group::new(lab, service.daemon.name(), share)?;
        service.confine(lab, group.clone())?;
        Ok((service.daemon.clone(), group))
    });
    confined.collect()
}

/// containerd is started again, too: it would wait a while before it dials the snapshotter's socket once more.
fn confine_node(lab: &Lab, share: Share, node: &mut D7yNode) -> Result<Vec<(Daemon, Group)>> {
    let confined = confine(lab, share, [&mut node.peer.service, &mut node.snapshotter])?;
    node.node.containerd.kill()?;
    node.node.restart(lab)?;
    Ok(confined)
}
