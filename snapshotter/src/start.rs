use std::convert::Infallible;
use std::future::Future;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use d7y_chassis::Notifier;
use d7y_chassis::listen;
use d7y_chassis::metrics::{self, Health, Views};
use d7y_chassis::obstacle::{self, DirectoryLock, Obstacle};
use d7y_chassis::spans::{SpanCounts, Spans};
use d7y_chassis::tasks::{OnEnd, Tasks};
use d7y_fuse::mounts::IdMappedMounts;
use d7y_fuse::{Session, inherited};
use d7y_peer_client::{LinkState, LocalClient};
use d7y_proto::snapshots::snapshots_server::SnapshotsServer;
use d7y_types::Ids;
use tokio::net::UnixListener;
use tokio::runtime::Handle;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::task::TaskTracker;
use tonic::transport::Server;

use crate::announce::Announcer;
use crate::blobs::{AwaitedBlobs, BlobKeeper, Blobs, LocalBlobs};
use crate::config::Config;
use crate::daemon::DAEMON;
use crate::differ::Differ;
use crate::format::RootFormat;
use crate::image_layers;
use crate::image_service::ImageService;
use crate::images;
use crate::layers::{
    Connection, Disks, DisksParts, Driver, FUSE_DESCRIPTOR, Failures, LayerFilesystem, Layers, LayersParts,
    Reader, Registry, earlier, id_mapped_mounts,
};
use crate::lost;
use crate::meta::{MetaError, Store};
use crate::metrics::Metrics;
use crate::place::Place;
use crate::pods::SlowReads;
use crate::pulls::Pulls;
use crate::resolve::{ContainerdContent, Resolver};
use crate::service::SnapshotsService;
use crate::snapshotter::{Snapshotter, Waits};
use crate::sockets::{Inherited, Sockets};
use crate::starts::Starts;
use crate::strangers;
use crate::trace::Recorder;
use crate::vm::{Guests, Runtimes};
use crate::volumes::{self, Records};
use crate::why;

/// Requests of one connection at once: containerd sends all of a node's over one.
const MAX_CONCURRENT_REQUESTS: u32 = 1024;
/// How long handing a descriptor to the peer may take before it is tried again.
const PARK_DEADLINE: Duration = Duration::from_secs(5);
const PARK_PAUSE: Duration = Duration::from_millis(200);
/// A peer that restarts is away for less, and nobody needs to look.
const PEER_RESTART: Duration = Duration::from_secs(3);
/// How long reads in flight may take at the stop; the others are left to the next snapshotter.
const SESSION_STOP: Duration = Duration::from_secs(2);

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
    let own_metrics = Metrics::new();
    own_metrics.register(&mut registry);
    let counts = SpanCounts::register(&mut registry);
    let instance = nix::unistd::gethostname().unwrap_or_default();
    let spans = Spans::start(&config.tracing, &DAEMON, &instance.to_string_lossy(), counts, &tasks)?;
    let health = Health::new();

    obstacle::writable_directory(&config.root_directory, "rootDirectory")?;
    obstacle::writable_directory(&config.run_directory, "runDirectory")?;
    // Before anything below it is touched: the FUSE mount there is one snapshotter's.
    let lock = obstacle::lock(&config.run_directory, "runDirectory")?;
    let format = RootFormat::check(&config.root_directory)?;
    let watched = Watched { metrics: own_metrics, spans, lock, inherited };
    let place = Place::create(&config.root_directory, &config.run_directory)
        .context("cannot make rootDirectory or runDirectory")?;
    let peer = LocalClient::new(&config.peer.socket);
    let (snapshotter, session) = take_over(&config, &tasks, place, &peer, watched).await?;
    snapshotter.look_at_images();
    // After the last step that can refuse the start, and before the first request that mounts a layer.
    format.raise()?;

    let awaited = keep_images(&config, &tasks, &snapshotter);
    let image_peer = peer.clone();
    let layers = Arc::clone(&snapshotter.layers);
    let volumes = serve_volumes(&config, &tasks);
    metrics::serve_views(
        &tasks,
        observability,
        Arc::new(registry),
        health,
        views(&snapshotter, awaited, &volumes),
    );
    supervise(&tasks, "pins", {
        let (layers, peer) = (Arc::clone(&layers), peer.clone());
        async move { layers.pins().tell(&peer, |tasks, deadline| peer.pin_layers(tasks, deadline)).await }
    });
    supervise(
        &tasks,
        "starts",
        why::offer(peer.clone(), Arc::clone(&snapshotter.starts), Arc::clone(&layers), volumes),
    );
    supervise(&tasks, "cold starts", crate::cold_starts::tell(peer.clone(), Arc::clone(&snapshotter.starts)));
    supervise(&tasks, "peer watch", watch_peer(peer.clone(), config.peer.socket));
    supervise(&tasks, "peer link", follow_peer(peer, Arc::clone(&session), layers));
    watch_session(&tasks, session);
    supervise(&tasks, "idle mounts", {
        let snapshotter = Arc::clone(&snapshotter);
        async move { snapshotter.sweep_idle().await }
    });
    let denied = Arc::clone(&snapshotter.denied);
    let (store, starts) = (Arc::clone(&snapshotter.store), Arc::clone(&snapshotter.starts));
    serve_containerd(&tasks, sockets.snapshots, snapshotter);
    if let Some((listener, containerd)) = sockets.images.zip(config.containerd.socket) {
        serve_kubelet(&tasks, listener, ImageService::new(containerd, image_peer, denied, store, starts));
    }
    Ok(())
}

