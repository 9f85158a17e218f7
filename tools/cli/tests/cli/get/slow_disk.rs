//! `d7y get` with a peer whose disk is slow. A relay in front of a real peer reports that, and adds one fault.

use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use d7y_peer_client::{Answer, Handler, LocalClient, Stop, serve};
use d7y_proto::local::{
    self, FileBytes, FileProgress, GetFile, ReadFile, Reason, Request, request, response,
};
use d7y_types::Sha256Digest;
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;

use super::*;

const LONG: Duration = Duration::from_secs(60);
const MIB: usize = 1 << 20;
/// The fault strikes the range at this offset, once.
const STRUCK: u64 = 4 << 20;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    None,
    NotYet,
    Restart,
    Refusal(Reason),
    WrongByte,
    /// The command first copies pieces that the peer later replaces.
    ReplacedPieces,
}

struct Relay {
    peer: LocalClient,
    fault: Fault,
    has_struck: AtomicBool,
    /// True once the command may have the whole file.
    is_whole: AtomicBool,
    stopping: CancellationToken,
}

impl Handler for Relay {
    async fn handle(&self, request: Request, _: Option<OwnedFd>) -> Answer {
        match request.kind {
            Some(request::Kind::GetFile(wanted)) => self.get(wanted).await,
            Some(request::Kind::ReadFile(read)) => self.read(read).await,
            _ => Answer::failure(Reason::Invalid, "not relayed"),
        }
    }
}

impl Relay {
    async fn get(&self, wanted: GetFile) -> Answer {
        let (whole, file) = self.peer.get_file(wanted, LONG, LONG).await.unwrap();
        let (file, bytes_total) = (file.unwrap(), whole.bytes_total);
        let mut report =
            FileProgress { done: false, digest: Vec::new(), waits_for_disk: true, ..whole.clone() };
        let mut descriptor = None;
        if self.is_whole.load(Ordering::SeqCst) {
            (report, descriptor) = (whole, Some(file.into()));
        } else if self.fault == Fault::ReplacedPieces && !self.has_struck.swap(true, Ordering::SeqCst) {
            let replaced = tempfile::tempfile().unwrap();
            replaced.set_len(bytes_total + MIB as u64).unwrap();
            replaced.write_all_at(&[1; MIB], 0).unwrap();
            (report.waits_for_disk, report.piece_bytes, report.device_version) = (false, MIB as u64, 1);
            (report.pieces_here, descriptor) = (vec![0b1, 0b10], Some(replaced.into()));
        }
        Answer { descriptor, ..Answer::of(response::Kind::FileProgress(report.into())) }
    }

    async fn read(&self, read: ReadFile) -> Answer {
        assert!(read.is_saved && read.waits_far_ahead);
        let (offset, mut bytes) = (read.offset, vec![0; read.length as usize]);
        let file = self.peer.read_file(read, LONG).await.unwrap().1.unwrap();
        file.read_exact_at(&mut bytes, offset).unwrap();
        let with = |bytes: Vec<u8>| Answer::of(response::Kind::FileBytes(FileBytes { bytes: bytes.into() }));
        match self.fault {
            _ if offset == 0 => return Answer { descriptor: Some(file.into()), ..with(Vec::new()) },
            _ if offset != STRUCK || self.has_struck.swap(true, Ordering::SeqCst) => {}
            Fault::None | Fault::ReplacedPieces => {}
            Fault::NotYet => bytes.clear(),
            Fault::Restart => self.stopping.cancel(),
            Fault::WrongByte => bytes[7] ^= 1,
            Fault::Refusal(reason) => {
                self.is_whole.store(true, Ordering::SeqCst);
                return Answer::failure(reason, "the range was refused");
            }
        }
        with(bytes)
    }
}

/// Serves `peer.sock`, with the real peer behind it.
fn start_relay(place: &Place, fault: Fault) {
    let mut config = peer_config("node", place.directory.path());
    let socket = std::mem::replace(&mut config.local.socket, place.path("real.sock"));
    let _runtime = place.runtime.enter();
    let relay = |fault| {
        let (peer, (has_struck, is_whole, stopping)) =
            (LocalClient::new(place.path("real.sock")), Default::default());
        Arc::new(Relay { peer, fault, has_struck, is_whole, stopping })
    };
    let (relays, listener) = ([relay(fault), relay(Fault::None)], UnixListener::bind(socket).unwrap());
    listener.set_nonblocking(true).unwrap();
    place.runtime.spawn(async move {
        for relay in relays {
            let (closing, stopping) = (relay.stopping.clone(), relay.stopping.clone());
            let listener = listener.try_clone().unwrap().try_into().unwrap();
            serve(listener, relay, Stop { closing, stopping, under_way: Arc::new(()) }).await;
        }
    });
    place.runtime.block_on(d7y_peer::start(config, tasks())).unwrap();
}

fn content() -> Vec<u8> {
    let mut content = vec![0; 9 * MIB + 7];
    blake3::Hasher::new().finalize_xof().fill(&mut content);
    content
}

