//! Images in other formats, made by the tools of those formats.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use super::client::{Nerdctl, Reference};
use super::command::{command, run};
use super::host::Link;
use super::lab::Lab;
use super::node::Node;
use super::registry::Registry;

/// nerdctl on a node of its own.
pub struct Converter {
    node: Node,
    nerdctl: Nerdctl,
    builder: String,
    skopeo: Option<PathBuf>,
}

impl Converter {
    /// # Errors
    /// There is no nerdctl, or containerd does not start.
    pub fn start(lab: &Lab) -> Result<Self> {
        let nerdctl =
            Nerdctl::new(lab.places.nerdctl().context("converting takes nerdctl, which is built with Go")?);
        let builder =
            format!("--nydus-builder-path={}", lab.places.nydus_image().unwrap_or_default().display());
        Ok(Self {
            node: Node::start(lab, lab.host("converter", Link(None))?, None)?,
            nerdctl,
            builder,
            skopeo: lab.places.recent_skopeo(),
        })
    }

    /// Its containerd knows nothing of d7y.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Pushes the image anew into a repository. `how` has the options of `nerdctl image convert`, or is `skopeo` for the zstd:chunked of
    /// containers/storage.
    ///
    /// # Errors
    /// The tool's.
    pub fn convert(&self, image: &Reference, repository: &str, how: &str) -> Result<Reference> {
        let converted = Reference { repository: repository.into(), ..image.clone() };
        let (from, to) = (image.to_string(), converted.to_string());
        if how == "skopeo" {
            // By way of a directory: in the same registry it would link the blobs that are there.
            let between = format!("oci:{}:{}", self.node.host.dir.join(repository).display(), image.tag);
            let skopeo = self.skopeo.as_ref().context("no recent skopeo is installed")?;
            let unchecked = ["--src-tls-verify=false", "--dest-tls-verify=false"];
            let copy =
                || command(skopeo, ["--insecure-policy", "copy", "--quiet"].into_iter().chain(unchecked));
            run(copy().args(["--dest-compress-format=zstd:chunked", &format!("docker://{from}"), &between]))?;
            run(copy().args(["--preserve-digests", &between, &format!("docker://{to}")]))?;
            return Ok(converted);
        }
        let nerdctl = || self.nerdctl.command(&self.node);
        run(nerdctl().args(["pull", "--quiet", "--unpack=false", &from]))?;
        if how.contains("--estargz-external-toc") {
            // nerdctl 2.1.2 can only replace the image of the tables, and fails where there is none.
            run(nerdctl().args(["tag", &from, &format!("{to}-esgztoc")]))?;
        }
        run(nerdctl()
            .args(["image", "convert", "--oci", &self.builder])
            .args(how.split(' '))
            .args([&from, &to]))?;
        run(nerdctl().args(["push", "--quiet", &to]))?;
        Ok(converted)
    }
}

/// Publishes the indexes of an image with the seed's key, past the registry's counter. See [`Registry::index_setting`].
///
/// # Errors
/// The command fails.
pub fn publish_index(lab: &Lab, registry: &Registry, repository: &str, tag: &str) -> Result<()> {
    let image = Reference { registry: registry.uncounted(), repository: repository.into(), tag: tag.into() };
    run(d7y_image(lab, "index", &image)?.arg("--key").arg(lab.dir().join("index.key")))
}

/// `d7y image VERB`, for a registry of the lab.
///
/// # Errors
/// It is not built, or the disk's.
pub fn d7y_image(lab: &Lab, verb: &str, image: &Reference) -> Result<Command> {
    let config = lab.dir().join("cli.yaml");
    std::fs::write(&config, format!("origin: {{registries: [{{host: {}, scheme: http}}]}}", image.registry))?;
    let mut d7y = Command::new(lab.places.daemon("d7y")?);
    d7y.args(["image", verb, &image.to_string(), "--peer"]).arg(config);
    Ok(d7y)
}
