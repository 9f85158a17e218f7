//! Files whose bytes come over the connection to the peer, for a caller that shares nothing else with it.

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Result, anyhow};
use d7y_command::signals;
use d7y_peer_client::{ClientError, LocalClient};
use d7y_peer_core::PeerFailure;
use d7y_proto::local::{FileProgress, GetFile};
use indicatif::ProgressBar;

use super::checksum::{Hasher, hex};
use super::draft::Draft;
use super::output::Target;
use super::peer::Peer;
use super::progress::{bar, say};
use super::{Failed, SlowDisk, failed, from_peer};

/// Writes the first of these files that the peer gives. Where it gives none, the failure is that of the first.
pub async fn export(
    client: &LocalClient,
    wanted: Vec<GetFile>,
    name: &str,
    output: &Path,
) -> Result<ExitCode> {
    let (target, peer) =
        (Target::new(Some(output), || Ok(name.into()))?.checked(None, true), Peer::required(client.clone()));
    let exporting = async {
        let (bar, began, mut first_problem) = (bar(&target), Instant::now(), None);
        for wanted in wanted {
            let wanted = GetFile { send_from: Some(0), ..wanted };
            let brought = from_peer(wanted, &peer, &target, &bar, SlowDisk::Wait).await;
            bar.finish_and_clear();
            match brought {
                Ok(brought) => {
                    say(&target, &brought.put(&target).await?, began.elapsed());
                    return Ok(ExitCode::SUCCESS);
                }
                Err(Failed(_, problem)) => {
                    first_problem.get_or_insert(problem);
                }
            }
        }
        Err(anyhow!(first_problem.unwrap_or_default()))
    };
    tokio::select! {
        exported = exporting => exported,
        code = signals::interrupted(), if !target.is_stream() => code,
    }
}

/// All of a file of which `whole` has the first bytes, checked against its digest.
pub(super) async fn receive(
    peer: &Peer,
    ask: GetFile,
    whole: &mut FileProgress,
    target: &Target,
    bar: &ProgressBar,
) -> Result<Draft, Failed> {
    let (mut draft, mut part, mut reports) =
        (target.begin()?, std::mem::take(&mut whole.sent), peer.reports());
    draft.continue_at(0, Hasher::digest());
    bar.set_length(whole.bytes_total);
    loop {
        if !part.is_empty() {
            draft.append(part.into()).await?;
        }
        let at = draft.bytes();
        bar.set_position(at);
        if at >= whole.bytes_total {
            break;
        }
        let rest = GetFile { file: whole.file.clone(), send_from: Some(at), ..ask.clone() };
        // Without bytes while the peer fetches again what it has evicted meanwhile.
        let (next, _) = peer.next_report(&mut reports, rest, bar).await.map_err(failed)?;
        if next.done && next.sent.is_empty() {
            return Err(failed(ClientError::Malformed));
        }
        part = next.sent;
    }
    if draft.take_hash().is_none_or(|found| found[..] != whole.digest[..]) {
        let digest = hex(&whole.digest);
        return Err(Failed(
            PeerFailure::Peer,
            format!(
                "the peer's copy is damaged: it does not hash to sha256:{digest}; remove it with `d7y task rm {digest}`"
            ),
        ));
    }
    Ok(draft)
}
