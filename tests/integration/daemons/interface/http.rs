//! The routes on each daemon's metrics port, as the running daemon serves them.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use super::facts::Facts;
use crate::daemon::Daemon;
use crate::running::{Running, TIMEOUT};

/// A loopback address that only the metrics listener uses, so that it can be told from the daemon's other listeners.
const HOST: [u8; 4] = [127, 0, 0, 2];

/// Each route with the media type of its response. A response without one counts as plain text.
pub fn describe(programs: &Path, daemons: Vec<Daemon>) -> Facts {
    let mut facts = Facts::default();
    for daemon in daemons {
        let place = tempfile::tempdir().unwrap();
        let listen = daemon.metrics_at(&SocketAddr::from((HOST, 0)).to_string());
        let name = daemon.program;
        // An absolute path replaces the directory of today's programs.
        let program = programs.join(name).display().to_string().leak();
        let running = Running::start(Daemon { program, ..daemon }.command(place.path(), &[&listen]));
        let address = listener(running.id());
        // The response to an unknown path lists the routes.
        let (_, body) = get(address, "/no-such-route");
        for path in body.split([' ', ',', '\n']).filter(|word| word.starts_with('/')) {
            let (head, _) = get(address, path);
            let media_type =
                head.lines().find_map(|line| line.strip_prefix("content-type: ")?.split(';').next());
            facts.add(format!("{name} GET {path}"), media_type.unwrap_or("text/plain"));
        }
    }
    facts
}

/// Finds the port in `/proc`, because the peer and the snapshotter do not log it.
fn listener(pid: u32) -> SocketAddr {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).unwrap();
    let open: Vec<_> = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok()).collect();
    let host = format!("{:08X}:", u32::from_ne_bytes(HOST));
    let port = fs::read_to_string(format!("/proc/{pid}/net/tcp")).unwrap().lines().find_map(|line| {
        let columns: Vec<_> = line.split_whitespace().collect();
        let (local_address, inode) = (columns[1], columns[9]);
        let port = u16::from_str_radix(local_address.strip_prefix(&host)?, 16).ok()?;
        open.contains(&format!("socket:[{inode}]").into()).then_some(port)
    });
    SocketAddr::from((HOST, port.expect("the daemon listens for metrics")))
}

/// Returns the head and the body of the response, whatever its status.
fn get(address: SocketAddr, path: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.to_lowercase(), body.to_owned())
}
