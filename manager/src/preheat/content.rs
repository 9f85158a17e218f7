//! The content of a job: one list of layers or files for each platform that its peers need.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use d7y_origin::image::Image;
use d7y_types::{Content, Sha256Digest};
use serde::{Deserialize, Serialize};

use super::place::clipped;

/// The part of a job's row that says which of its tasks belong to which platform.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resolution {
    /// The digest that the image's name had at first. Further platforms are taken from it, so a tag that moves changes nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root: Option<Sha256Digest>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub variants: Vec<Variant>,
}

/// One manifest of an image, or a list of files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Variant {
    /// The platforms that led to this manifest. Empty for files, and for an image without an index.
    pub platforms: Vec<String>,
    /// The platform in the config of an image without an index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub built_for: Option<String>,
    pub manifest: String,
    /// Its place among the job's tasks.
    pub tasks: Range<usize>,
    /// Set at the job's end if it was placed on no peer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unused: bool,
}

/// A job's tasks with their [`Resolution`].
#[derive(Debug, Clone, Default)]
pub(crate) struct JobContent {
    resolution: Resolution,
    tasks: Vec<Content>,
    /// The platforms that the image lacks, each with the reason. A new driver asks the registry again.
    unavailable: BTreeMap<String, String>,
}

impl JobContent {
    /// `manifest` is that of the job's row. Jobs of files and of earlier releases have no variants in their rows, and get one.
    pub fn new(mut resolution: Resolution, manifest: Option<&str>, tasks: Vec<Content>) -> Self {
        // The row's arguments are written before its tasks.
        resolution.variants.retain(|variant| manifest.is_some() && variant.tasks.end <= tasks.len());
        let mut content = Self { resolution, ..Self::default() };
        match manifest.filter(|_| content.resolution.variants.is_empty()) {
            Some(manifest) => content.add(manifest.to_owned(), None, tasks),
            None => content.tasks = tasks,
        }
        content
    }

    /// Adds a variant, or only the platform if one has this manifest already.
    pub fn add(&mut self, manifest: String, platform: Option<&str>, tasks: Vec<Content>) {
        let (variants, platform) = (&mut self.resolution.variants, platform.map(str::to_owned));
        if let Some(known) = variants.iter_mut().find(|variant| variant.manifest == manifest) {
            return known.platforms.extend(platform);
        }
        let range = self.tasks.len()..self.tasks.len() + tasks.len();
        variants.push(Variant {
            platforms: platform.into_iter().collect(),
            built_for: None,
            manifest,
            tasks: range,
            is_unused: false,
        });
        self.tasks.extend(tasks);
    }

    pub(super) fn add_image(&mut self, platform: &str, image: &Image) {
        self.resolution.root = Some(image.root);
        let layers = image.layers.iter().map(Into::into).collect();
        self.add(image.manifest.to_string(), (image.root != image.manifest).then_some(platform), layers);
        if let [only] = &mut self.resolution.variants[..]
            && image.root == image.manifest
        {
            only.built_for = image.built_for.as_ref().map(|it| clipped(&it.to_string()));
        }
    }

    pub(super) fn lacks(&mut self, platform: &str, why: String) {
        self.unavailable.insert(platform.to_owned(), why);
    }

    /// The variant for a platform, or the reason why there is none. None if the registry has not been asked yet.
    pub(super) fn variant_for(&self, platform: &str) -> Option<Result<usize, &str>> {
        let fits = |variant: &Variant| {
            variant.platforms.is_empty() || variant.platforms.iter().any(|it| it == platform)
        };
        let found = self.variants().iter().position(fits).map(Ok);
        found.or_else(|| self.unavailable.get(platform).map(|why| Err(why.as_str())))
    }

    /// A warning if the image has no index and is for another platform. Nodes still pull it, and may only mount or emulate it.
    pub(super) fn mismatch(&self, platform: &str) -> Option<String> {
        let built_for =
            self.variants().first()?.built_for.as_ref().filter(|it| !platform.starts_with(*it))?;
        Some(format!("the image is built only for {built_for}, so it may not run on {platform}"))
    }

    pub(super) fn variant_of_task(&self, task: usize) -> Option<usize> {
        self.variants().iter().position(|variant| variant.tasks.contains(&task))
    }

    pub(super) fn first_unavailable(&self) -> Option<&str> {
        self.unavailable.values().next().map(String::as_str)
    }

    pub(super) fn mark_unused(&mut self, used: &BTreeSet<usize>) {
        for (number, variant) in self.resolution.variants.iter_mut().enumerate() {
            variant.is_unused = !used.is_empty() && !used.contains(&number);
        }
    }

    pub fn resolution(&self) -> &Resolution {
        &self.resolution
    }

    pub fn variants(&self) -> &[Variant] {
        &self.resolution.variants
    }

    pub fn tasks(&self) -> &[Content] {
        &self.tasks
    }

    pub fn tasks_of(&self, variant: &Variant) -> &[Content] {
        &self.tasks[variant.tasks.clone()]
    }
}
