//! The origin of the files: one nginx as a web server, an object store, a registry and a model hub.
//!
//! A file is named after its sha256, so nginx finds a blob and writes the hub's headers without a table.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use serde_json::json;
use sha2::{Digest, Sha256};

use d7y_rig::command::{command, run};
use d7y_rig::daemon::Daemon;
use d7y_rig::host::Host;
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

/// The only commit of each repository at the hub.
pub const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
const READY_WITHIN: Duration = Duration::from_secs(30);

pub struct Origin {
    pub host: Host,
    pub nginx: Daemon,
    /// As at Hugging Face, the hub states the sha256 of a file in Git LFS, and only a name of 40 digits for any other.
    is_lfs: bool,
}

/// Files that are served as `/files/NAME/`, as the blobs of the repository `NAME`, and as the model `bench/NAME`.
pub struct Published {
    pub name: String,
    pub directory: PathBuf,
    /// The sha256 of each file, which is called `SHA256.bin`.
    pub digests: Vec<String>,
    pub bytes: u64,
}

impl Origin {
    pub fn start(lab: &Lab, host: Host, is_lfs: bool) -> Result<Self> {
        let certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web -keyout key.pem -out web.pem";
        run(command("openssl", certificate.split(' ')).current_dir(&host.dir))?;
        // Small files are shared only if their ETag is no date.
        let (undated, digits) = ("add_header Last-Modified '';", if is_lfs { 64 } else { 40 });
        let config = format!(
            r#"daemon off; master_process off; pid nginx.pid; events {{ worker_connections 1024; }}
            http {{ access_log off; sendfile on; autoindex on; keepalive_requests 1000000; expires 1h; {undated}
            server {{ listen 80; listen 443 ssl; root .; ssl_protocols TLSv1.3;
            ssl_conf_command Ciphersuites TLS_AES_128_GCM_SHA256; ssl_certificate web.pem; ssl_certificate_key key.pem;
            location = /v2/ {{ return 200; }}
            location ~ ^/v2/(?<name>\w+)/blobs/sha256:(?<hex>\w+)$ {{ try_files /files/$name/$hex.bin =404; }}
            location ~ "^/bench/(?<name>\w+)/resolve/\w+/(?<file>(?<tag>\w{{{digits}}}).+)$" {{ {undated}
                add_header X-Repo-Commit {COMMIT}; add_header X-Linked-Etag '"$tag"'; try_files /files/$name/$file =404; }}
            location ~ ^/api/models/bench/(?<name>\w+)/tree/ {{ default_type application/json; try_files /files/$name.json =404; }}
            location ~ ^/api/models/bench/(?<name>\w+) {{ default_type application/json;
                return 200 '{{"id": "bench/$name", "sha": "{COMMIT}", "private": false, "gated": false}}'; }} }} }}"#
        );
        std::fs::write(host.dir.join("nginx.conf"), config)?;
        let mut nginx = host.command("nginx");
        let nginx =
            lab.start("nginx", nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&host.dir))?;
        nginx.wait_ready(READY_WITHIN, || std::net::TcpStream::connect((host.address, 443)).is_ok())?;
        Ok(Self { host, nginx, is_lfs })
    }

    /// Writes new files of these sizes, because peers would reuse the pieces of earlier ones.
    pub fn publish(&self, name: String, sizes: &[u64]) -> Result<Published> {
        let (directory, mut digests, mut tree) =
            (self.host.dir.join("files").join(&name), Vec::new(), Vec::new());
        make_dir(&directory)?;
        for &size in sizes {
            let digest = write_random(&directory, size)?;
            let mut entry =
                json!({"type": "file", "path": format!("{digest}.bin"), "size": size, "oid": digest[..40]});
            if self.is_lfs {
                entry["lfs"] = json!({"oid": digest, "size": size});
            }
            tree.push(entry);
            digests.push(digest);
        }
        std::fs::write(directory.with_extension("json"), serde_json::to_vec(&tree)?)?;
        Ok(Published { name, directory, digests, bytes: sizes.iter().sum() })
    }
}

/// Returns the sha256 of the new file.
fn write_random(directory: &Path, size: u64) -> Result<String> {
    let (unnamed, mut random) = (directory.join("new"), File::open("/dev/urandom")?.take(size));
    let (mut file, mut hash, mut block) = (File::create(&unnamed)?, Sha256::new(), [0; 16 << 10]);
    while let length @ 1.. = random.read(&mut block)? {
        hash.update(&block[..length]);
        file.write_all(&block[..length])?;
    }
    // The validators of a file that changed a moment ago are too weak for sharing.
    file.set_modified(SystemTime::now() - Duration::from_secs(3600))?;
    let digest = hex::encode(hash.finalize());
    std::fs::rename(unnamed, directory.join(format!("{digest}.bin")))?;
    Ok(digest)
}
