//! The peer's interface for the snapshotter and the tools of this node.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use d7y_chassis::spans::{About, Spans};
use d7y_origin::image::ImageName;
use d7y_peer_client::{Answer, Handler, digest_from_wire, layer_from_wire};
use d7y_peer_core::policy::SLOW_READ;
use d7y_proto::local::request::Kind;
use d7y_proto::local::{
    CheckAccess, EnsureRange, GetStatus, ImageOpened, LayerOpened, LayerStatus, OpenImage, OpenLayer,
    PutLogin, RangePresent, Reason, RecordTrace, Request, Source, Status, response,
};
use d7y_store::StoredTask;
use d7y_types::{ByteRange, Caller, Content, FailureCode, LayerRef, Sha256Digest};

use crate::endpoints::answers::{Answered, RequestError, done, failed, invalid};
use crate::endpoints::fd_store::FdStore;
use crate::endpoints::{get, holds, images, outage, tasks};
use crate::services::Services;
use d7y_peer_engine::Asker;
use d7y_peer_engine::access::cached::Cached;
use d7y_peer_engine::access::logins::{LoginUse, Logins};
use d7y_peer_engine::access::proofs::Private;
use d7y_peer_engine::access::user::Requester;
use d7y_peer_engine::clock;
use d7y_peer_engine::failure::{OpenFailure, chain};
use d7y_peer_engine::fetch::{Brought, FetchError, Giver};
use d7y_peer_engine::progress::Supply;
use d7y_peer_engine::read::reader::assemble;

/// Layers of one image; containerd itself stops earlier.
const MAX_IMAGE_LAYERS: usize = 1024;
/// Repositories of one image: each may cost a request.
const MAX_REPOSITORIES: usize = 16;
const MALFORMED_MANIFEST: &str = "the manifest digest is malformed";

pub struct LocalService {
    pub services: Arc<Services>,
    pub logins: Arc<Logins>,
    pub fd_store: Arc<FdStore>,
    pub spans: Spans,
}

impl Handler for LocalService {
    async fn handle(&self, request: Request, descriptor: Option<OwnedFd>) -> Answer {
        let services = &self.services;
        let Some(kind) = request.kind else {
            return invalid("this peer does not support the request; upgrade d7y-peer").into();
        };
        let answered = match kind {
            Kind::OpenImage(image) => self.open_image(image).await,
            Kind::OpenLayer(open) => self.open_layer(open).await,
            Kind::CheckAccess(check) => self.check_access(check).await,
            Kind::EnsureRange(range) => self.ensure_range(range).await,
            Kind::PutDescriptor(put) => self.park(put.name, descriptor),
            Kind::TakeDescriptor(take) => self.unpark(&take.name),
            Kind::RecordTrace(trace) => self.record(trace).await,
            Kind::NoteStarts(starts) => {
                services.engine.downloader.note_starts(Duration::from_millis(starts.lasts_ms.into())).await;
                Ok(done())
            }
            Kind::GetTrace(wanted) => self.trace(&wanted.manifest_digest).await,
            Kind::FetchImage(wanted) => images::fetch(services, wanted).await,
            Kind::PinLayers(pin) => Ok(self.pin(&pin.digests)),
            Kind::GetStatus(wanted) => Ok(self.status(wanted).await),
            Kind::SetImageLayers(layers) => images::set_layers(services, layers).await,
            Kind::ChangeLayers(change) => images::change_layers(services, change).await,
            Kind::ReadBlob(read) => images::read_blob(services, read).await,
            Kind::OfferBlob(offer) => images::take_blob(services, offer, descriptor).await,
            Kind::PutLogin(login) => self.put_login(login).await,
            Kind::KeepImage(image) => outage::keep_image(services, image),
            Kind::RecallImage(pull) => Box::pin(outage::recall_image(services, pull)).await,
            Kind::GetFile(wanted) => get::get(services, wanted, Requester::Owner).await,
            Kind::ReadFile(read) => get::read(services, read, Requester::Owner).await,
            Kind::OfferStarts(_) => match descriptor.map(|socket| services.cluster.starts.offered(socket)) {
                Some(Ok(())) => Ok(done()),
                _ => Err(invalid(
                    "the snapshotter's request to report container starts has no socket attached",
                )),
            },
            Kind::SetColdStarts(cold) => {
                services.cluster.starts.set_cold(&cold.counts);
                Ok(done())
            }
            Kind::HoldFiles(hold) => holds::hold(services, hold, descriptor).await,
            Kind::GetCacheRoom(_) => holds::room(services).await,
            Kind::ListTasks(list) => tasks::list(services, list.from).await,
            Kind::ChangeTask(change) => tasks::change(services, change).await,
            Kind::ImportFile(import) => tasks::import(services, import, descriptor).await,
            Kind::LocateTask(locate) => tasks::locate(services, locate).await,
        };
        answered.unwrap_or_else(Answer::from)
    }
}