fn views(snapshotter: &Snapshotter, awaited: Arc<AwaitedBlobs>, volumes: &Records) -> Views {
    let (starts, named) = (Arc::clone(&snapshotter.starts), Arc::clone(&snapshotter.layers));
    let (rows, mounted) = (Arc::clone(&snapshotter.store), Arc::clone(&snapshotter.layers));
    let (left, volumes) = (Arc::clone(&snapshotter.left), volumes.clone());
    Views::default()
        .with("/starts", move || why::view(&starts, &named))
        .with("/images", move || images::view(&rows, &mounted, &awaited))
        .with("/left", move || left.view())
        .with("/volumes", move || volumes.views())
}

fn serve_volumes(config: &Config, tasks: &Tasks) -> Records {
    let (records, directories) =
        (Records::new(&config.run_directory), config.volumes.kubelet_directories.clone());
    if !directories.is_empty() {
        supervise(tasks, "model volumes", volumes::serve(directories, records.clone()));
        supervise(tasks, "failing volumes", volumes::report_failures(records.clone()));
    }
    records
}

/// Spawns the tasks that make images complete, at the peer and in containerd's content store.
fn keep_images(config: &Config, tasks: &Tasks, snapshotter: &Arc<Snapshotter>) -> Arc<AwaitedBlobs> {
    let mut awaited = Arc::default();
    let (peer, store, list) =
        (snapshotter.peer.clone(), &snapshotter.store, Arc::clone(&snapshotter.image_layers));
    if let Some(containerd) = &config.containerd.socket {
        let (blobs, layers) = (Blobs::new(containerd, peer.clone()), Arc::clone(&snapshotter.layers));
        let keeper = BlobKeeper::new(blobs, config.containerd.clone(), Arc::clone(store), layers);
        awaited = keeper.awaited();
        supervise(tasks, "blobs for containerd", keeper.run());
    }
    if let Some(differ) = snapshotter.differ.clone() {
        let snapshotter = Arc::clone(snapshotter);
        supervise(tasks, "stale leases", async move { snapshotter.end_stale_leases(&differ).await });
    }
    if let Some(blobs) = snapshotter.local_blobs.clone() {
        let snapshotter = Arc::clone(snapshotter);
        supervise(tasks, "local blobs", async move { blobs.offer_stalled(&snapshotter).await });
    }
    let store = Arc::clone(store);
    supervise(tasks, "layers of images", async move {
        list.tell(&peer, |tasks, deadline| image_layers::send(&peer, &store, tasks, deadline)).await
    });
    awaited
}

/// Where it is told what the snapshotter does, and what makes it the only one.
struct Watched {
    metrics: Metrics,
    spans: Spans,
    lock: DirectoryLock,
    inherited: Inherited,
}

