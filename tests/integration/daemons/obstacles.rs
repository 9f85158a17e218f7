//! What keeps a daemon from starting.

use std::collections::{HashMap, HashSet};
use std::fs;
use std::net::{SocketAddrV4, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::daemon::Daemon;
use crate::preflight::{self, check_predicted_refusal};
use crate::running::{self, Running, check_refusal, get};
use crate::{signals, unreachable};

/// sysexits.h, as docs/reference/errors.md explains them.
pub const CODES: [i32; 5] = [NEWER, UNAVAILABLE, DIRECTORY, TWICE, CONFIGURATION];
const NEWER: i32 = 65;
const UNAVAILABLE: i32 = 69;
const DIRECTORY: i32 = 73;
const TWICE: i32 = 75;
const CONFIGURATION: i32 = 78;

type Obstacle = (&'static str, fn(&Daemon));

/// Each with a directory of its own.
pub const OBSTACLES: [Obstacle; 14] = [
    ("started twice", twice),
    ("killed, and what it left is still there", killed),
    ("a power cut has left its files without what was in them", power_cut),
    ("its descriptors are used up", no_descriptors),
    ("nobody sets when it gives memory back", memory),
    ("a port is taken", port_taken),
    ("a directory is missing", directory_missing),
    ("no directory", no_directory),
    ("data of a newer layout", newer_layout),
    ("another thing where the socket is to be", no_socket),
    ("the configuration's file", configuration),
    ("no secret of the cluster", no_secret),
    ("unreachable daemons", unreachable::all),
    ("signals", signals::all),
];

/// One that stays the same and that nobody else is given meanwhile: not even a process that another test starts, which has this
/// process's sockets until its program runs. All of 127.0.0.0/8 is loopback.
pub fn free_address() -> String {
    static PORT: AtomicU16 = AtomicU16::new(10_000);
    let [third, second, first, _] = std::process::id().to_le_bytes();
    // A process id has at most 22 bits. Tests that run at the same time are processes with nearby ids.
    format!("127.{}.{second}.{third}:{}", first + 1, PORT.fetch_add(1, Ordering::Relaxed))
}

fn twice(daemon: &Daemon) {
    let place = tempfile::tempdir().unwrap();
    let (key, value) = daemon.listens[0];
    let same = [&*format!("{key}={}", value.replace("ADDRESS", &free_address()))];
    let first = Running::start(daemon.command(place.path(), &same));
    let (code, said) = preflight::run(&daemon.command(place.path(), &same));
    assert_eq!(code, Some(0), "the check passes beside the running daemon: {said}");
    let (code, key) = daemon.twice;
    let said = if code == TWICE { "already running" } else { "address is in use" };
    check_refusal(daemon.command(place.path(), &same), code, &[key, said, "stop"]);
    for key in daemon.shared_directories {
        let socket = daemon.socket.map(|(key, _)| format!("{key}=@/other.sock"));
        let others = daemon.directories.iter().filter(|other| *other != key);
        let elsewhere = others.map(|other| format!("{other}=@/other-{other}")).chain(socket);
        let elsewhere: Vec<_> = elsewhere.collect();
        let elsewhere: Vec<_> = elsewhere.iter().map(String::as_str).collect();
        check_refusal(daemon.command(place.path(), &elsewhere), TWICE, &[key, "already running", "stop"]);
    }
    drop(first);
}

/// The file of the socket, the lock, the database: nothing of it stands in the way.
fn killed(daemon: &Daemon) {
    let place = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let mut running = Running::start(daemon.command(place.path(), &[]));
        if let Some((_, path)) = daemon.socket {
            assert!(place.path().join(path).exists());
        }
        running.signal(Signal::SIGKILL);
        assert_eq!(running.code(), None);
    }
}

/// What a power cut or a disk makes of a file.
type Damage = (&'static str, fn(&[u8]) -> Vec<u8>);

const DAMAGES: [Damage; 4] = [
    ("emptied", |_| Vec::new()),
    ("cut in half", |content| content[..content.len() / 2].to_vec()),
    ("zeroed", |content| vec![0; content.len()]),
    ("flipped", |content| {
        let mut flipped = content.to_vec();
        flipped[content.len() / 2] ^= 0x55;
        flipped
    }),
];

/// Each file alone: the daemon starts, or ends and says what to do. Where there is nothing in it, it starts.
fn power_cut(daemon: &Daemon) {
    let place = tempfile::tempdir().unwrap();
    drop(Running::start(daemon.command(place.path(), &[])));
    let before = files(place.path());
    // SQLite has a journal of its own, and nobody else has what it held.
    let is_manager = |path: &Path| path.file_name().unwrap().to_str().unwrap().starts_with("manager.db");
    let small = before.iter().filter(|(path, content)| !content.is_empty() && !is_manager(path));
    for (path, content) in small {
        for (name, damage) in DAMAGES {
            fs::write(path, damage(content)).unwrap();
            let said = running::ready_or_refusal(daemon.command(place.path(), &[]));
            let what = format!("{} {name}", path.display());
            if let Err((code, complaint)) = said {
                assert!(name != "emptied" && name != "zeroed", "{what}: {code:?} {complaint}");
                assert!(CODES.contains(&code.unwrap_or_default()) || code == Some(1), "{what}: {code:?}");
                let remedies = ["move it away", "restore"];
                assert!(remedies.iter().any(|remedy| complaint.contains(remedy)), "{what}: {complaint}");
            }
            before.iter().for_each(|(path, content)| fs::write(path, content).unwrap());
        }
    }
}

/// Whoever asks is told, although nothing can be accepted any more; and told otherwise when it is over.
fn no_descriptors(daemon: &Daemon) {
    let place = tempfile::tempdir().unwrap();
    let address = free_address();
    let setting = daemon.metrics_at(&address);
    let running = Running::start(daemon.command(place.path(), &[&setting]));
    assert!(healthy(&address).starts_with("HTTP/1.1 200"), "{}", healthy(&address));
    let limit = |most: u64| {
        let pid = running.id().to_string();
        let limited = Command::new("prlimit").args(["--pid", &pid, &format!("--nofile={most}:")]).status();
        assert!(limited.unwrap().success());
    };
    let limits = fs::read_to_string(format!("/proc/{}/limits", running.id())).unwrap();
    let before = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    let before = before.split_whitespace().next().unwrap().parse().unwrap();
    // One free, as with a leak that has just begun to hurt, and none.
    for free in [1, 0] {
        limit(before);
        wait_for("its spare descriptor to be one that the limit leaves it", || {
            // The second one is accepted after the spare descriptor was taken back.
            let is_well = (0..2).all(|_| healthy(&address).starts_with("HTTP/1.1 200"));
            wait_for("their connections to be closed", || !has_connection(&address));
            is_well && spares(running.id()).iter().all(|spare| *spare < nth_free(running.id(), 0))
        });
        limit(nth_free(running.id(), free));
        let said = healthy(&address);
        assert!(said.starts_with("HTTP/1.1 503") && said.contains("LimitNOFILE"), "{free} free: {said}");
    }
    limit(before);
    wait_for("its health", || healthy(&address).starts_with("HTTP/1.1 200"));
}

pub fn wait_for(what: &str, is_there: impl Fn() -> bool) {
    let deadline = Instant::now() + running::TIMEOUT;
    while !is_there() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Whether whoever listens at the address has a connection open. Columns of proc_net_tcp(5).
fn has_connection(address: &str) -> bool {
    const LISTENING: &str = "0A";
    let address: SocketAddrV4 = address.parse().unwrap();
    // Tests in other processes use the same ports at other addresses.
    let wanted = format!("{:08X}:{:04X}", u32::from_ne_bytes(address.ip().octets()), address.port());
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
    sockets.lines().skip(1).any(|line| {
        let columns: Vec<_> = line.split_whitespace().collect();
        let (own, state, inode) = (columns[1], columns[3], columns[9]);
        own == wanted && state != LISTENING && inode != "0"
    })
}

/// The descriptors that stand for nothing: one is kept for who asks how the daemon is.
fn spares(process: u32) -> Vec<u64> {
    let open = fs::read_dir(format!("/proc/{process}/fd")).unwrap().map(Result::unwrap);
    let spares =
        open.filter(|entry| fs::read_link(entry.path()).is_ok_and(|file| file == Path::new("/dev/null")));
    spares.map(|entry| entry.file_name().to_str().unwrap().parse().unwrap()).collect()
}

/// The number of the descriptor that a process would open after `before` others. A limit is on numbers.
fn nth_free(process: u32, before: usize) -> u64 {
    let open = fs::read_dir(format!("/proc/{process}/fd")).unwrap().map(Result::unwrap);
    let open: HashSet<u64> = open.map(|entry| entry.file_name().to_str().unwrap().parse().unwrap()).collect();
    (0..).filter(|number| !open.contains(number)).nth(before).unwrap()
}

pub fn healthy(address: &str) -> String {
    get(address, "/healthy")
}

/// It sets it itself, whoever starts it.
fn memory(daemon: &Daemon) {
    let place = tempfile::tempdir().unwrap();
    let running = Running::start(daemon.command(place.path(), &[]));
    let environment = fs::read(format!("/proc/{}/environ", running.id())).unwrap();
    let mut set = environment.split(|byte| *byte == 0);
    assert!(set.any(|set| set == b"MALLOC_TRIM_THRESHOLD_=131072"), "{}", daemon.program);
    let name = fs::read_to_string(format!("/proc/{}/comm", running.id())).unwrap();
    assert!(daemon.program.starts_with(name.trim()), "ps calls it {name:?}");
}

fn port_taken(daemon: &Daemon) {
    let place = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    for (key, value) in daemon.listens {
        let setting = format!("{key}={}", value.replace("ADDRESS", &address));
        let parts = [*key, &address, "address is in use", "set another"];
        check_predicted_refusal(daemon.command(place.path(), &[&setting]), UNAVAILABLE, &parts);
        // TEST-NET-1: no host has it.
        let setting = format!("{key}={}", value.replace("ADDRESS", "192.0.2.1:1"));
        let parts = [*key, "192.0.2.1:1", "no such address", "set one of its addresses"];
        check_predicted_refusal(daemon.command(place.path(), &[&setting]), UNAVAILABLE, &parts);
    }
}

fn directory_missing(daemon: &Daemon) {
    for key in daemon.directories {
        let place = tempfile::tempdir().unwrap();
        let missing = place.path().join("not/yet");
        let setting = format!("{key}={}", missing.display());
        drop(Running::start(daemon.command(place.path(), &[&setting])));
        assert!(missing.is_dir(), "{key}");
    }
}

fn no_directory(daemon: &Daemon) {
    let place = tempfile::tempdir().unwrap();
    let file = place.path().join("file");
    fs::write(&file, "precious").unwrap();
    let cases = [
        (file.clone(), "is a file", "move it away"),
        (file.join("below"), "not a directory", "set another path"),
        ("/proc/d7y".into(), "cannot be created", "set another path"),
    ];
    for (path, what, remedy) in cases {
        let path = path.to_str().unwrap();
        for key in daemon.directories {
            let parts = [*key, path, what, remedy];
            let command = daemon.command(place.path(), &[&format!("{key}={path}")]);
            check_predicted_refusal(command, DIRECTORY, &parts);
        }
    }
    assert_eq!(fs::read(file).unwrap(), b"precious");
}

/// In a mount namespace of the daemon's own.
pub fn read_only(daemon: &Daemon) {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path().join("read-only");
    fs::create_dir(&directory).unwrap();
    let path = directory.to_str().unwrap();
    let sockets = daemon.socket.map(|(key, _)| (key, format!("{path}/d7y.sock")));
    let directories = daemon.directories.iter().map(|key| (*key, path.to_owned()));
    let read_only = format!("mount --bind {path} {path} && mount -o remount,bind,ro {path}");
    for (key, value) in directories.chain(sockets) {
        let command = daemon.command_after(&read_only, place.path(), &[&format!("{key}={value}")]);
        let parts = [key, &value, "its file system is read-only", "set another path"];
        check_predicted_refusal(command, DIRECTORY, &parts);
    }
}

fn newer_layout(daemon: &Daemon) {
    let Some(make_newer) = daemon.make_newer else { return };
    let place = tempfile::tempdir().unwrap();
    make_newer(place.path());
    let before = files(place.path());
    let parts = ["77", "this program writes version", "start the version that wrote it", "move it away"];
    check_predicted_refusal(daemon.command(place.path(), &[]), NEWER, &parts);
    let after = files(place.path());
    for (name, content) in before {
        assert!(after.get(&name) == Some(&content), "{} was changed", name.display());
    }
}

/// Every file with its content.
pub fn files(directory: &Path) -> HashMap<PathBuf, Vec<u8>> {
    let mut found = HashMap::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let (path, kind) = (entry.path(), entry.file_type().unwrap());
        if kind.is_dir() {
            found.extend(files(&path));
        } else if kind.is_file() {
            let content = fs::read(&path).unwrap();
            found.insert(path, content);
        }
    }
    found
}

fn no_socket(daemon: &Daemon) {
    let Some((key, path)) = daemon.socket else { return };
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join(path);
    fs::create_dir(path.parent().unwrap()).unwrap();
    drop(UnixListener::bind(&path).unwrap());
    drop(Running::start(daemon.command(place.path(), &[])));
    fs::remove_file(&path).unwrap();
    fs::write(&path, "precious").unwrap();
    let parts = [key, path.to_str().unwrap(), "not a socket", "remove it"];
    check_predicted_refusal(daemon.command(place.path(), &[]), UNAVAILABLE, &parts);
    assert_eq!(fs::read(&path).unwrap(), b"precious");
    let long = format!("{key}=@/{}", "x".repeat(200));
    let parts = [key, "too long", "set a shorter one"];
    check_predicted_refusal(daemon.command(place.path(), &[&long]), DIRECTORY, &parts);
}

fn configuration(daemon: &Daemon) {
    let place = tempfile::tempdir().unwrap();
    let with = |path: &Path| {
        let mut command = daemon.command(place.path(), &[]);
        command.arg("--config").arg(path);
        command
    };
    let missing = place.path().join("d7y.yaml");
    let name = missing.to_str().unwrap().to_owned();
    let parts = [&name, "there is no configuration file", "is enough"];
    check_predicted_refusal(with(&missing), CONFIGURATION, &parts);
    let parts = [place.path().to_str().unwrap(), "cannot read", "a directory", "name a file"];
    check_predicted_refusal(with(place.path()), CONFIGURATION, &parts);
    fs::write(&missing, "{}").unwrap();
    fs::set_permissions(&missing, fs::Permissions::from_mode(0o000)).unwrap();
    let parts = [&name, "cannot read", "let the daemon's user read it"];
    check_predicted_refusal(without_override(with(&missing)), CONFIGURATION, &parts);
    fs::set_permissions(&missing, fs::Permissions::from_mode(0o600)).unwrap();
    drop(Running::start(with(&missing)));
}

/// Who serves other hosts has to know which are its cluster's.
fn no_secret(daemon: &Daemon) {
    let Some(key) = daemon.serves_members else { return };
    let place = tempfile::tempdir().unwrap();
    let settings = [&format!("{key}=0.0.0.0:0"), "cluster.secretFile=@/secret"];
    let parts = ["/secret", "cluster.secretFile", "d7y cluster init"];
    check_predicted_refusal(daemon.command(place.path(), &settings), CONFIGURATION, &parts);
}

/// Root reads every file unless it is kept from it.
fn without_override(command: Command) -> Command {
    if !nix::unistd::geteuid().is_root() {
        return command;
    }
    let mut kept = Command::new("setpriv");
    kept.args(["--bounding-set", "-dac_override,-dac_read_search"]);
    kept.arg(command.get_program()).args(command.get_args());
    kept.stdin(std::process::Stdio::null()).stderr(std::process::Stdio::piped());
    kept
}
