//! One layer in a file. The blobs of a Nydus image lie beside its bootstrap, named by the digits of their digests, as `nydus-image` and an
//! OCI image layout have them.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use d7y_image::{BuildOptions, describe_layer, wrap_bootstrap};
use d7y_types::{ByteRange, Format, LayerRef, Sha256Digest};

use super::source::Source;

pub struct LayerFile {
    blob: File,
    path: PathBuf,
}

impl LayerFile {
    pub fn open(path: &Path) -> Result<(Self, LayerRef)> {
        let file = regular(path)?;
        let describe = |blob: &File| describe_layer(BufReader::new(blob), &BuildOptions::default());
        if let Some(wrapped) = wrap_bootstrap(&file)? {
            let mut blob = tempfile::tempfile().context("cannot create a file in $TMPDIR")?;
            blob.write_all(&wrapped)?;
            let layer = LayerRef { format: Format::NydusBootstrap, ..describe(&blob)? };
            return Ok((Self { blob, path: path.into() }, layer));
        }
        let layer = describe(&file).with_context(|| path.display().to_string())?;
        let named = path.file_name().and_then(|name| format!("sha256:{}", name.display()).parse().ok());
        ensure!(
            named.is_none_or(|named: Sha256Digest| named == layer.digest),
            "{} has the digest {}, which does not match its name; download it again",
            path.display(),
            layer.digest
        );
        Ok((Self { blob: file, path: path.into() }, layer))
    }
}

/// Errors name it. Opening a FIFO would wait for its writer.
fn regular(path: &Path) -> io::Result<File> {
    let open = || match path.metadata()?.is_file() {
        true => File::open(path),
        false => Err(io::Error::other("the path is not a regular file")),
    };
    open().map_err(|error| io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display())))
}

impl Source for LayerFile {
    fn range(&self, layer: &LayerRef, blob: Sha256Digest, range: ByteRange) -> io::Result<Vec<u8>> {
        let beside = self.path.with_file_name(blob.to_string().trim_start_matches("sha256:"));
        let file = if blob == layer.digest { self.blob.try_clone()? } else { regular(&beside)? };
        // As a registry does, it gives what there is of the range.
        let length = range.length.min(file.metadata()?.len().saturating_sub(range.offset));
        let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, range.offset).map(|()| bytes)
    }

    fn whole(&self, _: &LayerRef) -> Result<Box<dyn Read + '_>> {
        (&self.blob).rewind()?;
        Ok(Box::new(&self.blob))
    }
}