fn get(place: &Place, more: &[&str]) -> Ended {
    let url = format!("http://{}/model", place.origin.host());
    let [peer, out] = ["peer.yaml", "out"].map(|name| place.path(name).display().to_string());
    d7y(["get", &url, "--peer", &peer, "-o", &out, "--timeout", "60s"].iter().chain(more))
}

#[test]
fn slow_disk_gives_the_right_file_or_none() {
    let content = content();
    let digest = Sha256Digest(Sha256::digest(&content).into()).to_string();
    let (plain, named) =
        (&["--disable-back-to-source"][..], &["--disable-back-to-source", "--digest", &digest][..]);
    for (fault, flags, code, said) in [
        (Fault::None, plain, 0, "from origin"),
        (Fault::None, plain, 0, digest.as_str()),
        (Fault::None, named, 0, digest.as_str()),
        (Fault::None, &["--checksum", "crc32:1"], 1, "checksum mismatch"),
        (Fault::NotYet, plain, 0, ""),
        (Fault::Restart, named, 0, ""),
        (Fault::ReplacedPieces, plain, 0, ""),
        (Fault::Refusal(Reason::Misnamed), plain, 0, ""),
        (Fault::Refusal(Reason::Deadline), named, 0, ""),
        (Fault::Refusal(Reason::Misnamed), named, 1, "the range was refused; expected sha256:"),
        (Fault::WrongByte, named, 1, "the wrong digest"),
        (Fault::WrongByte, &named[1..], 0, "downloading directly from the origin"),
    ] {
        let place = Place::new();
        place.origin.add_page("/model", content.clone());
        start_relay(&place, fault);
        let ended = get(&place, flags);
        assert!(ended.code == Some(code) && ended.stderr.contains(said), "{fault:?} {flags:?}: {ended:?}");
        let written = std::fs::read(place.path("out")).ok();
        assert!(written.as_ref() == (code == 0).then_some(&content), "{fault:?} {flags:?}");
    }
}

#[test]
fn slow_disk_reports_an_error_at_close() {
    if !outputs::can_mount_share() {
        return;
    }
    for fault in [Fault::None, Fault::ReplacedPieces] {
        let place = Place::new();
        place.origin.add_page("/model", content());
        start_relay(&place, fault);
        let ended = place.on_share("get http://$origin/model -o share/a; echo $? $(ls -A share)");
        assert!(ended.stdout == "1\n" && ended.stderr.contains("uota exceeded"), "{fault:?}: {ended:?}");
    }
}

#[test]
fn changed_output_reaches_no_other_reader() {
    let content = content();
    for is_slow in [false, true] {
        let place = Place::new();
        place.origin.add_page("/model", content.clone());
        if is_slow {
            start_relay(&place, Fault::None)
        } else {
            place.start_peer()
        }
        for _ in 0..2 {
            get(&place, &["--disable-back-to-source"]).check(0, &[]);
            assert!(std::fs::read(place.path("out")).unwrap() == content, "slow: {is_slow}");
            let output = std::fs::OpenOptions::new().write(true).open(place.path("out")).unwrap();
            output.write_all_at(&vec![1; content.len()], 0).unwrap();
        }
    }
}

#[test]
fn user_socket_gives_ranges_as_bytes_and_only_of_files_that_need_no_proof() {
    let (place, content) = (Place::new(), content());
    place.origin.add_page("/model", content.clone());
    let mut config = peer_config("node", place.directory.path());
    config.local.group = rustix::process::getegid().as_raw().to_string();
    config.local.user_socket = place.path("user.sock");
    let (url, digest) = (format!("http://{}/model", place.origin.host()), Sha256::digest(&content).to_vec());
    place.runtime.block_on(async {
        d7y_peer::start(config, tasks()).await.unwrap();
        let [root, user] = ["peer.sock", "user.sock"].map(|name| LocalClient::new(place.path(name)));
        for (digest, length, is_saved, expected) in [
            (Vec::new(), 9, true, Ok(content[5..14].to_vec())),
            (Vec::new(), 9, false, Err(Reason::Unauthorized)),
            (Vec::new(), (4 << 20) + 1, true, Err(Reason::Invalid)),
            (digest, 9, true, Err(Reason::Unavailable)),
        ] {
            let file = Some(local::File { url: url.clone(), digest, ..Default::default() });
            let (cached, _) =
                root.get_file(GetFile { file, ..Default::default() }, LONG, LONG).await.unwrap();
            let wanted = Some(GetFile { file: cached.file, ..Default::default() });
            let read = ReadFile {
                wanted,
                offset: 5,
                length,
                waits_far_ahead: true,
                is_saved,
                waits_for_digest: false,
            };
            let answer = user.read_file(read, LONG).await.map_err(|error| error.reason());
            assert_eq!(
                answer.map(|(answer, file)| (answer.bytes.to_vec(), file.is_some())),
                expected.map(|bytes| (bytes, false))
            );
        }
    });
}
