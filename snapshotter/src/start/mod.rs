//! Takes over from an earlier snapshotter, makes the owners of the folders, and spawns their tasks.

mod session;
mod sockets;

use std::sync::Arc;

use anyhow::Context;
use d7y_chassis::listen;
use d7y_chassis::metrics::{self, Health};
use d7y_chassis::obstacle::{self, Obstacle};
use d7y_chassis::spans::{SpanCounts, Spans};
use d7y_chassis::tasks::{OnEnd, Tasks};
use d7y_fuse::mounts::IdMappedMounts;
use d7y_fuse::{Session, inherited};
use d7y_image::Spacing;
use d7y_peer_client::LocalClient;
use d7y_proto::snapshots::snapshots_server::SnapshotsServer;
use tokio::net::UnixListener;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::transport::server::{Router, Server};

use self::sockets::{Inherited, Sockets};
use crate::config::Config;
use crate::container::{Containers, orphans};
use crate::containerd::differ::Differ;
use crate::daemon::DAEMON;
use crate::images::Images;
use crate::images::blobs::{AwaitedBlobs, BlobKeeper, Blobs, LinkedBlobs};
use crate::layers::announce::Announcer;
use crate::layers::blob_files::{BlobFiles, BlobRead};
use crate::layers::starting::Starting;
use crate::layers::{
    Connection, Disks, Driver, LayerFilesystem, Layers, LayersParts, List, Reader, Registry, earlier,
    id_mapped_mounts, probe_spacing,
};
use crate::meta::format::RootFormat;
use crate::meta::{MetaError, Store};
use crate::metrics::Metrics;
use crate::parts::Parts;
use crate::place::Place;
use crate::pods::ImageService;
use crate::pull::Puller;
use crate::report::Reporter;
use crate::resolve::{ContainerdContent, Resolver};
use crate::service::Snapshotter;
use crate::snapshots::{Snapshots, unknown};
use crate::vm::Guests;
use crate::volumes;

/// Requests of one connection at once: containerd sends all of a node's over one.
const MAX_CONCURRENT_REQUESTS: u32 = 1024;

/// Takes over what an earlier snapshotter left, binds every socket, then spawns the snapshotter's tasks.
pub async fn start(config: Config, tasks: Tasks) -> anyhow::Result<()> {
    d7y_chassis::raise_descriptor_limit();
    let mut inherited = inherited::take();
    let sockets = Sockets::open(&config, &mut inherited)?;
    let mut observability = Vec::new();
    if let Some(address) = config.metrics.listen {
        observability.push(listen::bind(address, "metrics.listen").await?);
    }
    let mut registry = metrics::registry(DAEMON.name, DAEMON.version);
    let own_metrics = Metrics::default();
    own_metrics.register(&mut registry);
    let counts = SpanCounts::register(&mut registry);
    let instance = nix::unistd::gethostname().unwrap_or_default();
    let spans = Spans::start(&config.tracing, &DAEMON, &instance.to_string_lossy(), counts, &tasks)?;
    let health = Health::new();

    obstacle::writable_directory(&config.root_directory, "rootDirectory")?;
    obstacle::writable_directory(&config.run_directory, "runDirectory")?;
    // Before anything below it is touched: the FUSE mount there is one snapshotter's.
    let lock = obstacle::lock(&config.run_directory, "runDirectory")?;
    tasks.on_flush("lock of the run directory", async move {
        drop(lock);
        Ok(())
    });
    let format = RootFormat::check(&config.root_directory)?;
    let (parts, session, links) = take_over(&config, &tasks, own_metrics, spans, inherited).await?;
    let (images, reporter) = (Arc::new(Images::new(&parts)), Arc::new(Reporter::new(&parts)));
    let containers = Arc::new(Containers::new(&parts, images.clone(), reporter.clone()));
    let puller =
        Puller::new(&parts, images.clone(), reporter.clone(), links.as_ref().map(|(it, _)| it.clone()));
    images.look_at_images();
    // After the last step that can refuse the start, and before the first request that mounts a layer.
    format.raise()?;

    let views = reporter.views(keep_images(&parts, &images, &containers, links));
    metrics::serve_views(&tasks, observability, Arc::new(registry), health.clone(), views);
    inform_peer(&parts, reporter, session, health);
    if !config.volumes.kubelet_directories.is_empty() {
        tasks.supervise("model volumes", volumes::serve(config.clone(), parts.metrics.clone()));
    }
    let denied = containers.denied();
    let snapshots = SnapshotsServer::new(Snapshotter::new(&parts, puller, containers, images));
    let router = Server::builder().max_concurrent_streams(MAX_CONCURRENT_REQUESTS).add_service(snapshots);
    serve(&tasks, "snapshots service", sockets.snapshots, router);
    if let Some((listener, containerd)) = sockets.images.zip(config.containerd.socket.clone()) {
        let router = Server::builder().add_service(ImageService::new(containerd, &parts, denied));
        serve(&tasks, "image service", listener, router);
    }
    Ok(())
}

