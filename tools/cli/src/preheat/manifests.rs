//! Finds the images and models that Kubernetes manifests deploy, for `d7y preheat -f`.
//!
//! `inputs` reads the text, `documents` and `yaml` parse it, and `pods` finds the pod specs in it, after `kserve` has added its own.
//! `selectors` and `needs` say on which nodes a pod may run, and `unknown` finds the rules that they cannot evaluate. `models` reads its
//! model volumes, and `secrets` its pull secrets. [`find`] collects the results.

pub mod documents;
pub mod inputs;
mod kserve;
mod models;
mod needs;
mod pods;
pub mod secrets;
mod selectors;
#[cfg(test)]
mod tests;
mod unknown;
mod yaml;

use anyhow::{Result, bail, ensure};
use d7y_command::files::Choice;
use d7y_origin::image::ImageName;
use d7y_types::volume::DRIVER;
use globset::{Glob, GlobMatcher};
use serde_json::Value;

use self::documents::Document;
use self::pods::{Pod, items, text};
use self::secrets::PullSecrets;
use super::wanted::Wanted;

/// Each item needs at least one job, and a peer is checked for at most this many jobs at once.
const MAX_ITEMS: usize = 1024;
/// The reasons that an error lists when nothing can be preheated.
const MAX_LISTED_REASONS: usize = 10;

#[derive(Default)]
pub struct Found {
    /// In the order of the input. No two have the same name, choice and nodes.
    pub items: Vec<Wanted>,
    pub unusable: Vec<Unusable>,
    /// The custom resources in which nothing was found.
    pub opaque: Vec<String>,
    pub secrets: PullSecrets,
    /// The RuntimeClasses of the input, and then those of the cluster.
    classes: Vec<Value>,
    /// The patterns of `--skip`, and whether each has matched.
    skips: Vec<(GlobMatcher, bool)>,
}

/// A part of the manifests that is not preheated.
pub struct Unusable {
    pub used_by: String,
    pub why: String,
    /// The rollout will need it.
    pub leaves_cold: bool,
}

/// A container or a volume, with the name and the flags of its image or model, or the reason why it has none.
type Content = (String, Result<(String, Choice), String>);

/// `classes` lists the cluster's RuntimeClasses. The result has at least one item.
pub fn find(mut documents: Vec<Document>, classes: &Value, choice: &Choice, skips: &[Glob]) -> Result<Found> {
    let skips = skips.iter().map(|glob| (glob.compile_matcher(), false)).collect();
    let own = documents.iter().map(|it| &it.object).filter(|it| it["kind"] == "RuntimeClass");
    let mut found =
        Found { skips, classes: own.chain(items(classes)).cloned().collect(), ..Found::default() };
    kserve::expand(&mut documents);
    for document in &documents {
        found.add_document(document, choice)?;
    }
    if let Some((pattern, _)) = found.skips.iter().find(|(_, has_matched)| !has_matched) {
        bail!("--skip {} matches no workload, image or model; --dry-run lists them", pattern.glob());
    }
    if found.items.is_empty() {
        let reasons = found.unusable.iter().take(MAX_LISTED_REASONS);
        let reasons: String = reasons.map(|it| format!("\n  {}: {}", it.used_by, it.why)).collect();
        bail!("the manifests have no image or model that can be preheated{reasons}");
    }
    Ok(found)
}

impl Found {
    fn add_document(&mut self, document: &Document, choice: &Choice) -> Result<()> {
        let (used_by, pods) = (&pods::name_of(document), pods::find(&document.object));
        self.secrets.add_object(&document.object);
        self.opaque.extend((pods.is_empty() && pods::is_custom(&document.object)).then(|| used_by.clone()));
        if !pods.is_empty() && self.is_skipped(&[used_by]) {
            self.skip(used_by, "--skip leaves it out".to_owned(), false);
            return Ok(());
        }
        for pod in pods {
            match pod {
                Pod::Spec { spec, is_built_in } => self.add_pod(document, spec, is_built_in, choice)?,
                Pod::Skipped(why) => self.skip(used_by, why, false),
                Pod::Invalid(why) => self.skip(used_by, why, true),
            }
        }
        Ok(())
    }

