use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;

use d7y_origin::RegistryConfig;
use d7y_peer::Config;
use d7y_rig::places::Places;
use d7y_transfer::{Open, Opened};
use d7y_types::{Content, FailureCode, FileRef};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::process::{Child, Command};

use crate::SOON;
use crate::daemon::Scheduler;
use crate::files::content;
use crate::rig::{Cluster, Peer, seed_with};

pub const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
/// Of the one large file of the hub's model.
pub const WEIGHTS: usize = 3_000_001;

/// An nginx (`nginx.conf`), and the directory in which it, the peers and the clients work.
pub struct Site {
    pub cluster: Cluster,
    pub http: SocketAddr,
    pub https: SocketAddr,
    _nginx: Server,
}

impl Site {
    pub async fn start() -> Self {
        let cluster = Cluster::new();
        let top = cluster.directory.path();
        let sockets = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [http, https] = sockets.each_ref().map(|socket| socket.local_addr().unwrap());
        let made =
            rcgen::generate_simple_self_signed(["127.0.0.1".to_owned(), "localhost".to_owned()]).unwrap();
        let digest = hex::encode(Sha256::digest(content(WEIGHTS)));
        let words = [
            ("HTTP", http.to_string()),
            ("HTTPS", https.to_string()),
            ("COMMIT", COMMIT.into()),
            ("DIGEST", digest),
            ("BYTES", WEIGHTS.to_string()),
        ];
        let fill = |text: String, (word, value): &(&str, String)| text.replace(&format!("@{word}@"), value);
        let conf = words.iter().fold(include_str!("nginx.conf").to_owned(), fill);
        for (name, text) in [
            ("nginx.conf", conf),
            ("origin.crt", made.cert.pem()),
            ("origin.key", made.signing_key.serialize_pem()),
        ] {
            std::fs::write(top.join(name), text).unwrap();
        }
        // It knows no port 0, but takes sockets over as in an upgrade of itself.
        let [first, second] =
            sockets.map(|socket| socket.set_nonblocking(true).map(|()| OwnedFd::from(socket)).unwrap());
        let mut nginx = server("/usr/sbin/nginx");
        nginx
            .args(["-e", "error.log", "-c", "nginx.conf", "-p"])
            .arg(top)
            .env("NGINX", "0;1;")
            .stdin(first)
            .stdout(second);
        Self { _nginx: Server(nginx.spawn().unwrap()), cluster, http, https }
    }

    /// The same, with a peer called `node`.
    pub async fn with_node(change: impl FnOnce(&mut Config)) -> (Self, Peer) {
        let site = Self::start().await;
        let node = site.peer("node", &[], change).await;
        (site, node)
    }

    /// The same, with a gated model of three files at its hub.
    pub async fn with_model() -> Self {
        let site = Self::start().await;
        let digest = hex::encode(Sha256::digest(site.serve("signed/weights", content(WEIGHTS))));
        site.serve("small/config.json", "{}".into());
        site.serve("small/sub/empty", Vec::new());
        // The hub may cut this list short.
        let names = [json!({"rfilename": "config.json"})];
        let entry = |path, size| json!({"type": "file", "oid": COMMIT, "path": path, "size": size});
        let mut large = entry("model.safetensors", WEIGHTS);
        (large["lfs"], large["xetHash"]) =
            (json!({"oid": digest, "size": WEIGHTS, "pointerSize": 1}), json!(digest));
        site.serve(
            "info.json",
            json!({"id": "org/model", "sha": COMMIT, "siblings": names}).to_string().into(),
        );
        site.serve("tree.json", json!([entry("config.json", 2), entry("sub/empty", 0)]).to_string().into());
        site.serve("tree2.json", json!([large]).to_string().into());
        site
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.cluster.directory.path().join(name)
    }

