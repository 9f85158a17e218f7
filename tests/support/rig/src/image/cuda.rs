//! Three releases of an inference image: Debian with Python, PyTorch with CUDA and transformers, a small model, and the application.
//!
//! `v2` changes only the application. `v3` rebuilds the layer of dependencies with new file times and one more package, as a CI job does
//! after a change of `requirements.txt`.

use std::fs;
use std::path::Path;

use anyhow::Result;
use flate2::Compression;

use super::layer::{EPOCH, pack};
use super::site::{PYTHON, Site, cached_layout, lowest_layers};
use super::{Image, Layout, obtain, recipe};
use crate::command::{command, run};
use crate::lab::Lab;
use crate::places::make_dir;

/// The directory in the cache. Change its number when this file would build another image.
const KEY: &str = "cuda-1";
const DOWNLOAD_MODEL: &str = "import sys, huggingface_hub
files = ['*.safetensors', 'config.json', 'tokenizer*.json', 'vocab.json', 'merges.txt']
huggingface_hub.snapshot_download('distilbert/distilgpt2', local_dir=sys.argv[1], allow_patterns=files)";
const APP: &str = "import os
os.environ.update(HF_HUB_OFFLINE='1', HF_HUB_DISABLE_PROGRESS_BARS='1')
import torch, transformers
model = transformers.AutoModelForCausalLM.from_pretrained('/model')
ids = transformers.AutoTokenizer.from_pretrained('/model')('Hello', return_tensors='pt').input_ids
print('ready @VERSION@', int(model(ids).logits[0, -1].argmax()), flush=True)
os._exit(0)
";

/// The OCI layout with the tags `v1`, `v2` and `v3`. It is built unless the cache has it.
///
/// # Errors
/// A download fails, or the disk is full.
pub fn cuda_layout(lab: &Lab) -> Result<std::path::PathBuf> {
    cached_layout(lab, KEY, |partial| {
        let service = obtain(lab, &recipe::SERVICE)?;
        eprintln!("building the image \"cuda\" (once: 3.5 GB of downloads and 15 GB of disk)");
        build(&lab.dir().join("cuda"), &service[0], Layout::create(partial)?)
    })
}

fn build(scratch: &Path, service: &Image, mut layout: Layout) -> Result<()> {
    let [model, app] = ["model", "app"].map(|it| scratch.join(it));
    // The two lowest layers of the demo's image hold Debian and Python.
    let (base, site) = (lowest_layers(service, 2, &layout)?, Site::create(scratch, "dependencies")?);
    let old = site.install(&["torch==2.16.0", "transformers==5.27.1"], EPOCH - 86_400, &layout)?;
    let mut download = command(PYTHON, ["-B", "-c", DOWNLOAD_MODEL]);
    run(download.arg(model.join("model")).env("PYTHONPATH", site.packages()))?;
    let rebuilt = site.install(&["--no-deps", "attrs"], EPOCH, &layout)?;
    let model = pack(&model, &layout, Compression::new(4))?;
    make_dir(&app)?;
    for (tag, dependencies) in [("v1", &old), ("v2", &old), ("v3", &rebuilt)] {
        fs::write(app.join("app.py"), APP.replace("@VERSION@", tag))?;
        let own = [dependencies.clone(), model.clone(), pack(&app, &layout, Compression::default())?];
        layout.image(tag, &["python3", "/app.py"], &[&base[..], &own].concat())?;
    }
    layout.finish()?;
    Ok(fs::remove_dir_all(scratch)?)
}
