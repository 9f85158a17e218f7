//! A registry that serves the files of an OCI layout through nginx.
//!
//! Nothing is copied, and `sendfile` takes little CPU time from the systems that are measured. The repository `app` is public, and
//! redirects blobs to signed URLs on its own host, as Artifact Registry does. The repository `private` needs Basic authentication, and
//! redirects them to another host, as Amazon ECR does.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::json;

use d7y_rig::client::Reference;
use d7y_rig::host::{Host, Link};
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::places::make_dir;

pub const PUBLIC: &str = "app";
pub const PRIVATE: &str = "private";
pub const LOGIN: (&str, &str) = ("AWS", "a-password-for-twelve-hours");

const READY: Duration = Duration::from_secs(30);
const SIGNATURE: &str = "X-Amz-Credential=bench&X-Amz-Expires=3600&X-Amz-Signature=good";
/// While this file exists, each connection gets at most 90 MB/s.
const SLOW: &str = "slow";

pub struct Origin {
    registry: Host,
    storage: Host,
    root: PathBuf,
}

impl Origin {
    /// Starts without any tag. `images` are those that may be published later.
    pub fn start(lab: &Lab, images: &[Image]) -> Result<Self> {
        let (registry, storage) = (lab.host("registry", Link(None))?, lab.host("storage", Link(None))?);
        let root = lab.dir().join("published");
        make_dir(root.join("manifests"))?;
        let digests: String = images.iter().map(|it| format!("{} {};\n", it.tag, it.digest)).collect();
        let (user, password) = LOGIN;
        fs::write(root.join("logins"), format!("{user}:{{PLAIN}}{password}\n"))?;
        let (files, store) = (root.display(), storage.address);
        let maps = format!("map $name $digest {{ {digests} default $name; }}");
        let locations = format!(
            r#"set $realm off; set $store $server_addr;
            if ($uri ~ ^/v2/{PRIVATE}/) {{ set $realm registry; set $store {store}; }}
            auth_basic $realm; auth_basic_user_file {files}/logins;
            location = /v2/ {{ return 200 "{{}}"; }}
            location ~ /tags/list$ {{ default_type application/json; try_files /tags =404; }}
            location ~ /manifests/(?<name>.+)$ {{
                default_type application/vnd.oci.image.manifest.v1+json;
                add_header Docker-Content-Digest $digest;
                try_files /manifests/$name =404;
            }}
            location ~ /blobs/sha256:(?<name>.+)$ {{ try_files /none @signed; }}
            location @signed {{
                if ($request_method = HEAD) {{ rewrite ^ /blobs/$name break; }}
                if ($request_method = GET) {{ return 307 http://$store/blobs/$name?{SIGNATURE}; }}
            }}"#
        );
        nginx(lab, &registry, &root, &maps, &locations)?;
        nginx(lab, &storage, &root, "", &format!(r#"if ($args != "{SIGNATURE}") {{ return 403; }}"#))?;
        let layout = images.first().context("no image")?.layout.canonicalize()?;
        symlink(layout.join("blobs/sha256"), root.join("blobs"))?;
        Ok(Self { registry, storage, root })
    }

    pub fn address(&self) -> Ipv4Addr {
        self.registry.address
    }

    pub fn host(&self) -> String {
        self.registry.address.to_string()
    }

    /// Makes the image's tag appear in both repositories, as at the end of a push.
    pub fn publish(&self, image: &Image) -> Result<()> {
        let manifests = self.root.join("manifests");
        for name in [&image.digest, &image.tag] {
            fs::copy(image.blob(&image.digest), manifests.join(name))?;
        }
        let names = fs::read_dir(manifests)?.flatten().flat_map(|entry| entry.file_name().into_string());
        let tags: Vec<_> = names.filter(|name| !name.contains(':')).collect();
        Ok(fs::write(self.root.join("tags"), json!({ "name": PUBLIC, "tags": tags }).to_string())?)
    }

    pub fn reference(&self, repository: &str, tag: &str) -> Reference {
        Reference { registry: self.host(), repository: repository.into(), tag: tag.into() }
    }

    /// Does the work while each connection is limited to 90 MB/s, as at an object store.
    pub fn slowly<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        fs::write(self.root.join(SLOW), "")?;
        let result = work()?;
        fs::remove_file(self.root.join(SLOW))?;
        Ok(result)
    }

    /// The bytes that the registry and its storage have sent, with packet headers.
    pub fn sent_bytes(&self) -> Result<u64> {
        Ok(self.registry.sent_bytes()? + self.storage.sent_bytes()?)
    }

    /// The requests that the registry has answered.
    pub fn requests(&self) -> Result<usize> {
        Ok(fs::read_to_string(self.registry.dir.join("access.log"))?.lines().count())
    }
}

fn nginx(lab: &Lab, host: &Host, root: &Path, maps: &str, locations: &str) -> Result<()> {
    let root = root.display();
    // nginx pauses a limited response after each chunk but the last, so large chunks would favour short ranges. This size takes 8 ms.
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
        http {{ access_log access.log; sendfile on; sendfile_max_chunk 720000; types {{}}
        default_type application/octet-stream; map_hash_bucket_size 256; add_header Last-Modified ''; {maps}
        server {{ listen 80; root {root}; if (-f {root}/{SLOW}) {{ set $limit_rate 90000000; }}\n{locations} }} }}"
    );
    fs::write(host.dir.join("nginx.conf"), config)?;
    let mut nginx = host.command("nginx");
    nginx.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(&host.dir);
    lab.start(&host.name, &mut nginx)?.wait_ready(READY, || TcpStream::connect((host.address, 80)).is_ok())
}
