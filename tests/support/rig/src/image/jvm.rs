//! Three releases of a Spark job: Debian with Python and Java, PySpark, pandas with Arrow, and the application.
//!
//! The JVM opens hundreds of archives, and then computes for seconds with few reads. `v2` changes only the application, and `v3` also
//! rebuilds the layer of pandas.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use flate2::Compression;

use super::layer::{EPOCH, pack};
use super::site::{Site, cached_layout, lowest_layers};
use super::{Image, Layout, obtain, recipe};
use crate::lab::Lab;
use crate::places::make_dir;

/// The directory in the cache. Change its number when this file would build another image.
const KEY: &str = "jvm-2";
/// The first line of standard output ends the measurement, so the JVM's own messages go to standard error.
const APP: &str = "import os
out = os.fdopen(os.dup(1), 'w')
os.dup2(2, 1)
# Unlike the kubelet, ctr gives a container no hosts file.
with open('/etc/hosts', 'a') as hosts:
    print('127.0.0.1 localhost', file=hosts)
os.environ.update(SPARK_LOCAL_IP='127.0.0.1', SPARK_LOCAL_HOSTNAME='localhost')
from pyspark.sql import SparkSession
spark = SparkSession.builder.master('local[2]').config('spark.ui.enabled', 'false').getOrCreate()
print('ready @VERSION@', spark.range(1000).count(), file=out, flush=True)
os._exit(0)
";

/// The OCI layout with the tags `v1`, `v2` and `v3`. It is built unless the cache has it.
///
/// # Errors
/// A download fails, or the disk is full.
pub fn jvm_layout(lab: &Lab) -> Result<PathBuf> {
    cached_layout(lab, KEY, |partial| {
        let java = obtain(lab, &recipe::JAVA)?;
        eprintln!("building the image \"jvm\" (once: 0.6 GB of downloads)");
        build(&lab.dir().join("jvm"), &java[0], Layout::create(partial)?)
    })
}

fn build(scratch: &Path, java: &Image, mut layout: Layout) -> Result<()> {
    let mut base = lowest_layers(java, 1 + recipe::JAVA.packages.len(), &layout)?;
    base.push(Site::create(scratch, "spark")?.install(&["pyspark==4.0.1"], EPOCH, &layout)?);
    let (site, app) = (Site::create(scratch, "pandas")?, scratch.join("app"));
    let old = site.install(&["numpy==2.1.3", "pandas==2.2.3", "pyarrow==18.1.0"], EPOCH - 86_400, &layout)?;
    let rebuilt = site.install(&["--no-deps", "attrs"], EPOCH, &layout)?;
    make_dir(&app)?;
    for (tag, pandas) in [("v1", &old), ("v2", &old), ("v3", &rebuilt)] {
        fs::write(app.join("app.py"), APP.replace("@VERSION@", tag))?;
        let own = [pandas.clone(), pack(&app, &layout, Compression::default())?];
        layout.image(tag, &["python3", "/app.py"], &[&base[..], &own].concat())?;
    }
    layout.finish()?;
    Ok(fs::remove_dir_all(scratch)?)
}
