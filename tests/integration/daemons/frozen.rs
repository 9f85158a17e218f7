//! A disk that takes no writes for a while, as under a backup of the machine: fsfreeze, on a disk of the peer's own.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use d7y_origin::testing::FakeRegistry;
use d7y_peer_client::LocalClient;
use d7y_types::{ByteRange, LayerRef};

use crate::daemon::PEER;
use crate::obstacles::{free_address, healthy, wait_for};
use crate::running::{Running, TIMEOUT, runtime};

/// For a read that has to fail. The disk stays frozen until the reads that have to succeed have ended.
const BRIEFLY: Duration = Duration::from_secs(1);

pub fn what_is_here_is_given() {
    let place = tempfile::tempdir().unwrap();
    let runtime = runtime();
    let registry = runtime.block_on(FakeRegistry::start());
    let layer = |name: &str| -> LayerRef { registry.add_blob("app", crate::names::layer_of_one_file(name)) };
    let [here, wanted] = ["one", "two"].map(layer);
    let (address, disk) = (free_address(), place.path().join("disk"));
    let image = place.path().join("image");
    let prepare = format!(
        "truncate -s 400M {image} && mkfs.ext4 -q {image} && mkdir {disk} && mount -o loop {image} {disk}",
        image = image.display(),
        disk = disk.display(),
    );
    let (store, listen) = (format!("store.directory={}/store", disk.display()), PEER.metrics_at(&address));
    let command = PEER.command_after(&prepare, place.path(), &[&store, &listen, "standalone=true"]);
    let running = Running::start(command);
    let client = runtime.block_on(async { LocalClient::new(place.path().join("socket/peer.sock")) });
    let read = async |layer: &LayerRef, within| {
        client.open_layer(layer, within).await?;
        client.ensure_range(layer.digest, ByteRange::new(0, 1), within).await.map(drop)
    };
    runtime.block_on(read(&here, TIMEOUT)).unwrap();

    let frozen = Frozen::begin(running.id(), &disk);
    for _ in 0..3 {
        // As many as there are threads wait for the disk.
        assert!(runtime.block_on(read(&wanted, BRIEFLY)).is_err());
        runtime.block_on(read(&here, TIMEOUT)).unwrap();
        assert!(healthy(&address).starts_with("HTTP/1.1 "), "{}", healthy(&address));
    }
    let config = place.path().join("for-the-cli.yaml");
    let text =
        format!("store: {{directory: {}/store}}\nobservability: {{listen: ['{address}']}}\n", disk.display());
    std::fs::write(&config, text).unwrap();
    for command in ["status", "doctor"] {
        let mut d7y = Command::new("nsenter");
        d7y.args(["--mount", "--target", &running.id().to_string()]);
        d7y.arg(d7y_tests::built().daemon("d7y").unwrap()).args([command, "--peer"]).arg(&config);
        let said = String::from_utf8(d7y.output().unwrap().stdout).unwrap();
        assert!(said.contains(&format!("{}/store has taken no write", disk.display())), "{command}: {said}");
    }
    drop(frozen);
    wait_for("the other layer", || runtime.block_on(read(&wanted, 5 * BRIEFLY)).is_ok());
}

/// The disk thaws when this is dropped, and when the test is killed: the pipe ends.
struct Frozen(Child);

impl Frozen {
    fn begin(within: u32, disk: &std::path::Path) -> Self {
        let disk = disk.display();
        let script = format!("fsfreeze -f {disk} && echo frozen && read end; fsfreeze -u {disk}");
        let mut child = Command::new("nsenter")
            .args(["--mount", "--target", &within.to_string(), "sh", "-c", &script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut said = [0; 7];
        std::io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut said).unwrap();
        assert_eq!(&said, b"frozen\n");
        Self(child)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = self.0.stdin.take().map(|mut end| end.write_all(b"\n"));
        let _ = self.0.wait();
    }
}
