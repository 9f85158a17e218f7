//! `d7y image inspect`, `tree` and `check`: of an image in its registry, or of one layer in a file.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use d7y_command::output::Output;
use d7y_command::table::{Table, amount, short};
use d7y_image::{LayerIndex, TOC_ELSEWHERE, layer_tree};
use d7y_origin::image::{Image, ImageName, Platform};
use d7y_types::{Format, LayerRef, Sha256Digest};
use serde_json::json;

use super::file::LayerFile;
use super::listing::Listing;
use super::registry::Registry;
use super::source::Source;
use crate::node_peer::NodePeer;

#[derive(clap::Args, Debug)]
pub struct Viewed {
    /// REGISTRY/REPOSITORY:TAG, REGISTRY/REPOSITORY@DIGEST, or a layer or Nydus bootstrap as ./FILE or /FILE
    #[arg(value_name = "IMAGE|FILE", value_parser = subject)]
    subject: Subject,
    /// Platform to select from a multi-platform image
    #[arg(long, default_value_t = Platform::own())]
    platform: Platform,
    #[command(flatten)]
    peer: NodePeer,
    /// Read a SOCI image by its index, as a snapshotter with `sociIndexes: read` does
    #[arg(long)]
    soci: bool,
}

#[derive(Clone, Debug)]
struct Subject {
    text: String,
    /// Else it is a path.
    image: Option<ImageName>,
}

fn subject(text: &str) -> Result<Subject> {
    Ok(Subject {
        text: text.into(),
        image: (!text.starts_with(['/', '.'])).then(|| text.parse()).transpose()?,
    })
}

/// The layers that a command is about, and their source.
pub struct Shown {
    source: Box<dyn Source>,
    name: String,
    /// A file has none.
    manifest: Option<Sha256Digest>,
    layers: Vec<LayerRef>,
}

impl Viewed {
    pub fn open(&self) -> Result<Shown> {
        let Subject { text, image } = &self.subject;
        let Some(name) = image else {
            let (file, layer) = LayerFile::open(Path::new(text))?;
            return Ok(Shown {
                source: Box::new(file),
                name: text.clone(),
                manifest: None,
                layers: vec![layer],
            });
        };
        self.in_registry(name).map_err(|error| match Path::new(text).is_file() {
            true => error
                .context(format!("the argument was treated as an image name; for the file, write ./{text}")),
            false => error,
        })
    }

    fn in_registry(&self, name: &ImageName) -> Result<Shown> {
        let registry = Registry::new(self.peer.config()?.origins())?;
        let image = registry.image(name, &self.platform)?;
        let Image { manifest, layers, .. } = if self.soci { image.with_soci() } else { image };
        Ok(Shown { source: Box::new(registry), name: name.to_string(), manifest: Some(manifest), layers })
    }
}

pub fn inspect(shown @ Shown { source, .. }: &Shown, output: Output) -> Result<ExitCode> {
    let (mut table, mut layers) =
        (Table::new(["LAYER", "TASK", "FORMAT", "SIZE", "CHUNKS", "PREFETCH", "READ"]), Vec::new());
    for layer in &shown.layers {
        let (index, read) = match source.metadata(layer)? {
            Ok(index) => (Some(index), "on demand".to_owned()),
            Err(why) => match source.published(layer) {
                Some((index, key)) => (Some(index), format!("on demand, published by {}", short(&key))),
                None => (None, format!("downloaded in full, once per cluster: {why}")),
            },
        };
        let chunks = index.as_ref().map(|index| index.chunks.len());
        let prefetch = index.as_ref().map_or(0, prefetch_bytes);
        let bootstrap = index.iter().filter(|_| layer.format == Format::NydusBootstrap);
        let elsewhere = bootstrap.flat_map(|index| &index.spans.places[..index.chunks.len()]);
        let size = layer.size + elsewhere.map(|span| span.range.length).sum::<u64>();
        let (digest, format) = (layer.digest.to_string(), layer.format.to_string());
        // A task has its registry's name in it.
        let task = shown.manifest.map(|_| layer.task().to_string());
        layers.push(json!({
            "digest": digest, "diffId": layer.diff_id, "task": task, "format": format, "bytes": size,
            "onDemand": index.is_some(), "chunks": chunks, "prefetchBytes": prefetch, "read": read,
        }));
        let chunks = chunks.map_or("-".into(), |chunks| chunks.to_string());
        table.row([
            short(&digest),
            task.as_deref().map_or("-".into(), short),
            format,
            amount(size),
            chunks,
            amount(prefetch),
            read,
        ]);
    }
    let manifest = shown.manifest.map(|digest| format!("{digest}\n")).unwrap_or_default();
    let text = format!("{}\n{manifest}\n{}", shown.name, table.text());
    output.print(&json!({ "manifest": shown.manifest, "layers": layers }), &text).map(|()| ExitCode::SUCCESS)
}