impl LocalService {
    /// Starts on all layers at once, and on what the trace says as soon as their indexes are here.
    async fn open_image(&self, image: OpenImage) -> Answered {
        let parsed: Result<Vec<LayerRef>, _> =
            image.layers.into_iter().take(MAX_IMAGE_LAYERS).map(layer_from_wire).collect();
        let (Ok(layers), Ok(manifest)) = (parsed, digest_from_wire(&image.manifest_digest)) else {
            return Err(invalid("the image has a layer or digest that is malformed"));
        };
        let mut opens = Vec::new();
        for layer in layers.iter().map(Content::from) {
            self.services.engine.completer.note_pull(layer.task());
            self.services.engine.opener.note_image(&layer, manifest);
            if image.wants_blobs {
                self.services.engine.opener.want_blob(&layer);
            }
            if let Ok(open) = self.services.engine.opener.open(&layer, Asker::Local).await {
                opens.push((layer.task(), open));
            }
        }
        let has_trace = self.services.engine.traces.replay(manifest, layers, opens).await;
        Ok(Answer::of(response::Kind::ImageOpened(ImageOpened { has_trace })))
    }

    async fn open_layer(&self, open: OpenLayer) -> Answered {
        let (layer, began) = (Content::Layer(images::layer_of(open.layer)?), tokio::time::Instant::now());
        let deadline = Duration::from_millis(u64::from(open.deadline_ms));
        let pull = Duration::from_millis(u64::from(open.supply_deadline_ms));
        let supply = pull.checked_sub(deadline);
        if !pull.is_zero() {
            self.services.engine.completer.note_pull(layer.task());
        }
        let ready = match tokio::time::timeout(deadline, self.services.engine.opener.open_layer(&layer)).await
        {
            Ok(opened) => opened?,
            Err(_) => return Err(self.not_yet(&layer, supply).await),
        };
        if !pull.is_zero() {
            // A pull whose time runs out is refused: once containerd is told that a layer is here, it never downloads it.
            let late = "the registry did not confirm in time that this node may read the layer";
            let access = &self.services.engine.access;
            let admitting = access.admit_cached(Cached::Stored(&ready), &layer, Requester::Owner);
            let admitted = tokio::time::timeout_at(began + pull, admitting).await;
            admitted.map_err(|_| failed(Reason::Unsupplied, late))??;
        }
        let paths = ready.paths();
        let text = |path: std::path::PathBuf| path.to_string_lossy().into_owned();
        Ok(Answer::of(response::Kind::LayerOpened(LayerOpened {
            index_path: text(paths.index),
            device_path: text(paths.device),
            bitmap_path: text(paths.device_bits),
        })))
    }

    async fn check_access(&self, check: CheckAccess) -> Answered {
        let [Ok(layers), Ok(unchecked)] = [check.layers, check.unchecked].map(|layers| {
            layers.into_iter().take(MAX_IMAGE_LAYERS).map(layer_from_wire).collect::<Result<Vec<_>, _>>()
        }) else {
            return Err(invalid("a layer reference is malformed"));
        };
        let names = layers.iter().map(|layer| names_of(layer, &check.repositories));
        let unchecked = unchecked.into_iter().map(Content::Layer).collect();
        let private = self.services.engine.access.private_of(names.collect(), unchecked).await;
        let unanswered = || failed(Reason::Deadline, "the registry has not answered yet");
        if check.deadline_ms == 0 && !private.iter().all(Private::stands) {
            return Err(unanswered());
        }
        let deadline = Duration::from_millis(u64::from(check.deadline_ms));
        let admitted = tokio::time::timeout(deadline, self.services.engine.access.admit(private)).await;
        admitted.map_err(|_| unanswered())??;
        Ok(done())
    }

    /// The index is not here yet; `supply` is how long one waits who wants to know whether it ever will be.
    async fn not_yet(&self, layer: &Content, supply: Option<Duration>) -> RequestError {
        let supply = match supply {
            Some(within) => self.services.engine.opener.supply(layer, within).await,
            None => Supply::Shown,
        };
        match supply {
            Supply::Shown => failed(Reason::Deadline, "the peer is still downloading the layer; try again"),
            Supply::Failed(failure) => failure.into(),
            Supply::NotShown(why) => failed(Reason::Unsupplied, why.to_string()),
        }
    }