async fn take_over(
    config: &Config,
    tasks: &Tasks,
    place: Place,
    peer: &LocalClient,
    Watched { metrics, spans, lock, inherited }: Watched,
) -> anyhow::Result<(Arc<Snapshotter>, Arc<Session>)> {
    let store = open_rows(config, &place)?;
    let registry = Arc::new(Registry::open(&place.records(), &place.mount_points())?);
    let (recorder, starts) = (Arc::new(Recorder::default()), Arc::new(Starts::default()));
    let reader = Arc::new(Reader {
        peer: peer.clone(),
        runtime: Handle::current(),
        waiting: TaskTracker::new(),
        deadline: config.read_deadline.get(),
        metrics: metrics.clone(),
        recorder: Arc::clone(&recorder),
        starts: Arc::clone(&starts),
        slow_reads: report_slow_reads(tasks, Arc::clone(&store)),
        failures: Failures::default(),
        turns: Default::default(),
        warned: Default::default(),
        spans: spans.clone(),
        ids: Ids::new(RandomState::new().build_hasher().finish()),
    });
    let filesystem = Arc::new(LayerFilesystem::new(&place.fuse(), reader));
    let connection = Connection::find(inherited, peer, &place, config.driver).await?;
    if !connection.is_live() {
        lost::kill_containers(tasks, config.containerd.socket.clone(), &place, &registry);
    }
    let (id_mapped, is_new) = (probe_driver(connection.driver, &place).await, !connection.is_live());
    let parts = LayersParts {
        peer: peer.clone(),
        registry,
        filesystem: Arc::clone(&filesystem),
        driver: connection.driver,
        inode_numbers: config.inode_numbers,
        place: place.clone(),
        metrics: metrics.clone(),
    };
    let (layers, disks, guests) = adopt(config, tasks, parts, !is_new)?;
    let session = Arc::new(connection.serve(&place, filesystem, config.vm.has_disks())?);
    keep_at_service_manager(&session, is_new);
    let differ = config.containerd.socket.clone().map(Differ::new).map(Arc::new);
    let snapshotter = Snapshotter {
        store,
        layers,
        disks,
        guests,
        runtimes: config.containerd.socket.clone().map(|socket| Runtimes::new(socket, config.vm.clone())),
        image_layers: Arc::default(),
        place,
        id_mapped,
        resolver: resolver(config),
        local_blobs: differ.clone().map(|differ| Arc::new(LocalBlobs::new(differ, peer.clone()))),
        differ,
        unpackings: Default::default(),
        peer: peer.clone(),
        announcer: Announcer::new(peer.clone(), config.containerd.clone()),
        pulls: Pulls::default(),
        left: Arc::default(),
        denied: Arc::default(),
        recorder,
        metrics,
        spans,
        starts,
        tasks: tasks.clone(),
        waits: waits(config),
        promotions: Default::default(),
        warming: Default::default(),
        stored: Default::default(),
        _lock: lock,
        cleaning: Default::default(),
    };
    Ok((Arc::new(snapshotter), session))
}

fn report_slow_reads(tasks: &Tasks, store: Arc<Store>) -> Arc<SlowReads> {
    let reads = Arc::new(SlowReads::default());
    let reported = Arc::clone(&reads);
    supervise(tasks, "slow reads", async move { reported.report(&store).await });
    reads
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
    let (registry, filesystem) = (Arc::clone(&parts.registry), Arc::clone(&parts.filesystem));
    let (place, metrics) = (parts.place.clone(), parts.metrics.clone());
    let layers = Arc::new(Layers::new(parts));
    let parts = DisksParts {
        layers: Arc::clone(&layers),
        registry,
        filesystem,
        place: place.clone(),
        metrics: metrics.clone(),
    };
    let disks = Arc::new(Disks::adopt(parts, live));
    layers.adopt(live)?;
    let (guests, without_disk) =
        Guests::adopt(place.clone(), Arc::clone(&disks), metrics, config.vm.writable_disk_size.as_u64());
    lost::kill_guests(tasks, config.containerd.socket.clone(), &place, without_disk);
    Ok((layers, disks, guests))
}

fn waits(config: &Config) -> Waits {
    Waits {
        prepare: config.prepare_wait.get(),
        start: config.start_deadline.get(),
        trace: config.trace.window.get(),
        idle_mounts: config.idle_mounts.get(),
    }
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
    strangers::keep(&store, place)?;
    store.with_database(|database| earlier::bring_over(database, place))??;
    Ok(store)
}

/// The peer holds the descriptor too, but may die together with the snapshotter.
fn keep_at_service_manager(session: &Session, is_new: bool) {
    let manager = Notifier::from_environment();
    if is_new {
        manager.remove_descriptor(FUSE_DESCRIPTOR);
    }
    match session.duplicate() {
        // Of one that it keeps already the manager takes no second.
        Ok(descriptor) => manager.store_descriptor(FUSE_DESCRIPTOR, descriptor.as_fd()),
        Err(error) => {
            tracing::warn!(%error, "failed to pass the FUSE descriptor to systemd; mounts may not survive a restart")
        }
    }
}

