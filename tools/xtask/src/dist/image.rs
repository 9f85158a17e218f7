//! The OCI images, each as a tar of an image layout. No container engine is involved.
//!
//! The first layer has Debian's glibc, the public certificate authorities and a non-root user. The second has the programs.
//! The image has no shell.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::files::{self, VERSION};
use super::options::Options;
use super::programs::Programs;
use crate::{packages, run, sbom};

const USER: u32 = 65532;
/// The only directory besides `/tmp` that [`USER`] can write to.
const HOME: &str = "var/lib/d7y";
/// The machine's own bundle is not used, because it also has the authorities that its administrator added.
const PUBLIC_AUTHORITIES: &str = "/usr/share/ca-certificates/mozilla";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

const NODE_PROGRAMS: [&str; 3] = ["d7y", "d7y-peer", "d7y-snapshotter"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Variant {
    All,
    /// A new node's first pod waits for this image. So it has only the node's programs, and zstd, which unpacks faster than gzip.
    Node,
}

pub fn write(variant: Variant, programs: &Programs, options: &Options, made: &Path) -> Result<()> {
    let architecture = programs.architecture().name();
    let name = if variant == Variant::Node { "d7y-node" } else { "d7y" };
    let work = programs.staging(&format!("{name}-image"))?;
    let layout = Layout(work.join("layout"));
    fs::create_dir_all(layout.blobs())?;
    let (mut layers, mut diff_ids) = (Vec::new(), Vec::new());
    for tar in [base_layer(&work, programs, options)?, programs_layer(&work, programs, variant)?] {
        let (descriptor, diff_id) = layout.add_layer(&tar, options, variant)?;
        layers.push(descriptor);
        diff_ids.push(diff_id);
    }
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": {
            "User": format!("{USER}:{USER}"),
            "Env": ["PATH=/usr/local/bin"],
            "Cmd": ["d7y", "--help"],
            "Labels": {
                "org.opencontainers.image.title": name,
                "org.opencontainers.image.version": VERSION,
                "org.opencontainers.image.licenses": env!("CARGO_PKG_LICENSE"),
            },
        },
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
    });
    let config = layout.add_json(&config, "application/vnd.oci.image.config.v1+json")?;
    let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": layers});
    let mut manifest = layout.add_json(&manifest, MANIFEST)?;
    manifest["platform"] = json!({"architecture": architecture, "os": "linux"});
    manifest["annotations"] = json!({
        "org.opencontainers.image.ref.name": VERSION,
        // `ctr images import` gives the image this name. The chart's default is `localhost/d7y`.
        "io.containerd.image.name": format!("localhost/{name}:{VERSION}"),
    });
    layout.finish(&manifest, &made.join(format!("{name}-{VERSION}-{architecture}.oci.tar")))
}

fn base_layer(work: &Path, programs: &Programs, options: &Options) -> Result<PathBuf> {
    let (root, architecture) = (work.join("base"), programs.architecture());
    let (libraries, loader) = (architecture.libraries()?, Path::new(architecture.loader()));
    let directory = root.join(format!("usr/lib/{}-linux-gnu", architecture.machine()));
    for name in programs.libraries().iter().filter(|name| !loader.ends_with(name)) {
        files::write(&directory.join(name), files::read(&libraries.join(name))?)?;
    }
    let loader_name = loader.file_name().context("the loader's path has no file name")?;
    files::write(&root.join(loader), files::read(&libraries.join(loader_name))?)?;
    fs::set_permissions(root.join(loader), Permissions::from_mode(0o755))?;
    files::write(&root.join("etc/ssl/certs/ca-certificates.crt"), authorities(options)?)?;
    let passwd = format!("root:x:0:0::/root:/sbin/nologin\nd7y:x:{USER}:{USER}::/{HOME}:/sbin/nologin\n");
    files::write(&root.join("etc/passwd"), passwd)?;
    files::write(&root.join("etc/group"), format!("root:x:0:\nd7y:x:{USER}:\n"))?;
    files::write(&root.join("etc/nsswitch.conf"), "passwd: files\ngroup: files\nhosts: files dns\n")?;
    for package in ["ca-certificates", "libc6", "libgcc-s1"] {
        let path = format!("usr/share/doc/{package}/copyright");
        files::write(&root.join(&path), files::read(&Path::new("/").join(&path))?)?;
    }
    [HOME, "tmp", "root"].iter().try_for_each(|name| fs::create_dir_all(root.join(name)))?;
    files::normalize_modes(&root)?;
    fs::set_permissions(root.join("tmp"), Permissions::from_mode(0o1777))?;
    let (tar, home) = (root.with_extension("tar"), format!("./{HOME}"));
    run::to_end(files::tar(&root).args(["--exclude", &home, "-cf"]).arg(&tar).arg("."))?;
    let owner = [format!("--owner={USER}"), format!("--group={USER}")];
    run::to_end(files::tar(&root).args(owner).arg("-rf").arg(&tar).arg(home))?;
    Ok(tar)
}

