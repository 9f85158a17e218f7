//! The user's own `ssh`, lent to whoever reads an `sftp://` URL for him: his peer, or this command.

use std::io;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use d7y_origin::SshSocket;
use d7y_proto::local::Header;
use d7y_types::Sha256Digest;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use rustix::process::{Pid, Signal, kill_process};
use url::Url;

/// As `sftp` has them, and no questions: several run side by side. None waits for ever for a server that is silent.
const OPTIONS: [&str; 9] = [
    "-oBatchMode=yes",
    "-oClearAllForwardings=yes",
    "-oConnectTimeout=20",
    "-oForwardAgent=no",
    "-oForwardX11=no",
    "-oPermitLocalCommand=no",
    "-oRemoteCommand=none",
    "-oRequestTTY=no",
    "-oServerAliveInterval=15",
];

/// The children that have not been waited for; nothing once the command ends.
static RUNNING: Mutex<Option<Vec<Child>>> = Mutex::new(Some(Vec::new()));

/// Listens until this process ends; the header says where.
pub fn lend(url: &str) -> Result<Header> {
    let destination = destination(&Url::parse(url)?)?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let socket = SshSocket {
        owner: rustix::process::geteuid().as_raw(),
        account: account(&destination)?,
        name: format!("d7y-ssh-{}-{}", std::process::id(), now.as_nanos()),
    };
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&socket.name)?)?;
    let owner = socket.owner;
    std::thread::spawn(move || serve(&listener, owner, &destination));
    Ok(Header { name: SshSocket::HEADER.into(), value: socket.to_string() })
}

/// Ends each `ssh` of this command, and lets no more start: they would hold its standard error open.
pub fn end_ssh() {
    let running = RUNNING.lock().take();
    for ssh in running.iter().flatten() {
        // Not SIGKILL: it has its ProxyCommand and the socket of its ControlMaster to clear away.
        let _ = kill_process(Pid::from_child(ssh), Signal::TERM);
    }
}

/// The arguments of `ssh` that say whom it reaches as whom.
fn destination(url: &Url) -> Result<Vec<String>> {
    ensure!(url.password().is_none(), "sftp:// does not support passwords; use an SSH key or ssh-agent");
    let user = percent_decode_str(url.username()).decode_utf8_lossy();
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    // A ProxyCommand hands both to a shell.
    let is_plain = user.chars().chain(host.chars()).all(|c| c.is_ascii_alphanumeric() || "._-:@".contains(c));
    ensure!(
        is_plain,
        "the user and host of an sftp:// URL may contain only letters, digits and ._-:@; put other names in ~/.ssh/config"
    );
    let user = (!user.is_empty()).then(|| format!("-l{user}"));
    let port = url.port().map(|port| format!("-p{port}"));
    Ok(user.into_iter().chain(port).chain(["--".to_owned(), host.to_owned()]).collect())
}

/// The same URL is another file where the configuration makes another server or user of it.
fn account(destination: &[String]) -> Result<String> {
    let said =
        Command::new("ssh").args(OPTIONS).arg("-G").args(destination).stderr(Stdio::inherit()).output();
    let said = said.context("cannot run ssh, which sftp:// needs; install the OpenSSH client")?;
    ensure!(said.status.success(), "`ssh -G` failed; check the host name and your SSH configuration");
    let settings = String::from_utf8_lossy(&said.stdout);
    let is_of_account = |line: &&str| matches!(line.split(' ').next(), Some("hostname" | "port" | "user"));
    let digest = Sha256Digest::of_fields(settings.lines().filter(is_of_account).map(str::to_owned));
    Ok(format!("{:.16}", digest.to_hex()))
}

/// Anybody on this machine can connect; only the user himself and root are served.
fn serve(listener: &UnixListener, owner: u32, destination: &[String]) {
    for stream in listener.incoming().map_while(Result::ok) {
        let mut running = RUNNING.lock();
        let Some(running) = running.as_mut() else { return };
        running.retain_mut(|ssh| matches!(ssh.try_wait(), Ok(None)));
        let other = rustix::net::sockopt::socket_peercred(&stream);
        if other.is_ok_and(|other| [0, owner].contains(&other.uid.as_raw())) {
            match start(stream, destination) {
                Ok(ssh) => running.push(ssh),
                Err(error) => notice!("d7y: cannot run ssh: {error}"),
            }
        }
    }
}

/// It ends when the other side closes.
fn start(stream: UnixStream, destination: &[String]) -> io::Result<Child> {
    let (input, output) = (OwnedFd::from(stream.try_clone()?), OwnedFd::from(stream));
    Command::new("ssh")
        .args(OPTIONS)
        .arg("-s")
        .args(destination)
        .arg("sftp")
        .stdin(input)
        .stdout(output)
        .spawn()
}