    async fn ensure_range(&self, wanted: EnsureRange) -> Answered {
        let range = ByteRange::new(wanted.offset, wanted.length);
        let task =
            digest_from_wire(&wanted.digest).ok().and_then(|digest| self.services.engine.cache.task(digest));
        let Some(task) = task else {
            return Err(failed(Reason::NotFound, "the layer is not in the peer's cache; request it again"));
        };
        if range.length > get::SENT_BYTES || range.end() > task.device_bytes() {
            return Err(invalid("the requested byte range lies outside the layer's data or is too long"));
        }
        let caller = Caller::from_raw(wanted.request_id, wanted.span_id);
        let (deadline, began) = (Duration::from_millis(u64::from(wanted.deadline_ms)), Instant::now());
        let span = self.spans.child(caller);
        let in_name_of = span.map(|span| span.caller()).or(caller);
        let bringing = async {
            match wanted.unreadable {
                true => self.services.engine.downloader.reread(&task, range, in_name_of).await,
                false => self.services.engine.downloader.ensure_range(&task, range, in_name_of).await,
            }
        };
        let brought = tokio::time::timeout(deadline, bringing).await.unwrap_or(Err(FetchError::Deadline));
        let read = Read { caller, layer: task.digest(), range, took: began.elapsed() };
        let outcome = brought.as_ref().map(|brought| brought.last_from.as_ref());
        read.log(outcome);
        self.spans.end(span, || read.about(outcome));
        match brought {
            Ok(Brought { uncached, last_from }) if uncached.is_empty() && !wanted.unreadable => {
                Ok(present(Vec::new(), last_from.as_ref()))
            }
            Ok(Brought { uncached, last_from }) => {
                Ok(present(assemble(task, range, uncached).await?, last_from.as_ref()))
            }
            Err(FetchError::Deadline) => {
                // An answer of before still holds: the origin is asked further and further apart.
                let since = clock::now() - deadline * 2;
                let cause =
                    self.services.engine.downloader.fetcher().origin_failure(task.digest(), since).await;
                Err(failed(Reason::Deadline, in_time(range, task.digest(), cause)))
            }
            Err(FetchError::Refused(failure)) => {
                // Somebody may log in.
                let is_gone = failure.code != FailureCode::Unauthorized;
                let reason = if is_gone { Reason::Gone } else { Reason::Deadline };
                Err(failed(reason, in_time(range, task.digest(), Some(failure))))
            }
            Err(error) => Err(failed(Reason::Unavailable, chain(&error))),
        }
    }

    fn pin(&self, digests: &[Vec<u8>]) -> Answer {
        let tasks = digests.iter().filter_map(|raw| digest_from_wire(raw).ok());
        self.services.engine.cache.set_mounted(tasks.collect());
        done()
    }

    async fn put_login(&self, login: PutLogin) -> Answered {
        let (logins, given) = (self.logins.clone(), login.clone());
        let put = tokio::task::spawn_blocking(move || logins.put(given)).await;
        let (Ok(Some(put)), Ok(ImageName { registry, repository, version })) =
            (put, login.image.parse::<ImageName>())
        else {
            return Err(invalid("the login is malformed, or is not for the image's registry"));
        };
        // containerd needs several round trips for the manifest meanwhile. A known login may belong to a pull that needs no layer.
        let (origin, tasks, version) =
            (self.services.origin.clone(), &self.services.tasks, version.to_string());
        match put {
            LoginUse::Unchanged => {}
            LoginUse::First => tasks.background("log in", async move {
                origin.prepare_login(&registry, &repository, &version).await
            }),
            LoginUse::Candidate => {
                tasks.background("log in", self.logins.clone().replace_if_accepted(login, version))
            }
        }
        Ok(done())
    }

    fn park(&self, name: String, descriptor: Option<OwnedFd>) -> Answered {
        let Some(descriptor) = descriptor else {
            return Err(invalid("the request to hold a file descriptor has no descriptor attached"));
        };
        self.fd_store.put(name, descriptor).map_err(invalid)?;
        Ok(Answer { guard: Some(self.fd_store.server_guard()), ..done() })
    }

    fn unpark(&self, name: &str) -> Answered {
        let Some(descriptor) = self.fd_store.get(name) else {
            return Err(failed(Reason::NotFound, "the peer holds no file descriptor with this name"));
        };
        Ok(Answer { descriptor: Some(descriptor?), guard: Some(self.fd_store.server_guard()), ..done() })
    }

    async fn record(&self, trace: RecordTrace) -> Answered {
        let image = digest_from_wire(&trace.manifest_digest).map_err(|_| invalid(MALFORMED_MANIFEST))?;
        self.services.engine.traces.record(image, &trace).await?;
        Ok(done())
    }

    async fn trace(&self, manifest: &[u8]) -> Answered {
        let image = digest_from_wire(manifest).map_err(|_| invalid(MALFORMED_MANIFEST))?;
        Ok(Answer::of(response::Kind::Trace(self.services.engine.traces.of_image(image).await)))
    }