    pub fn serve(&self, name: &str, bytes: Vec<u8>) -> Vec<u8> {
        let path = self.path("www").join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, &bytes).unwrap();
        bytes
    }

    /// A peer with all doors at one address; `NAME.yaml` leads `d7y` to it.
    pub async fn peer(&self, name: &str, seeds: &[&Peer], change: impl FnOnce(&mut Config)) -> Peer {
        let endpoint = format!("http://{}/hub", self.http);
        let set = |config: &mut Config| {
            let any = Some(([127, 0, 0, 1], 0).into());
            (config.proxy.listen, config.hub.listen, config.mirror.listen) = (any, any, any);
            config.proxy.connect_ports = vec![self.https.port()];
            config.hub.endpoint = endpoint.clone();
            let known = |host: String| RegistryConfig {
                ca_file: Some(self.path("origin.crt")),
                ..RegistryConfig::new(host)
            };
            config.origin.registries =
                [self.http.to_string(), self.https.to_string(), format!("localhost:{}", self.https.port())]
                    .map(known)
                    .into();
            change(config);
        };
        let peer = self.cluster.start_with(name, seeds, set).await;
        let (socket, at) = (self.path(&format!("{name}.sock")), peer.running.proxy);
        let yaml = json!({
            "local": {"socket": socket}, "store": {"directory": self.path(name)}, "proxy": {"listen": at}, "hub": {"listen": at, "endpoint": endpoint},
        });
        std::fs::write(self.path(&format!("{name}.yaml")), yaml.to_string()).unwrap();
        peer
    }

    /// A peer that knows nobody but the scheduler.
    pub async fn join(&self, scheduler: &Scheduler, name: &str, change: impl FnOnce(&mut Config)) -> Peer {
        let scheduled = |config: &mut Config| {
            (config.standalone, config.scheduler.address) = (false, scheduler.address.to_string());
            change(config);
        };
        let peer = self.peer(name, &[], scheduled).await;
        peer.wait_for_scheduler().await;
        peer
    }

    /// `seed`, `one` and `two`.
    pub async fn swarm(&self, change: impl Fn(&mut Config)) -> [Peer; 3] {
        let seed = self.peer("seed", &[], seed_with(&change)).await;
        let (one, two) =
            (self.peer("one", &[&seed], &change).await, self.peer("two", &[&seed], &change).await);
        [seed, one, two]
    }

    /// `rclone serve` with these words, and its `HOST:PORT`. Nothing where rclone is not installed.
    pub async fn rclone(&self, words: &str) -> Option<(Server, String)> {
        let serve = format!("serve {words} --addr 127.0.0.1:0 --log-file rclone.log --config /dev/null");
        let mut rclone = server(tool("rclone/bin/rclone")?);
        let running =
            Server(rclone.args(serve.split_whitespace()).current_dir(self.path("")).spawn().unwrap());
        let host = "until grep -Eosm1 '127.0.0.1:[0-9]+' rclone.log; do sleep 0.05; done";
        Some((running, self.sh(None, host).await))
    }

    /// What a script prints, each of whose commands has to succeed. `$HTTP` and `$HTTPS` are the origin, and this peer is the proxy.
    pub async fn sh(&self, proxy: Option<&Peer>, script: &str) -> String {
        let mut shell = Command::new("/usr/bin/timeout");
        shell.args(["180", "bash", "-exo", "pipefail", "-c", script]).current_dir(self.path("")).env_clear();
        let Places { binaries, tools, .. } = Places::find().unwrap();
        shell.env(
            "PATH",
            format!("{}:{}/python/bin:/usr/bin:/usr/sbin:/bin", binaries.display(), tools.display()),
        );
        shell
            .env("HOME", self.path(""))
            .env("HTTP", format!("http://{}", self.http))
            .env("HTTPS", format!("https://{}", self.https));
        if let Some(address) = proxy.and_then(|peer| peer.running.proxy) {
            shell.envs(["http_proxy", "https_proxy"].map(|name| (name, format!("http://{address}"))));
        }
        let ended = shell.stdin(Stdio::null()).output().await.unwrap();
        let [out, said] =
            [ended.stdout, ended.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        assert!(ended.status.success(), "{}\n{said}\n{out}", ended.status);
        out.trim_end().to_owned()
    }

    /// Status and `Cache-Status` of curl's answer, whose body is in `got` then.
    pub async fn curl(&self, proxy: &Peer, args: &str) -> String {
        self.sh(
            Some(proxy),
            &format!("rm -f got; curl -sS -o got -w '%{{http_code}} %header{{cache-status}}' {args}"),
        )
        .await
    }

    pub fn got(&self) -> Vec<u8> {
        std::fs::read(self.path("got")).unwrap()
    }

    /// The lines of the origin's log that have this in them.
    pub async fn asked(&self, part: &str) -> Vec<String> {
        // It is one thread: what it has answered before is written down by then.
        let log = self.sh(None, "curl -s $HTTP/ping; cat access.log").await;
        log.lines().filter(|line| line.contains(part)).map(str::to_owned).collect()
    }

    /// The bytes of files in those answers.
    pub async fn sent(&self, part: &str) -> usize {
        let bytes = |line: &String| match line.split(' ').collect::<Vec<_>>()[2..4] {
            ["200" | "206", bytes] => bytes.parse().unwrap(),
            _ => 0,
        };
        self.asked(part).await.iter().map(bytes).sum()
    }
}

/// True when a peer sends a member of the cluster anything of a file that the member only names.
pub async fn gives_by_name(peer: &Peer, file: &FileRef) -> bool {
    let mut stream = peer.opening("member", &Open::new(Content::File(file.clone()))).await;
    loop {
        match stream.next(SOON).await.unwrap() {
            Opened::TicketWanted | Opened::Failed { code: FailureCode::Unauthorized, .. } => return false,
            Opened::Working | Opened::Supplied | Opened::Following(_) => {}
            Opened::Failed { message, .. } => panic!("{message}"),
            _ => return true,
        }
    }
}

/// The names under which a peer stores its files of more than 64 KiB.
pub fn stored_files(peer: &Peer) -> Vec<FileRef> {
    let read = |task: std::io::Result<std::fs::DirEntry>| {
        serde_json::from_slice(&std::fs::read(task.unwrap().path().join("reference.json")).unwrap()).unwrap()
    };
    std::fs::read_dir(peer.store.join("layers")).unwrap().map(read).collect()
}

/// Is told to end when it is dropped: killed, nginx would leave its worker.
pub struct Server(pub Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.id().map(|id| kill(Pid::from_raw(id.cast_signed()), Signal::SIGTERM));
    }
}

/// The command of a [`Server`], which also ends when the test is killed.
pub fn server(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new("/usr/bin/setpriv");
    command.args(["--pdeathsig", "TERM"]).arg(program).env_clear();
    command
}

/// A program that `cargo xtask test` installs where it can; without it the test is counted as skipped.
pub fn tool(path: &str) -> Option<PathBuf> {
    let found = Some(Places::find().unwrap().tools.join(path)).filter(|program| program.exists());
    found.is_none().then(|| d7y_skip::test(path));
    found
}
