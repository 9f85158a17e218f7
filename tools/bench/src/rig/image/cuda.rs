//! Three releases of an inference image: Debian with Python, PyTorch with CUDA and transformers, a small model, and the application.
//!
//! `v2` changes only the application. `v3` rebuilds the layer of dependencies with new file times and one more package, as a CI job does
//! after a change of `requirements.txt`.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use flate2::Compression;

use super::layer::{EPOCH, LayerBlob, pack};
use super::{Image, Layout, obtain, recipe};
use crate::rig::command::{command, run};
use crate::rig::lab::Lab;
use crate::rig::places::make_dir;

/// The directory in the cache. Change its number when this file would build another image.
const KEY: &str = "cuda-1";
/// The machine's own Python installs the packages, so it must have the image's version, as on Debian 12.
const PYTHON: &str = "/usr/bin/python3.11";
const SITE: &str = "usr/local/lib/python3.11/dist-packages";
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
    let layout = lab.places.cache.join("images").join(KEY);
    if !layout.join("index.json").is_file() {
        let service = obtain(lab, &recipe::SERVICE)?;
        eprintln!("building the image \"cuda\" (once: 3.5 GB of downloads and 15 GB of disk)");
        let partial = layout.with_file_name("partial");
        let _ = fs::remove_dir_all(&partial);
        build(&lab.dir().join("cuda"), &service[0], Layout::create(&partial)?)?;
        fs::rename(&partial, &layout).with_context(|| format!("failed to keep {}", layout.display()))?;
    }
    Ok(layout)
}

fn build(scratch: &Path, service: &Image, mut layout: Layout) -> Result<()> {
    let [venv, dependencies, model, app] =
        ["venv", "dependencies", "model", "app"].map(|it| scratch.join(it));
    let (base, site) = (base(service, &layout)?, dependencies.join(SITE));
    run(command(PYTHON, ["-m", "venv"]).arg(&venv))?;
    let install = |packages: &[&str], modified: u64| {
        let mut pip = command(venv.join("bin/pip"), ["install", "-q", "--no-compile", "--no-cache-dir"]);
        run(pip.args(packages).arg("--target").arg(&site))?;
        // This byte code is not checked against the file times, which change below. Some packages have files that do not compile.
        let mut compile = command(PYTHON, ["-m", "compileall", "-qq", "-j0", "-s"]);
        compile.arg(&dependencies).args(["--invalidation-mode=unchecked-hash"]).arg(&site).status()?;
        let touch = ["-exec", "touch", "-h", "-d", &format!("@{modified}"), "{}", "+"];
        run(command("find", [&dependencies]).args(touch))?;
        pack(&dependencies, &layout, Compression::new(4))
    };
    let old = install(&["torch==2.16.0", "transformers==5.27.1"], EPOCH - 86_400)?;
    let mut download = command(PYTHON, ["-B", "-c", DOWNLOAD_MODEL]);
    run(download.arg(model.join("model")).env("PYTHONPATH", &site))?;
    let rebuilt = install(&["--no-deps", "attrs"], EPOCH)?;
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

/// The two lowest layers of the demo's image, which hold Debian and Python.
fn base(service: &Image, layout: &Layout) -> Result<Vec<LayerBlob>> {
    let link = |((digest, size), diff_id): (&(String, u64), String)| {
        fs::hard_link(service.blob(digest), layout.blob(digest))?;
        Ok(LayerBlob { digest: digest.clone(), diff_id, size: *size })
    };
    service.layers.iter().zip(service.diff_ids()?).take(2).map(link).collect()
}
