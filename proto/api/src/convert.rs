use crate::local;
use d7y_types::{Compression, FileRef, FileVersion, Format, LayerRef, Sha256Digest};

/// A message that names no valid layer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConvertError {
    #[error("a digest has {0} bytes instead of 32")]
    Digest(usize),
    #[error("the layer's compression type {0} is unknown")]
    Compression(i32),
    #[error("the layer's format {0} is unknown")]
    Format(i32),
    #[error("the layer's {0} is empty")]
    Empty(&'static str),
}

pub fn digest_from_wire(raw: &[u8]) -> Result<Sha256Digest, ConvertError> {
    raw.try_into().map(Sha256Digest).map_err(|_| ConvertError::Digest(raw.len()))
}

pub fn layer_to_wire(layer: &LayerRef) -> local::Layer {
    let compression = match layer.compression {
        Compression::None => local::Compression::None,
        Compression::Gzip => local::Compression::Gzip,
        Compression::Zstd => local::Compression::Zstd,
    };
    let (format, toc, toc_offset, toc_length) = match layer.format {
        Format::Tar => (local::Format::Tar, None, 0, 0),
        Format::Estargz { toc } => (local::Format::Estargz, Some(toc), 0, 0),
        Format::ZstdChunked { toc, offset, length } => {
            (local::Format::ZstdChunked, Some(toc), offset, length)
        }
        Format::Soci { index } => (local::Format::Soci, Some(index), 0, 0),
        Format::NydusBlob => (local::Format::NydusBlob, None, 0, 0),
        Format::NydusBootstrap => (local::Format::NydusBootstrap, None, 0, 0),
        Format::File => (local::Format::File, None, 0, 0),
        Format::Erofs => (local::Format::Erofs, None, 0, 0),
    };
    local::Layer {
        registry: layer.registry.clone(),
        repository: layer.repository.clone(),
        digest: layer.digest.0.to_vec(),
        diff_id: layer.diff_id.0.to_vec(),
        size: layer.size,
        compression: compression.into(),
        format: format.into(),
        toc_digest: toc.map(|toc| toc.0.to_vec()).unwrap_or_default(),
        toc_offset,
        toc_length,
    }
}

pub fn layer_from_wire(layer: local::Layer) -> Result<LayerRef, ConvertError> {
    let compression = match local::Compression::try_from(layer.compression) {
        Ok(local::Compression::None) => Compression::None,
        Ok(local::Compression::Gzip) => Compression::Gzip,
        Ok(local::Compression::Zstd) => Compression::Zstd,
        Ok(local::Compression::Unspecified) | Err(_) => {
            return Err(ConvertError::Compression(layer.compression));
        }
    };
    let (toc, offset, length) = (digest_from_wire(&layer.toc_digest), layer.toc_offset, layer.toc_length);
    let format =
        match local::Format::try_from(layer.format).map_err(|_| ConvertError::Format(layer.format))? {
            local::Format::Tar => Format::Tar,
            local::Format::Estargz => Format::Estargz { toc: toc? },
            local::Format::ZstdChunked => Format::ZstdChunked { toc: toc?, offset, length },
            local::Format::Soci => Format::Soci { index: toc? },
            local::Format::NydusBlob => Format::NydusBlob,
            local::Format::NydusBootstrap => Format::NydusBootstrap,
            local::Format::Erofs => Format::Erofs,
            local::Format::File => Format::File,
        };
    if layer.registry.is_empty() {
        return Err(ConvertError::Empty("registry"));
    }
    if layer.repository.is_empty() {
        return Err(ConvertError::Empty("repository"));
    }
    Ok(LayerRef {
        registry: layer.registry,
        repository: layer.repository,
        digest: digest_from_wire(&layer.digest)?,
        diff_id: digest_from_wire(&layer.diff_id)?,
        size: layer.size,
        compression,
        format,
    })
}

pub fn file_to_wire(file: &FileRef) -> local::File {
    let FileVersion { entity_tag, modified, bytes, step } = file.version.clone();
    local::File {
        url: file.url.clone(),
        ignored_parameters: file.ignored_parameters.clone(),
        tag: file.tag.clone(),
        title: file.title.clone(),
        application: file.application.clone(),
        digest: file.digest.map(|digest| digest.0.to_vec()).unwrap_or_default(),
        version: Some(local::FileVersion { entity_tag, modified, bytes, step }),
    }
}

/// With an empty version where there is none.
pub fn file_from_wire(file: local::File) -> Result<FileRef, ConvertError> {
    let digest = match file.digest.is_empty() {
        true => None,
        false => Some(digest_from_wire(&file.digest)?),
    };
    let local::FileVersion { entity_tag, modified, bytes, step } = file.version.unwrap_or_default();
    let mut ignored_parameters = file.ignored_parameters;
    ignored_parameters.sort();
    ignored_parameters.dedup();
    Ok(FileRef {
        ignored_parameters,
        tag: file.tag,
        title: file.title,
        application: file.application,
        digest,
        ..FileRef::new(file.url, FileVersion { entity_tag, modified, bytes, step })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer() -> LayerRef {
        LayerRef {
            registry: "registry.example:5000".into(),
            repository: "library/python".into(),
            digest: Sha256Digest([1; 32]),
            diff_id: Sha256Digest([2; 32]),
            size: 3,
            compression: Compression::Zstd,
            format: d7y_types::Format::Tar,
        }
    }

    #[test]
    fn layers_survive_the_wire() {
        for compression in [Compression::None, Compression::Gzip, Compression::Zstd] {
            let layer = LayerRef { compression, ..layer() };
            assert_eq!(layer_from_wire(layer_to_wire(&layer)), Ok(layer));
        }
    }

    #[test]
    fn malformed_layers_are_refused() {
        let wire = layer_to_wire(&layer());
        let table = [
            (local::Layer { digest: vec![0; 31], ..wire.clone() }, ConvertError::Digest(31)),
            (local::Layer { diff_id: vec![], ..wire.clone() }, ConvertError::Digest(0)),
            (local::Layer { compression: 9, ..wire.clone() }, ConvertError::Compression(9)),
            (local::Layer { compression: 0, ..wire.clone() }, ConvertError::Compression(0)),
            (local::Layer { registry: String::new(), ..wire.clone() }, ConvertError::Empty("registry")),
            (local::Layer { repository: String::new(), ..wire }, ConvertError::Empty("repository")),
        ];
        for (wire, expected) in table {
            assert_eq!(layer_from_wire(wire), Err(expected));
        }
    }

    #[test]
    fn files_survive_the_wire() {
        let version = FileVersion { entity_tag: "\"1\"".into(), bytes: Some(0), ..FileVersion::default() };
        let file = FileRef {
            is_private: false,
            is_proxied: false,
            title: "hf://org/model/a".into(),
            url: "https://files.example/a?b=1".into(),
            ignored_parameters: vec!["a".into(), "b".into()],
            tag: "t".into(),
            application: String::new(),
            version,
            digest: Some(Sha256Digest([7; 32])),
        };
        for file in [FileRef { digest: None, ..file.clone() }, file] {
            assert_eq!(file_from_wire(file_to_wire(&file)), Ok(file));
        }
        let bad = local::File { digest: vec![1], ..local::File::default() };
        assert_eq!(file_from_wire(bad), Err(ConvertError::Digest(1)));
    }
}
