//! A seed whose disk holds up a reader uploads the file from its origin (`docs/adr/0055`).

use std::fs::{self, File};
use std::net::TcpStream;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use d7y_rig::cluster::{Cluster, SEED};
use d7y_rig::command::{command, run};
use d7y_rig::host::Link;
use d7y_rig::image::noise;
use d7y_rig::places::make_dir;
use d7y_rig::slow_disk::{DiskLimits, SlowDisk};

use crate::stage::{SOON, in_lab, metric, wait_until};

const NGINX: &str = "daemon off; master_process off; pid nginx.pid; events {} \
    http { access_log off; server { listen 80; root .; autoindex on; } }";

#[test]
fn a_seed_with_a_slow_disk_costs_the_origin_at_most_one_more_copy() -> Result<()> {
    in_lab(|lab| {
        let (origin, weights) = (lab.host("origin", Link(None))?, noise(1, 48 << 20));
        let (file, bytes) = (origin.dir.join("model/weights"), weights.len() as u64);
        make_dir(origin.dir.join("model"))?;
        fs::write(&file, &weights)?;
        // The validators of a file that changed a moment ago are too weak for sharing.
        File::open(file)?.set_modified(SystemTime::now() - Duration::from_secs(3600))?;
        fs::write(origin.dir.join("nginx.conf"), NGINX)?;
        let mut nginx = origin.command("nginx");
        let nginx =
            lab.start("origin", nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&origin.dir))?;
        nginx.wait_ready(SOON, || TcpStream::connect((origin.address, 80)).is_ok())?;

        let (disk, url) = (SlowDisk::mount(lab, SEED, "")?, format!("http://{}/model/", origin.address));
        let cluster = Cluster::around(lab, ((), origin.address.to_string()), None, Link(None))?;
        let first = cluster.peer(lab, "first", Link(None))?;
        first.wait_connected()?;
        run(first.get(lab, &url, &first.host.dir.join("model"))?.arg("--recursive"))?;
        first.service.daemon.stop(SOON)?;
        wait_until("the seed has written the file", || {
            Ok(disk.evict().and_then(|()| disk.written_bytes())? >= bytes)
        })?;
        disk.evict()?;
        disk.limit(Some(DiskLimits {
            bytes_per_second: 2 << 20,
            operations_per_second: 3000,
            dirty_bytes: bytes,
        }))?;

        let node = cluster.peer(lab, "node", Link(None))?;
        let (mount, sent) = (node.host.dir.join("model"), origin.sent_bytes()?);
        node.wait_connected()?;
        run(node.d7y(lab, &["mount", &url])?.arg(&mount))?;
        let read = fs::read(mount.join("weights"));
        disk.limit(None)?;
        run(&mut command("umount", [mount]))?;
        ensure!(read? == weights, "the mount has other bytes");
        let spared = metric(&cluster.seed.service, "d7y_peer_cold_origin_bytes_total", &[])?;
        ensure!((1..=bytes).contains(&spared), "the seed has read {spared} of {bytes} bytes again");
        ensure!(node.received()?.origin_bytes == 0, "the node has read the origin itself");
        let sent = origin.sent_bytes()? - sent;
        ensure!(sent < bytes * 3 / 2, "the origin has sent {sent} bytes for a file of {bytes}");
        Ok(())
    })
}