fn inform_peer(parts: &Arc<Parts>, reporter: Arc<Reporter>, session: Arc<Session>, health: Health) {
    let Parts { config, tasks, peer, layers, .. } = &**parts;
    tasks.supervise("peer watch", session::watch_peer(peer.clone(), config.peer.socket.clone()));
    tasks.supervise("peer link", session::follow_peer(peer.clone(), session.clone(), layers.clone()));
    session::watch_session(tasks, session);
    let [starts, pins] = [parts; 2].map(Arc::clone);
    tasks.supervise("running starts", async move { starts.starting.run(&starts.peer).await });
    tasks.supervise("starts", async move { reporter.inform(health).await });
    tasks.supervise("pins", async move { pins.layers.pins().tell(&pins.peer, List::Mounted).await });
}

/// The links in containerd's content store, and their reads. They need containerd's socket.
type Links = (Arc<LinkedBlobs>, UnboundedReceiver<BlobRead>);

/// Spawns the tasks that make images complete, at the peer and in containerd's content store, and that clean up after them.
fn keep_images(
    parts: &Arc<Parts>,
    images: &Arc<Images>,
    containers: &Arc<Containers>,
    links: Option<Links>,
) -> Arc<AwaitedBlobs> {
    let Parts { config, tasks, peer, differ, .. } = &**parts;
    let ([listed, swept, stalled], containers) = ([images; 3].map(Arc::clone), Arc::clone(containers));
    tasks.supervise("layers of images", async move { listed.inform_peer().await });
    tasks.supervise("idle mounts", async move { tokio::join!(swept.sweep_idle(), swept.follow_peer()).0 });
    let Some((socket, differ)) = config.containerd.socket.as_ref().zip(differ.clone()) else {
        return Arc::default();
    };
    tasks.supervise("stale leases", async move { containers.end_stale_leases(&differ).await });
    tasks.supervise("local blobs", async move { stalled.offer_stalled().await });
    let keeper = BlobKeeper::new(Blobs::new(socket, peer.clone()), Arc::clone(parts));
    let awaited = keeper.awaited();
    tasks.supervise("blobs for containerd", keeper.run());
    if let Some((linked, blob_reads)) = links {
        tasks.supervise("linked blobs", linked.run(blob_reads, Arc::clone(&awaited), tasks.clone()));
    }
    awaited
}

