//! Finds the images and models that Kubernetes manifests deploy, for `d7y preheat -f`.
//!
//! `documents` parses the input, and `pods` finds the pod specs in it. `selectors` says on which nodes a pod may run, and `models`
//! reads its model volumes. [`read`] collects the results in a [`Found`].

mod documents;
mod models;
mod pods;
mod selectors;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use anyhow::{Result, bail, ensure};
use d7y_command::files::Choice;
use d7y_origin::image::ImageName;
use d7y_types::volume::DRIVER;
use serde_json::Value;

use self::pods::{Pod, Use, items, text};

/// Each item needs at least one job, and a peer is checked for at most this many jobs at once.
const MAX_ITEMS: usize = 1024;
/// The reasons that an error lists when nothing can be preheated.
const MAX_LISTED_REASONS: usize = 10;

#[derive(Default)]
pub struct Found {
    /// In the order of the input. No two have the same name, choice and selector.
    pub items: Vec<Item>,
    pub unusable: Vec<Unusable>,
}

/// An image or a model, and the nodes that need it.
pub struct Item {
    /// An image, or a source as `d7y preheat` takes it. A source may contain a login or a signature.
    pub name: String,
    pub is_model: bool,
    /// The command's flags, changed so that they select the files and tasks that the volume will read.
    pub choice: Choice,
    /// A label selector as `kubectl -l` takes it, with sorted terms. Empty for all nodes.
    pub selector: String,
    /// Such as `Deployment/web`.
    pub used_by: Vec<String>,
}

/// A part of the manifests that is not preheated.
pub struct Unusable {
    pub used_by: String,
    pub why: String,
    /// The rollout will need it.
    pub leaves_cold: bool,
}

/// Reads files, the `.yaml`, `.yml` and `.json` files of directories, and standard input for `-`. The result has at least one item.
pub fn read(paths: &[PathBuf], choice: &Choice) -> Result<Found> {
    let mut found = Found::default();
    for path in paths {
        documents::read(path, &mut |place, document| found.add_document(place, document, choice))?;
    }
    if found.items.is_empty() {
        let reasons = found.unusable.iter().take(MAX_LISTED_REASONS);
        let reasons: String = reasons.map(|it| format!("\n  {}: {}", it.used_by, it.why)).collect();
        bail!("the manifests have no image or model that can be preheated{reasons}");
    }
    Ok(found)
}

impl Found {
    fn add_document(&mut self, place: &str, document: &Value, choice: &Choice) -> Result<()> {
        for Use { used_by, pod } in pods::find(document, place) {
            match pod {
                Pod::Spec { spec, is_built_in } => self.add_pod(&used_by, spec, is_built_in, choice)?,
                Pod::Skipped(why) => self.skip(&used_by, why, false),
                Pod::Invalid(why) => self.skip(&used_by, why, true),
            }
        }
        Ok(())
    }

    fn add_pod(&mut self, used_by: &str, spec: &Value, is_built_in: bool, choice: &Choice) -> Result<()> {
        let selectors = selectors::of(spec);
        if selectors.is_empty() {
            self.skip(used_by, "its pods run on Windows".to_owned(), false);
            return Ok(());
        }
        let containers = pods::CONTAINER_LISTS.iter().flat_map(|list| items(&spec[list]));
        let containers = containers.map(|it| ("container", it, &it["image"], &it["imagePullPolicy"]));
        let volumes = items(&spec["volumes"]).filter(|it| it["image"].is_object());
        let volumes = volumes.map(|it| ("volume", it, &it["image"]["reference"], &it["image"]["pullPolicy"]));
        let mut wanted = Vec::new();
        for (kind, part, image, policy) in containers.chain(volumes) {
            let part = format!("{kind} {}", pods::shown(&part["name"]));
            if *policy == "Never" {
                self.skip(used_by, format!("{part} has the pull policy Never"), false);
            } else if image.is_null() || *image == "" {
                // An operator fills in the image of a custom resource's container.
                self.skip(used_by, format!("{part} has no image"), is_built_in);
            } else {
                let named = image_name(image).map(|name| (name, models::unfiltered(choice)));
                wanted.push((part, false, named));
            }
        }
        for volume in items(&spec["volumes"]).filter(|it| it["csi"]["driver"] == DRIVER) {
            let part = format!("volume {}", pods::shown(&volume["name"]));
            wanted.push((part, true, models::of(&volume["csi"]["volumeAttributes"], choice)));
        }
        for (part, is_model, named) in wanted {
            match named {
                Err(why) => self.skip(used_by, format!("{part}: {why}"), true),
                Ok((name, choice)) => selectors.iter().cloned().try_for_each(|selector| {
                    let (name, choice, used_by) = (name.clone(), choice.clone(), vec![used_by.to_owned()]);
                    self.add(Item { name, is_model, choice, selector, used_by })
                })?,
            }
        }
        Ok(())
    }

    fn add(&mut self, new: Item) -> Result<()> {
        let is_same = |item: &&mut Item| {
            (&item.name, &item.selector) == (&new.name, &new.selector)
                && models::select_the_same(&item.choice, &new.choice)
        };
        match self.items.iter_mut().find(is_same) {
            // An object's uses follow each other.
            Some(item) if item.used_by.last() == new.used_by.last() => {}
            Some(item) => item.used_by.extend(new.used_by),
            None => self.items.push(new),
        }
        ensure!(
            self.items.len() <= MAX_ITEMS,
            "the manifests have more than {MAX_ITEMS} images and models, counted once for each node selector; preheat them in parts"
        );
        Ok(())
    }

    fn skip(&mut self, used_by: &str, why: String, leaves_cold: bool) {
        if self.unusable.last().is_none_or(|last| last.used_by != used_by || last.why != why) {
            self.unusable.push(Unusable { used_by: used_by.to_owned(), why, leaves_cold });
        }
    }
}

/// The full name, so that two spellings of an image share one item.
fn image_name(image: &Value) -> Result<String, String> {
    let name = text(image).ok_or("the image is not a string")?;
    if models::is_unrendered(&name) {
        return Err(format!("the image {} is not rendered", pods::shown(image)));
    }
    // A preheat also accepts URLs, and the kubelet does not.
    if name.contains("://") {
        return Err("the image is a URL; remove its scheme".to_owned());
    }
    name.parse::<ImageName>().map(|name| name.to_string()).map_err(|error| error.to_string())
}