/// The bytes of the registry that hold the chunks of the layer's trace and prefetch list.
fn prefetch_bytes(index: &LayerIndex) -> u64 {
    let chunks = index.trace.chunks.iter().chain(&index.spans.prefetch);
    let units: BTreeMap<u32, u32> = chunks.map(|chunk| (index.spans.unit_of(*chunk), *chunk)).collect();
    units.values().map(|chunk| index.spans.places[*chunk as usize].range.length).sum()
}

pub fn tree(Shown { source, layers, .. }: &Shown) -> Result<ExitCode> {
    let mut out = io::BufWriter::new(io::stdout());
    for layer in layers {
        let index = source.metadata(layer)?.or_else(|_| source.read_whole(layer, None))?;
        write!(out, "# {} ({})\n{}", layer.digest, layer.format, Listing::of(&index, None)?)?;
    }
    Ok(out.flush().map(|()| ExitCode::SUCCESS)?)
}

/// Says what became of each, and goes on after one that fails.
pub fn each_layer(layers: &[LayerRef], work: impl Fn(&LayerRef) -> Result<String>) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for layer in layers {
        let verdict = work(layer).unwrap_or_else(|error| {
            code = ExitCode::FAILURE;
            format!("FAILED: {error:#}")
        });
        // The exit code is the answer, whoever reads this.
        let _ = writeln!(io::stdout(), "{} {}: {verdict}", short(&layer.digest.to_string()), layer.format);
    }
    code
}

pub fn check(shown: &Shown) -> ExitCode {
    each_layer(&shown.layers, |layer| check_layer(shown, layer))
}

fn check_layer(shown @ Shown { source, .. }: &Shown, layer: &LayerRef) -> Result<String> {
    let index = match source.metadata(layer)? {
        Ok(index) => index,
        Err(why) => return check_whole(shown, layer, &why),
    };
    let chunks = format!("{} chunks match their digests", index.chunks.len());
    if !layer.format.has_toc() {
        return source.read_spans(layer, &index, None).map(|()| chunks);
    }
    let compare = |by_toc: &Listing, by_tar: &Listing| match by_toc.first_difference(by_tar) {
        Some(path) => bail!(
            "the layer's table of contents and its tar differ in {path}, so a scanner and a container would see different files"
        ),
        None => Ok(()),
    };
    let device = tempfile::tempfile().context("cannot create a file in $TMPDIR")?;
    let of_tar = source.read_whole(layer, Some(&device))?;
    // Sizes first: a table may claim terabytes of zeros.
    compare(&Listing::of(&index, None)?, &Listing::of(&of_tar, None)?)?;
    let by_tar = Listing::of(&of_tar, Some(&device))?;
    device.set_len(0)?;
    source.read_spans(layer, &index, Some(&device))?;
    compare(&Listing::of(&index, Some(&device))?, &by_tar)?;
    Ok(format!("{chunks}, and the tar has the same files"))
}

/// Of a layer that is not read by metadata of its own, for this reason.
fn check_whole(Shown { source, manifest, .. }: &Shown, layer: &LayerRef, why: &str) -> Result<String> {
    let read = source.read_whole(layer, None)?;
    let verdict = match manifest {
        Some(_) => "digest and diff id are correct",
        None => "readable; the digest was not verified, because there is no manifest",
    };
    if layer.format.has_toc() {
        // Another runtime may believe a table that d7y passes over. SOCI leaves layers out.
        let has_none = why == TOC_ELSEWHERE || matches!(layer.format, Format::Soci { .. });
        ensure!(
            has_none,
            "d7y reads this layer as a plain tar, and cannot compare it with its table of contents: {why}"
        );
        return Ok(format!("{verdict}; no table of contents was compared with the tar: {why}"));
    }
    let Some((index, _)) = source.published(layer) else { return Ok(verdict.into()) };
    let content =
        |index: &LayerIndex| index.chunks.iter().map(|chunk| (chunk.blocks, chunk.hash)).collect::<Vec<_>>();
    let is_same = content(&index) == content(&read) && layer_tree(&index)? == layer_tree(&read)?;
    ensure!(
        is_same,
        "the layer's published index lists different files than the layer; `d7y image index --force` replaces it"
    );
    source.read_spans(layer, &index, None).context(
        "the layer's published index or copy is corrupt; `d7y image index --force` pushes it again",
    )?;
    Ok(format!("{verdict}, and so is its published index"))
}
