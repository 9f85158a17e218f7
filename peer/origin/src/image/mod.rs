//! From an image's name to its layers: index, manifest and config, each checked against its digest.
//!
//! `Origin::image` resolves an `ImageName` for a `Platform` to an `Image`. `artifact` lists the files of an OCI artifact.
//! `published` and `soci` find the layer indexes that a registry stores beside an image.

mod artifact;
pub(crate) mod documents;
mod known;
mod name;
mod outline;
mod published;
mod resolve;
mod soci;

pub use artifact::{ArtifactLayer, TITLE};
pub use documents::{Platform, PlatformError};
pub use name::{ImageName, NameError, Version};
pub use outline::Outline;
pub use published::Pushed;
pub use resolve::{Image, ImageError};
