//! One large file, by curl over HTTPS and by `d7y get`.
//!
//! The seed reads the origin over HTTP and the peers use TLS, so each byte crosses one encrypted link, as it does with curl.

use std::fs::File;
use std::io::Read;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::Result;

use super::recorder::{Recorder, Step};
use crate::rig::cluster::{Cluster, Peer};
use crate::rig::command::{command, run};
use crate::rig::daemon::Daemon;
use crate::rig::host::{Host, Link};
use crate::rig::lab::Lab;

const CURL: &str = "curl, HTTPS";
const READY_WITHIN: Duration = Duration::from_secs(30);

pub fn round(lab: &Lab, bytes: u64, recorder: &mut Recorder) -> Result<()> {
    let cluster = Cluster::start(lab, Link(None))?;
    let (first, second) = (cluster.peer(lab, "first", Link(None))?, cluster.peer(lab, "second", Link(None))?);
    [&cluster.seed, &first, &second].into_iter().try_for_each(Peer::wait_connected)?;
    let web = lab.host("web", Link(None))?;
    let (nginx, source, output) = (nginx(lab, &web)?, web.dir.join("large.bin"), lab.dir().join("large.bin"));
    let mut file = File::create(&source)?;
    std::io::copy(&mut File::open("/dev/urandom")?.take(bytes), &mut file)?;
    // The validators of a file that changed a moment ago are too weak for sharing.
    file.set_modified(SystemTime::now() - Duration::from_secs(3600))?;

    let mut curl = first.host.command("curl");
    curl.args(["-fsSk", &format!("https://{}/large.bin", web.address)]);
    let get = |peer: &Peer| -> Result<Command> {
        let mut get = peer.host.command(lab.places.daemon("d7y")?);
        get.args(["get", "--disable-back-to-source", &format!("http://{}/large.bin", web.address)]);
        get.arg("--peer").arg(peer.service.config_file());
        Ok(get)
    };
    let daemons = [&nginx, &cluster.seed.service.daemon, &first.service.daemon, &second.service.daemon];
    for (name, mut download) in
        [(CURL, curl), ("d7y get, no peer has it", get(&first)?), ("d7y get, peers have it", get(&second)?)]
    {
        let step = Step { name, baseline: (name != CURL).then_some(CURL), bytes };
        recorder.time(step, &daemons, || run(download.arg("-o").arg(&output)))?;
        run(&mut command("cmp", [&source, &output]))?;
        std::fs::remove_file(&output)?;
    }
    Ok(())
}

fn nginx(lab: &Lab, host: &Host) -> Result<Daemon> {
    let certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web -keyout key.pem -out web.pem";
    run(command("openssl", certificate.split(' ')).current_dir(&host.dir))?;
    let config = "daemon off; master_process off; pid nginx.pid; events {}
        http { access_log off; sendfile on; server { listen 80; listen 443 ssl; root .; ssl_protocols TLSv1.3;
        ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256; ssl_certificate web.pem; ssl_certificate_key key.pem; } }";
    std::fs::write(host.dir.join("nginx.conf"), config)?;
    let mut nginx = host.command("nginx");
    let nginx = lab.start("nginx", nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&host.dir))?;
    nginx.wait_ready(READY_WITHIN, || std::net::TcpStream::connect((host.address, 443)).is_ok())?;
    Ok(nginx)
}