    async fn status(&self, wanted: GetStatus) -> Answer {
        let engine = &self.services.engine;
        if wanted.wait_ms > 0 {
            let trouble = engine.completer.trouble(wanted.lacked_room);
            let wait = tokio::time::timeout(Duration::from_millis(wanted.wait_ms.into()), trouble);
            // Ends the requests that only wait for a change, because the peer's shutdown waits for every answer.
            self.services.tasks.shutdown().closing().run_until_cancelled_owned(wait).await;
        }
        let (usage, incomplete) = (engine.cache.usage(), engine.completer.incomplete());
        let layers = if wanted.wait_ms == 0 { engine.cache.tasks() } else { Vec::new() };
        let layer_status = |task: Arc<StoredTask>| LayerStatus {
            digest: task.digest().0.to_vec(),
            chunks: task.chunk_count(),
            chunks_present: task.readable().count(),
            device_bytes: task.device_bytes(),
            kept_bytes: task.kept_bytes(),
            had_one_connection: engine.opener.had_one_connection(task.digest()),
            ..LayerStatus::default()
        };
        Answer::of(response::Kind::Status(Status {
            peer_id: self.services.identity.name().to_string(),
            scheduler_connected: self.services.cluster.is_connected(),
            layers: layers.into_iter().map(layer_status).collect(),
            store_bytes: usage.kept_bytes,
            store_limit_bytes: usage.limit_bytes,
            lacked_room: usage.lacked_room,
            stalled_layers: incomplete
                .iter()
                .filter(|it| it.is_stalled)
                .map(|it| it.task.0.to_vec())
                .collect(),
            on_demand: !self.services.engine.completer.is_enabled(),
            disk: Some(super::status::disk_status(engine)),
        }))
    }
}

/// A read that this peer was asked to make possible.
struct Read {
    caller: Option<Caller>,
    layer: Sha256Digest,
    range: ByteRange,
    took: Duration,
}

impl Read {
    fn about(&self, outcome: Result<Option<&Giver>, &FetchError>) -> About {
        let (source, parent) = given_by(outcome.unwrap_or_default());
        About::new("fetch a range")
            .text("d7y.layer", self.layer)
            .number("d7y.offset", self.range.offset)
            .number("d7y.bytes", self.range.length)
            .text("d7y.source", source.as_str_name())
            .text("d7y.parent", parent)
            .error(outcome.err())
    }

    fn log(&self, outcome: Result<Option<&Giver>, &FetchError>) {
        let request_id = self.caller.map(|caller| tracing::field::display(caller.request));
        let (layer, offset, bytes, ms) =
            (self.layer, self.range.offset, self.range.length, self.took.as_millis() as u64);
        let (source, parent) = given_by(outcome.unwrap_or_default());
        let (source, parent) = (source.as_str_name(), parent.as_str());
        match outcome {
            Err(error) => {
                tracing::warn!(request_id, %layer, offset, bytes, ms, %error, "failed to download image data that a container is reading");
            }
            Ok(_) if self.took >= SLOW_READ => {
                tracing::info!(request_id, %layer, offset, bytes, ms, source, parent, "a read waited long for image data to be downloaded");
            }
            Ok(_) => {
                tracing::debug!(request_id, %layer, offset, bytes, ms, source, parent, "a read waited for image data to be downloaded")
            }
        }
    }
}

/// A layer in the repositories of its image, and in its own.
fn names_of(layer: &LayerRef, repositories: &[String]) -> Vec<Content> {
    let there = |(registry, repository): (&str, &str)| LayerRef {
        registry: registry.to_owned(),
        repository: repository.to_owned(),
        ..layer.clone()
    };
    let others =
        repositories.iter().take(MAX_REPOSITORIES).filter_map(|name| name.split_once('/')).map(there);
    let others = others.filter(|other| other != layer && other.task() == layer.task());
    others.chain([layer.clone()]).map(Content::Layer).collect()
}

fn given_by(last_from: Option<&Giver>) -> (Source, String) {
    match last_from {
        None => (Source::Unspecified, String::new()),
        Some(Giver::OtherLayer) => (Source::Layer, String::new()),
        Some(Giver::Origin) => (Source::Origin, String::new()),
        Some(Giver::Peer(parent)) if parent.seed => (Source::Seed, parent.address.to_string()),
        Some(Giver::Peer(parent)) => (Source::Node, parent.address.to_string()),
    }
}

fn present(uncached: Vec<u8>, last_from: Option<&Giver>) -> Answer {
    let (source, parent) = given_by(last_from);
    Answer::of(response::Kind::RangePresent(RangePresent { uncached, source: source.into(), parent }))
}

/// The message for a read that timed out, with the origin's answer when it was last asked for the layer.
fn in_time(range: ByteRange, layer: Sha256Digest, origin: Option<OpenFailure>) -> String {
    let nobody =
        format!("timed out fetching {} bytes of layer {layer} from parents and the origin", range.length);
    origin.map_or(nobody.clone(), |origin| format!("{nobody}; last origin error: {origin}"))
}
