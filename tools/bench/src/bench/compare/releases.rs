//! The image of `bench compare`, in each form that a system needs. A real image has one release, and the [`synthetic`] one has two.

use anyhow::{Context, Result};
use d7y_rig::image::Image;
use d7y_rig::lab::Lab;
use d7y_rig::places::Places;

use super::synthetic;
use crate::bench::cloud::site::publish;
use crate::bench::forms::{self, Prepared};
use crate::bench::{nydus, programs};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    Original,
    Nydus,
    /// With a prefetch list of the files that a start reads.
    NydusListed,
    /// After `d7y image index`.
    Indexed,
    /// After `d7y image index --trace`.
    Traced,
}

pub struct Release {
    pub prepared: Prepared,
    /// The beginning of the line that the program prints if it has read the right bytes.
    pub output: String,
}

/// The releases of a real image, or else of the synthetic one.
pub fn original(stock: &Lab, real: Option<&str>, shape: &synthetic::Shape) -> Result<Vec<Release>> {
    let release = |(image, output)| Release { prepared: Prepared::unchanged(image), output };
    let releases = match real {
        Some(name) => {
            let [image, ..] = crate::bench::rollout::images(name)?;
            vec![release((image, "ready".to_owned()))]
        }
        None => synthetic::build(stock, shape)?.map(release).into(),
    };
    releases.iter().try_for_each(|release| publish(stock, &release.prepared.image))?;
    Ok(releases)
}

impl Release {
    /// Prepares the image in a lab of its own, unless an earlier run has done so with the same programs.
    pub fn in_form(&self, places: &Places, form: Form) -> Result<Self> {
        let image = &self.prepared.image;
        let tag = format!("{}-{form:?}", image.tag).to_lowercase();
        let name = image.layout.file_name().unwrap_or_default().to_string_lossy();
        let layout = places.cache.join("forms").join(format!("{name}-{tag}"));
        let made_by = match form {
            Form::Nydus | Form::NydusListed => programs::digest(&[nydus::builder(places)?])?,
            Form::Original | Form::Indexed | Form::Traced => programs::digest_of_d7y(places)?,
        };
        let prepare = |lab: &Lab| match form {
            Form::Original => Ok(Prepared::unchanged(image.clone())),
            Form::Nydus => forms::convert(lab, image, &nydus::conversion(lab, None)?, &layout),
            Form::NydusListed => {
                let list = nydus::files_read(lab, image).context("failed to record a prefetch list")?;
                forms::convert(lab, image, &nydus::conversion(lab, Some(&list))?, &layout)
            }
            Form::Indexed => forms::index(lab, image, &layout),
            Form::Traced => forms::index_with_trace(lab, image, &layout),
        };
        let prepared = forms::cached(&layout, &format!("{} {made_by}", image.digest), || Lab::run(prepare))?;
        let prepared = Prepared { image: Image { tag, ..prepared.image }, ..prepared };
        Ok(Self { prepared, output: self.output.clone() })
    }

    /// The image and its indexes.
    pub fn tags(&self) -> impl Iterator<Item = &Image> {
        std::iter::once(&self.prepared.image).chain(&self.prepared.indexes)
    }
}