fn programs_layer(work: &Path, programs: &Programs, variant: Variant) -> Result<PathBuf> {
    let root = work.join("programs");
    let directory = root.join("usr/local/bin");
    programs.install(&directory)?;
    for (_, name) in sbom::PROGRAMS {
        if variant == Variant::Node && !NODE_PROGRAMS.contains(&name) {
            fs::remove_file(directory.join(name))?;
        }
    }
    files::write(&root.join("usr/share/doc/d7y/LICENSE"), files::read(&run::workspace().join("LICENSE"))?)?;
    files::normalize_modes(&root)?;
    let tar = root.with_extension("tar");
    run::to_end(files::tar(&root).arg("-cf").arg(&tar).arg("."))?;
    Ok(tar)
}

fn authorities(options: &Options) -> Result<String> {
    packages::ensure(&["ca-certificates"])?;
    let public = fs::read_dir(PUBLIC_AUTHORITIES)?.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = public.collect::<Result<Vec<_>, _>>()?;
    paths.sort_unstable();
    let mut bundle = String::new();
    for path in paths.iter().map(PathBuf::as_path).chain(options.extra_ca()) {
        let text = String::from_utf8_lossy(&files::read(path)?).into_owned();
        ensure!(
            text.contains("-----BEGIN CERTIFICATE-----") && !text.contains("PRIVATE KEY-----"),
            "{} must hold PEM certificates and no private key",
            path.display()
        );
        bundle.push_str(text.trim_end());
        bundle.push('\n');
    }
    Ok(bundle)
}

/// The directory of an OCI image layout.
struct Layout(PathBuf);

impl Layout {
    /// Moves a tar into the layout. Returns its descriptor and its diff id.
    fn add_layer(&self, tar: &Path, options: &Options, variant: Variant) -> Result<(Value, Value)> {
        if options.is_quick() {
            let descriptor = self.add(tar, "application/vnd.oci.image.layer.v1.tar")?;
            let diff_id = descriptor["digest"].clone();
            return Ok((descriptor, diff_id));
        }
        let diff_id = format!("sha256:{}", files::sha256(tar)?);
        let (program, option, extension) = match variant {
            Variant::All => ("gzip", "--no-name", "tar.gz"),
            Variant::Node => packages::ensure(&["zstd"]).map(|()| ("zstd", "-q12", "tar.zst"))?,
        };
        run::to_end(Command::new(program).arg(option).arg(tar))?;
        let media_type = format!("application/vnd.oci.image.layer.v1.tar+{program}");
        let descriptor = self.add(&tar.with_extension(extension), &media_type)?;
        Ok((descriptor, diff_id.into()))
    }

    fn add_json(&self, document: &Value, media_type: &str) -> Result<Value> {
        let file = self.0.join("blob");
        files::write(&file, document.to_string())?;
        self.add(&file, media_type)
    }

    fn add(&self, file: &Path, media_type: &str) -> Result<Value> {
        let (digest, size) = (files::sha256(file)?, fs::metadata(file)?.len());
        fs::rename(file, self.blobs().join(&digest))?;
        Ok(json!({"mediaType": media_type, "digest": format!("sha256:{digest}"), "size": size}))
    }

    fn finish(&self, manifest: &Value, archive: &Path) -> Result<()> {
        files::write(
            &self.0.join("index.json"),
            json!({"schemaVersion": 2, "manifests": [manifest]}).to_string(),
        )?;
        files::write(&self.0.join("oci-layout"), json!({"imageLayoutVersion": "1.0.0"}).to_string())?;
        files::normalize_modes(&self.0)?;
        run::to_end(files::tar(&self.0).arg("-cf").arg(archive).args(["oci-layout", "index.json", "blobs"]))
    }

    fn blobs(&self) -> PathBuf {
        self.0.join("blobs/sha256")
    }
}