    fn add_pod(
        &mut self,
        document: &Document,
        spec: &Value,
        is_built_in: bool,
        choice: &Choice,
    ) -> Result<()> {
        let (used_by, name) = (&pods::name_of(document), &spec["runtimeClassName"]);
        let contents = self.contents(used_by, spec, is_built_in, choice);
        let class = self.classes.iter().find(|it| name.is_string() && it["metadata"]["name"] == *name);
        let class = class.unwrap_or(&Value::Null);
        match (selectors::of(spec, class), needs::of(spec, class, document.object["kind"] == "DaemonSet")) {
            (Some(selectors), _) if selectors.is_empty() => {
                self.skip(used_by, "its pods run on Windows".to_owned(), false)
            }
            (None, _) => {
                self.skip(used_by, "its nodeSelector or node affinity is not valid".to_owned(), true)
            }
            (_, Err(why)) => self.skip(used_by, why, true),
            (Some(selectors), Ok(pod)) => {
                self.secrets.add_pod(&document.object, spec);
                let mut unknown = unknown::rules(&document.object, spec, is_built_in);
                unknown.extend(
                    (pod["has_runtime_class"] == true).then(|| format!("RuntimeClass {}", pods::shown(name))),
                );
                let selector = Vec::from_iter(selectors).join(" || ");
                for (part, named) in contents {
                    match named {
                        Ok((name, choice)) => self.add(Wanted {
                            name,
                            choice,
                            selector: selector.clone(),
                            pod: Some(pod.clone()),
                            unknown: unknown.clone(),
                            used_by: vec![used_by.to_owned()],
                        })?,
                        Err(why) => self.skip(used_by, format!("{part}: {why}"), true),
                    }
                }
            }
        }
        Ok(())
    }

    /// The images and models that the pod gets from d7y.
    fn contents(&mut self, used_by: &str, spec: &Value, is_built_in: bool, choice: &Choice) -> Vec<Content> {
        let containers = pods::CONTAINER_LISTS.iter().flat_map(|list| items(&spec[list]));
        let containers = containers.map(|it| ("container", it, &it["image"], &it["imagePullPolicy"]));
        let volumes = items(&spec["volumes"]).filter(|it| it["image"].is_object());
        let volumes = volumes.map(|it| ("volume", it, &it["image"]["reference"], &it["image"]["pullPolicy"]));
        let mut wanted = Vec::new();
        for (kind, object, image, policy) in containers.chain(volumes) {
            let (part, named) = (format!("{kind} {}", pods::shown(&object["name"])), image_name(image));
            for model in pods::named_models(object) {
                self.skip(used_by, pods::outside_d7y(&model), false);
            }
            if *policy == "Never" {
                self.skip(used_by, format!("{part} has the pull policy Never"), false);
            } else if *image == "auto" {
                self.skip(used_by, format!("{part} has the image auto, which Istio replaces"), false);
            } else if image.is_null() || *image == "" {
                // An operator fills in the image of a custom resource's container.
                self.skip(used_by, format!("{part} has no image"), is_built_in);
            } else if self.is_skipped(&[&pods::shown(image), named.as_deref().unwrap_or_default()]) {
                self.skip(used_by, format!("--skip leaves out {}", pods::shown(image)), false);
            } else {
                wanted.push((part, named.map(|name| (name, models::unfiltered(choice)))));
            }
        }
        for volume in items(&spec["volumes"]).filter(|it| it["csi"]["driver"] == DRIVER) {
            let (part, attributes) =
                (format!("volume {}", pods::shown(&volume["name"])), &volume["csi"]["volumeAttributes"]);
            if self.is_skipped(&[attributes["source"].as_str().unwrap_or_default()]) {
                self.skip(used_by, format!("--skip leaves out {part}"), false);
                continue;
            }
            if models::may_hide_endpoint(&volume["csi"]) {
                eprintln!(
                    "d7y: {used_by}, {part}: if its Secret sets the store's endpoint, this command must use the same address, or the pod downloads the model again"
                );
            }
            wanted.push((part, models::of(attributes, choice)));
        }
        wanted
    }

    /// A pattern matches a name with or without its tag, digest or revision.
    fn is_skipped(&mut self, names: &[&str]) -> bool {
        let forms = names
            .iter()
            .flat_map(|name| name.match_indices([':', '@']).map(|(at, _)| &name[..at]).chain([*name]));
        let matching =
            self.skips.iter_mut().filter(|(pattern, _)| forms.clone().any(|form| pattern.is_match(form)));
        matching.map(|(_, has_matched)| *has_matched = true).count() > 0
    }

    fn add(&mut self, new: Wanted) -> Result<()> {
        let is_same = |item: &&mut Wanted| {
            (&item.name, &item.selector, &item.pod, &item.unknown)
                == (&new.name, &new.selector, &new.pod, &new.unknown)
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