fn database_obstacle(error: MetaError, config: &Config) -> anyhow::Error {
    match error {
        MetaError::Database(redb::Error::DatabaseAlreadyOpen) => {
            Obstacle::Twice { path: config.root_directory.clone(), key: "rootDirectory" }.into()
        }
        other => anyhow::Error::from(other).context("cannot open the snapshot database"),
    }
}

/// Says once when nobody answers on the peer's socket, and when somebody does again.
async fn watch_peer(peer: LocalClient, socket: PathBuf) {
    let mut link = peer.link();
    let is_up = |link: &LinkState| *link != LinkState::Down;
    loop {
        if tokio::time::timeout(PEER_RESTART, link.wait_for(is_up)).await.is_err() {
            tracing::warn!(
                socket = %socket.display(),
                "the peer does not answer, so reads of uncached data wait; start d7y-peer or correct peer.socket"
            );
            let _ = link.wait_for(is_up).await;
            tracing::info!("connected to d7y-peer");
        }
        if link.wait_for(|link| *link == LinkState::Down).await.is_err() {
            return;
        }
    }
}

/// Parks the FUSE descriptor with each new peer, and opens the layers anew there.
async fn follow_peer(peer: LocalClient, session: Arc<Session>, layers: Arc<Layers>) {
    let (mut link, mut parked_with) = (peer.link(), 0);
    loop {
        let now = *link.borrow_and_update();
        if let LinkState::Up(generation) = now
            && generation != parked_with
        {
            match park(&peer, &session).await {
                Ok(()) if parked_with == 0 => parked_with = generation,
                Ok(()) => {
                    parked_with = generation;
                    layers.refresh().await;
                }
                Err(error) => {
                    tracing::warn!(
                        "failed to store the FUSE descriptor with the peer; mounts may not survive a restart: {error:#}"
                    );
                    tokio::time::sleep(PARK_PAUSE).await;
                    continue;
                }
            }
        }
        if link.changed().await.is_err() {
            return;
        }
    }
}

async fn park(peer: &LocalClient, session: &Session) -> anyhow::Result<()> {
    let descriptor = session.duplicate().context("cannot duplicate the FUSE file descriptor")?;
    Ok(peer.put_descriptor(FUSE_DESCRIPTOR, descriptor.as_fd(), PARK_DEADLINE).await?)
}

/// A FUSE connection that ends by itself ends the snapshotter: the next one mounts anew.
fn watch_session(tasks: &Tasks, session: Arc<Session>) {
    let stopping = tasks.shutdown().stopping();
    tasks.spawn("fuse session", OnEnd::Fatal, async move {
        let waiting = Arc::clone(&session);
        let ended = tokio::task::spawn_blocking(move || waiting.wait());
        match stopping.run_until_cancelled(ended).await {
            Some(end) => bail!("the FUSE connection has ended: {:?}; restart the containers", end?),
            None => {
                let stopped = tokio::task::spawn_blocking(move || session.stop(SESSION_STOP)).await?;
                tracing::info!(?stopped, "leaving the FUSE mount in place for the next snapshotter");
                Ok(())
            }
        }
    });
}

fn serve_containerd(tasks: &Tasks, listener: UnixListener, snapshotter: Arc<Snapshotter>) {
    let closing = tasks.shutdown().closing();
    let serving = Server::builder()
        .max_concurrent_streams(MAX_CONCURRENT_REQUESTS)
        .add_service(SnapshotsServer::new(SnapshotsService(snapshotter)))
        .serve_with_incoming_shutdown(UnixListenerStream::new(listener), closing.cancelled_owned());
    tasks.spawn("snapshots service", OnEnd::Fatal, tasks.shutdown().under_way(serving));
}

fn serve_kubelet(tasks: &Tasks, listener: UnixListener, images: ImageService) {
    let closing = tasks.shutdown().closing();
    let serving = Server::builder()
        .add_service(images)
        .serve_with_incoming_shutdown(UnixListenerStream::new(listener), closing.cancelled_owned());
    tasks.spawn("image service", OnEnd::Fatal, tasks.shutdown().under_way(serving));
}

fn supervise(tasks: &Tasks, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
    let stopping = tasks.shutdown().stopping();
    tasks.spawn(name, OnEnd::Fatal, async move {
        stopping.run_until_cancelled(work).await;
        Ok::<_, Infallible>(())
    });
}