async fn take_over(
    config: &Config,
    tasks: &Tasks,
    metrics: Metrics,
    spans: Spans,
    inherited: Inherited,
) -> anyhow::Result<(Arc<Parts>, Arc<Session>, Option<Links>)> {
    let place = Place::create(&config.root_directory, &config.run_directory)
        .context("cannot make rootDirectory or runDirectory")?;
    let peer = LocalClient::new(&config.peer.socket);
    let store = open_rows(config, &place)?;
    let registry = Arc::new(Registry::open(&place.records(), &place.mount_points())?);
    let reader = Reader::new(peer.clone(), config.read_deadline.get(), metrics.clone(), spans.clone());
    let ((recorder, starts, slow_reads), rows) = (reader.observers(), Arc::clone(&store));
    tasks.supervise("slow reads", async move { slow_reads.report(&rows).await });
    let (blob_files, blob_reads) = BlobFiles::new();
    let filesystem = Arc::new(LayerFilesystem::new(&place, Arc::new(reader), Arc::clone(&blob_files)));
    let connection = Connection::find(inherited, &peer, &place, config.driver).await?;
    if !connection.is_live() {
        orphans::kill_containers(tasks, config.containerd.socket.clone(), &place, &registry);
    }
    let (driver, is_new) = (connection.driver(), !connection.is_live());
    if driver == Driver::Fuse {
        place.separate_empty()?;
    }
    let parts = LayersParts {
        peer: peer.clone(),
        registry,
        filesystem: Arc::clone(&filesystem),
        driver,
        spacing: if driver == Driver::Erofs { probe_spacing(&place) } else { Spacing::Sparse },
        place: place.clone(),
        metrics: metrics.clone(),
    };
    let (layers, disks, guests) = adopt(config, tasks, parts, !is_new)?;
    let session = Arc::new(connection.serve(&place, filesystem)?);
    session::keep_at_service_manager(&session, is_new);
    let snapshots = Snapshots::new(Arc::clone(&store), place.clone(), probe_driver(driver, &place).await);
    let blobs = config.containerd.socket.as_ref().map(|socket| Blobs::new(socket, peer.clone()));
    let linked_blobs =
        blobs.map(|it| Arc::new(LinkedBlobs::new(it, Arc::clone(&store), blob_files, place.fuse())));
    let parts = Parts {
        config: config.clone(),
        tasks: tasks.clone(),
        snapshots: Arc::new(snapshots),
        announcer: Arc::new(Announcer::new(peer.clone(), config.containerd.clone())),
        resolver: resolver(config).map(Arc::new),
        differ: config.containerd.socket.clone().map(Differ::new).map(Arc::new),
        guests: Arc::new(guests),
        starting: Arc::new(Starting::new(Arc::clone(&layers))),
        peer,
        metrics,
        spans,
        place,
        store,
        layers,
        disks,
        recorder,
        starts,
    };
    Ok((Arc::new(parts), session, linked_blobs.map(|it| (it, blob_reads))))
}

fn resolver(config: &Config) -> Option<Resolver> {
    let content = ContainerdContent::new(config.containerd.socket.clone()?);
    Some(Resolver::new(Arc::new(content)).with_soci(config.soci_indexes))
}

/// Takes over the previous snapshotter's layers, disks and guests. `live` says that its FUSE connection outlived it.
fn adopt(
    config: &Config,
    tasks: &Tasks,
    parts: LayersParts,
    live: bool,
) -> anyhow::Result<(Arc<Layers>, Arc<Disks>, Guests)> {
    let (place, metrics) = (parts.place.clone(), parts.metrics.clone());
    let layers = Arc::new(Layers::new(parts.clone()));
    let disks = Arc::new(Disks::adopt(parts, Arc::clone(&layers), live));
    layers.adopt(live)?;
    let (guests, without_disk) =
        Guests::adopt(place.clone(), Arc::clone(&disks), metrics, config.vm.writable_disk_size.as_u64());
    orphans::kill_guests(tasks, config.containerd.socket.clone(), &place, without_disk);
    Ok((layers, disks, guests))
}

/// Finds out whether the driver supports idmapped mounts, and logs the result.
async fn probe_driver(driver: Driver, place: &Place) -> IdMappedMounts {
    tracing::info!(?driver, "selected the driver for mounting layers");
    let id_mapped = id_mapped_mounts(driver, place).await;
    match &id_mapped {
        IdMappedMounts::Work => tracing::info!("containers with a user namespace start lazily"),
        IdMappedMounts::Refused(why) => {
            tracing::info!("{why}: containers with a user namespace do not start lazily");
        }
    }
    id_mapped
}

fn open_rows(config: &Config, place: &Place) -> anyhow::Result<Arc<Store>> {
    let store = Store::open(&place.database(), &place.rows());
    let store = Arc::new(store.map_err(|error| database_obstacle(error, config))?);
    unknown::keep(&store, place)?;
    store.with_database(|database| earlier::bring_over(database, place))??;
    Ok(store)
}

fn database_obstacle(error: MetaError, config: &Config) -> anyhow::Error {
    match error {
        MetaError::Database(redb::Error::DatabaseAlreadyOpen) => {
            Obstacle::Twice { path: config.root_directory.clone(), key: "rootDirectory" }.into()
        }
        other => anyhow::Error::from(other).context("cannot open the snapshot database"),
    }
}

fn serve(tasks: &Tasks, name: &'static str, listener: UnixListener, router: Router) {
    let closing = tasks.shutdown().closing().cancelled_owned();
    let serving = router.serve_with_incoming_shutdown(UnixListenerStream::new(listener), closing);
    tasks.spawn(name, OnEnd::Fatal, tasks.shutdown().under_way(serving));
}
