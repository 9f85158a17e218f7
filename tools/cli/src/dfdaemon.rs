//! `d7y dfdaemon`: Dragonfly's `DownloadTask` on a Unix socket, for modctl and model-csi-driver (`proto/api/protos/dfdaemon.proto`).
//!
//! Callers name paths to write to. So this is a process beside them, with their view of the file system, and no door of the peer.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Result, ensure};
use d7y_command::signals;
use d7y_origin::Origin;
use d7y_proto::dfdaemon::dfdaemon_download_server::{DfdaemonDownload, DfdaemonDownloadServer};
use d7y_proto::dfdaemon::download_task_response::Response as Said;
use d7y_proto::dfdaemon::{
    self as wire, DownloadTaskRequest, DownloadTaskResponse, Piece, PieceFinished, Started,
};
use d7y_proto::local::Header;
use d7y_types::{FileVersion, Sha256Digest};
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::task::{AbortOnDropHandle, LocalPoolHandle};
use tonic::{Request, Response, Status};

use crate::get;
use crate::node_peer::NodePeer;
use crate::source::found::agreed;
use crate::source::{self, Download};

/// They copy files out of the peer's store.
const THREADS: usize = 4;
const CALLS_PER_CONNECTION: u32 = 64;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Socket to listen on. Only the current user may connect
    #[arg(long, value_name = "PATH", default_value = "/var/run/dragonfly/dfdaemon.sock")]
    socket: PathBuf,
    #[command(flatten)]
    peer: NodePeer,
}

struct Service {
    peer: NodePeer,
    origin: Origin,
    threads: LocalPoolHandle,
}

pub async fn run(args: &Args) -> Result<ExitCode> {
    let service = Service {
        peer: args.peer.clone(),
        origin: source::origin(&args.peer.config()?)?,
        threads: LocalPoolHandle::new(THREADS),
    };
    let callers = UnixListenerStream::new(d7y_chassis::listen::bind_unix(&args.socket, "--socket")?);
    let server = tonic::transport::Server::builder().max_concurrent_streams(CALLS_PER_CONNECTION);
    tokio::select! {
        served = server.serve_with_incoming(DfdaemonDownloadServer::new(service), callers) => served?,
        signalled = signals::ended() => signalled.map(drop)?,
    }
    Ok(ExitCode::SUCCESS)
}

#[tonic::async_trait]
impl DfdaemonDownload for Service {
    type DownloadTaskStream = BoxStream<'static, Result<DownloadTaskResponse, Status>>;

    async fn download_task(
        &self,
        request: Request<DownloadTaskRequest>,
    ) -> Result<Response<Self::DownloadTaskStream>, Status> {
        let invalid = |error: anyhow::Error| Status::invalid_argument(format!("d7y: {error:#}"));
        let failed = |error: anyhow::Error| Status::unknown(format!("d7y: {error:#}"));
        let (args, download) =
            self.parse(request.into_inner().download.unwrap_or_default()).map_err(invalid)?;
        // With the caller's own credentials: a digest alone opens nothing.
        let (url, access) = download.request().map_err(invalid)?;
        let bytes = self.origin.find_file(&url, &access).await.map_err(|error| failed(error.into()))?.bytes;
        let getting = AbortOnDropHandle::new(self.threads.spawn_pinned(move || fetch(args, download, bytes)));
        let length = bytes.unwrap_or_default();
        let finished = async move {
            getting.await.unwrap_or_else(|panic| Err(panic.into())).map_err(failed)?;
            Ok(Said::PieceFinished(PieceFinished { piece: Some(Piece { length }) }))
        };
        let said = stream::iter([Ok(Said::Started(Started { content_length: length }))])
            .chain(stream::once(finished));
        Ok(Response::new(
            said.map(|said| said.map(|said| DownloadTaskResponse { response: Some(said) })).boxed(),
        ))
    }
}

impl Service {
    fn parse(&self, asked: wire::Download) -> Result<(get::Args, Download)> {
        let output = Path::new(&asked.output_path);
        ensure!(
            output.is_absolute() && asked.range.is_none() && !asked.need_piece_content,
            "only whole files are supported, and output_path must be absolute"
        );
        let mut args = get::Args::of(&d7y_origin::file_url(&asked.url)?.0, output, &self.peer)?;
        (args.choice.tag, args.choice.application, args.choice.filter_query) =
            (asked.tag, asked.application, asked.filtered_query_params);
        args.disable_back_to_source = asked.disable_back_to_source;
        let given = (!asked.digest.is_empty()).then(|| source::args::digest(&asked.digest));
        let digest = agreed([
            given.transpose().map_err(anyhow::Error::msg)?,
            blob(&asked.url).map(|(_, digest)| digest),
        ])?;
        let headers = asked.request_header.into_iter().filter(|(_, value)| !value.is_empty());
        let headers = headers.map(|(name, value)| Header { name, value });
        Ok((args, Download { digest, ..Download::new(asked.url, headers.collect()) }))
    }
}

/// A registry's blob is asked for as one: the seed is then given a token for it, and a preheated model is found.
async fn fetch(args: get::Args, download: Download, bytes: Option<u64>) -> Result<()> {
    if let Some((url, digest)) = blob(&download.url).filter(|_| bytes.is_some()) {
        let version = Some(FileVersion { bytes, ..FileVersion::default() });
        let blob = Download { url, headers: download.headers.clone(), digest: Some(digest), version };
        let mut only_peer = args.clone();
        only_peer.disable_back_to_source = true;
        match get::one(&only_peer, &blob).await {
            Ok(()) => return Ok(()),
            Err(error) => eprintln!("d7y: {digest}: {error:#}; trying its URL instead"),
        }
    }
    get::one(&args, &download).await
}

/// `oci://…` of `https://REGISTRY/v2/REPOSITORY/blobs/DIGEST` (distribution specification, "Pulling blobs").
fn blob(url: &str) -> Option<(String, Sha256Digest)> {
    let (registry, path) =
        url.split_once("://")?.1.split_once("/v2/").filter(|(registry, _)| !registry.contains(['/', '@']))?;
    let (repository, digest) = path.rsplit_once("/blobs/")?;
    Some((format!("oci://{registry}/{repository}@{digest}"), digest.parse().ok()?))
}
