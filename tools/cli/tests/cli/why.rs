//! `d7y why` against a snapshotter's documents.

use d7y_chassis::metrics::Views;
use d7y_snapshotter::report::left::LeftView;
use d7y_snapshotter::report::why::StartView;

use crate::daemons::{peer_with_slow_disk, snapshotter_with};
use crate::program::{d7y, d7y_with};

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_was_left_to_containerd_says_why() {
    let left = LeftView {
        reference: "registry.example/team/odd:1".into(),
        manifest: "sha256:00".into(),
        layer: Some(format!("sha256:{}", "12".repeat(32))),
        outcome: "not-taken".into(),
        why: "an entry leads out of the root".into(),
    };
    let views =
        Views::default().with("/starts", Vec::<StartView>::new).with("/left", move || vec![left.clone()]);
    let address = snapshotter_with(views).await;
    for (name, code, part) in [
        (Some("odd:1"), 0, "leads out of the root"),
        (None, 0, "registry.example/team/odd:1"),
        (Some("other"), 1, "no container has been started from a lazy image"),
    ] {
        let args = ["why", "--snapshotter", &address, "--containerd", "/nonexistent"];
        d7y(args.into_iter().chain(name)).check(code, &[part]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_waits_for_the_disk_says_so() {
    let starts = serde_json::json!([{
        "container": "default/9/web", "image": "app:1", "manifest": "sha256:00", "unixMs": 1_000, "steps": [],
        "reads": {"missed": 0, "failed": 0, "waitedMs": 0.0, "bySource": [], "slowest": []},
    }]);
    let layer = serde_json::json!({
        "digest": format!("sha256:{}", "01".repeat(32)), "mounted": true, "format": "tar", "blobBytes": 0,
        "awaitsBlob": false, "readBytes": 0,
    });
    let images = serde_json::json!([{"reference": "app:1", "manifest": "sha256:00", "containers": [], "layers": [layer]}]);
    let views =
        Views::default().with("/starts", move || starts.clone()).with("/images", move || images.clone());
    let (address, directory) = (snapshotter_with(views).await, tempfile::tempdir().unwrap());
    let socket = directory.path().join("peer.sock");
    let why = || {
        let variables = [("D7Y_SNAPSHOTTER__PEER__SOCKET", socket.to_str().unwrap())];
        d7y_with(&variables, ["why", "--snapshotter", &address, "--containerd", "/nonexistent"])
    };
    why().check(0, &["No read had to wait."]);
    peer_with_slow_disk(&socket);
    why().check(0, &["about 3.0 GB, waits for this node's disk, which needs 24 s for it at 125.0 MB/s."]);
    why().check(
        0,
        &["One connection to the registry limited the download of layer 0", "origin.parallelRanges"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_comes_before_the_start_that_it_delayed() {
    let starts = serde_json::json!([{
        "container": "default/9/web", "image": "app:1", "manifest": "sha256:00", "unixMs": 58_000, "steps": [],
        "reads": {"missed": 0, "failed": 0, "waitedMs": 0.0, "bySource": [], "slowest": []},
    }]);
    let volumes = serde_json::json!([{
        "pod": {"namespace": "team", "name": "web", "uid": "1"}, "source": "hf://org/m", "unixMs": 1_000,
        "mountedMs": 100, "publishedMs": 57_000, "progress": {"waitedReads": 1, "waitedMs": 50_000.0},
    }]);
    let views =
        Views::default().with("/starts", move || starts.clone()).with("/volumes", move || volumes.clone());
    let address = snapshotter_with(views).await;
    let parts = [
        "The volume hf://org/m of team/web delayed the start by 57.0 s",
        "\n1 read of its pods waited for data, 50.0 s in total",
        "0 failed.\n\nNot counting its volumes, the start took at least 0 ms",
    ];
    d7y(["why", "web", "--snapshotter", &address, "--containerd", "/nonexistent"]).check(0, &parts);
}

mod privileged {
    use std::path::Path;
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    use serde_json::{Value, json};

    use super::*;

    /// A containerd in a directory of its own, which dies with the test.
    struct Containerd(std::process::Child, String);

    impl Containerd {
        fn start(root: &Path) -> Self {
            let (at, config) = (root.display(), root.join("config.toml"));
            let text = format!(
                "version = 2\nimports = []\nroot = \"{at}/root\"\nstate = \"{at}/state\"\n\
                 disabled_plugins = [\"io.containerd.grpc.v1.cri\", \"io.containerd.internal.v1.opt\"]\n\
                 [grpc]\naddress = \"{at}/c.sock\"\n[ttrpc]\naddress = \"{at}/t.sock\"\n"
            );
            std::fs::write(&config, text).unwrap();
            let mut command = Command::new("setpriv");
            command.args(["--pdeathsig", "KILL", "containerd", "--config"]).arg(config).stderr(Stdio::null());
            let containerd = Self(command.spawn().unwrap(), format!("{at}/c.sock"));
            let deadline = Instant::now() + Duration::from_secs(60);
            while !containerd.ctr(&["version"]).status.success() {
                assert!(Instant::now() < deadline, "containerd does not answer");
                std::thread::sleep(Duration::from_millis(50));
            }
            containerd
        }

        fn ctr(&self, args: &[&str]) -> std::process::Output {
            Command::new("ctr").args(["--address", &self.1]).args(args).output().unwrap()
        }
    }

    impl Drop for Containerd {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    /// Writes an OCI archive with `app:1.1` as a manifest and `app:1.3` as an index. Returns the digests of the two manifests.
    fn write_images(path: &Path) -> [String; 2] {
        use sha2::{Digest, Sha256};
        let mut archive = tar::Builder::new(std::fs::File::create(path).unwrap());
        let mut add = |name: Option<&str>, kind: &str, content: Value| {
            let bytes = content.to_string().into_bytes();
            let digest = d7y_types::Sha256Digest(Sha256::digest(&bytes).into());
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            let name = name.map_or_else(|| format!("blobs/sha256/{}", digest.to_hex()), str::to_owned);
            archive.append_data(&mut header, name, &bytes[..]).unwrap();
            let kind = format!("application/vnd.oci.image.{kind}.v1+json");
            json!({ "mediaType": kind, "digest": digest.to_string(), "size": bytes.len() })
        };
        let manifests = ["1", "3"].map(|author| {
            let rootfs = json!({ "type": "layers", "diff_ids": [] });
            let config = add(None, "config", json!({ "author": author, "os": "linux", "rootfs": rootfs }));
            add(None, "manifest", json!({ "schemaVersion": 2, "config": config, "layers": [] }))
        });
        let index = add(None, "index", json!({ "schemaVersion": 2, "manifests": [manifests[1]] }));
        let named = [(manifests[0].clone(), "1.1"), (index, "1.3")].map(|(mut target, tag)| {
            target["annotations"] =
                json!({ "io.containerd.image.name": format!("registry.example/app:{tag}") });
            target
        });
        add(Some("oci-layout"), "", json!({ "imageLayoutVersion": "1.0.0" }));
        add(Some("index.json"), "", json!({ "schemaVersion": 2, "manifests": named }));
        archive.finish().unwrap();
        manifests.map(|manifest| manifest["digest"].as_str().unwrap().to_owned())
    }

    /// nerdctl's pulls reach the snapshotter without a tag, and its containers with an id instead of a name.
    #[tokio::test(flavor = "multi_thread")]
    async fn tags_and_container_names_come_from_containerd() {
        let directory = tempfile::tempdir().unwrap();
        let (containerd, archive) =
            (Containerd::start(directory.path()), directory.path().join("images.tar"));
        let ([old, new], id) = (write_images(&archive), "5f3c".repeat(16));
        for args in [
            &["images", "import", "--no-unpack", "--all-platforms", archive.to_str().unwrap()][..],
            &["containers", "create", "--label", "nerdctl/name=web", "--rootfs", "/", &id],
        ] {
            let ended = containerd.ctr(args);
            assert!(ended.status.success(), "{ended:?}");
        }
        let start = |key: &str, manifest: &str| {
            let reads = json!({ "missed": 0, "failed": 0, "waitedMs": 0.0, "bySource": [], "slowest": [] });
            let (container, image) = (format!("default/1/{key}"), format!("registry.example/app@{manifest}"));
            json!({ "container": container, "image": image, "manifest": manifest, "unixMs": 1, "steps": [], "reads": reads })
        };
        let starts = vec![start("last", &new), start(&id, &old)];
        let views = Views::default().with("/starts", move || starts.clone());
        let address = snapshotter_with(views).await;
        for (name, socket, code, part) in [
            ("registry.example/app:1.1", containerd.1.as_str(), 0, "\nweb (registry.example/app:1.1), "),
            ("web", &containerd.1, 0, "\nweb (registry.example/app:1.1), "),
            ("app:1.3", &containerd.1, 0, "/last (registry.example/app:1.3), "),
            ("app:7.7", &containerd.1, 1, "no recent start matches"),
            ("app:1.1", "/nonexistent", 1, "could not be read from containerd"),
        ] {
            d7y(["why", name, "--snapshotter", &address, "--containerd", socket]).check(code, &[part]);
        }
    }
}
