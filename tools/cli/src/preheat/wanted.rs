//! The images and models that a command is about: its arguments, and what its manifests deploy.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use d7y_command::files::Choice;
use d7y_origin::image::ImageName;
use d7y_origin::{HUGGING_FACE, TreeProtocol};
use serde_json::Value;

use super::args::Args;
use super::files::{self, shown};
use super::job::text;
use super::manifests;
use crate::manager::Api;

/// Matches every node that can run d7y.
const ANY_NODE: &str = "kubernetes.io/os=linux";

/// One image or source, and the nodes that need it.
pub struct Wanted {
    /// A source may contain a login or a signature.
    pub name: String,
    /// The command's flags. For a volume they are changed so that they select the files and tasks that it will read.
    pub choice: Choice,
    /// A label selector as `kubectl -l` takes it, with `||` between alternatives. Empty for all nodes.
    pub selector: String,
    /// For a part of the manifests, the tolerations and requests of its pod.
    pub pod: Option<Value>,
    /// Such as `Deployment/web`.
    pub used_by: Vec<String>,
}

#[derive(Default)]
pub struct Wishlist {
    pub wanted: Vec<Wanted>,
    /// The number of things that the manifests need and that cannot be preheated.
    pub cold: usize,
    /// The number of other things in them that are not preheated.
    pub skipped: usize,
}

impl Wishlist {
    /// Prints what the manifests have.
    pub async fn read(args: &Args, names: &[String]) -> Result<Self> {
        let (selector, mut list) = (args.selector.clone().unwrap_or_default(), Self::default());
        for name in names {
            ensure!(
                TreeProtocol::of(name).is_none(),
                "{} cannot be preheated: run `d7y get` on a node for file://, hdfs:// and ftp://",
                shown(name)
            );
            ensure!(
                !args.has_manifests() || !manifests::inputs::is_manifest(name.as_ref()),
                "{name} is a file, and not an image; give each file its own -f, or name their directory"
            );
            let (name, choice, selector) = (name.clone(), args.choice.clone(), selector.clone());
            list.wanted.push(Wanted { name, choice, selector, pod: None, used_by: Vec::new() });
        }
        if args.has_manifests() {
            if !list.wanted.iter().any(Wanted::is_files) {
                args.refuse_flags_for_files()?;
            }
            list.add(manifests::find(manifests::inputs::read(args).await?, &args.choice, &args.skip)?, args);
            let images = list.wanted.iter().filter_map(|wanted| wanted.name.parse::<ImageName>().ok());
            let registries = Vec::from_iter(images.map(|image| image.registry).collect::<BTreeSet<_>>());
            ensure!(
                args.username.is_none() || registries.len() <= 1,
                "the password would go to {}; store a login for each registry with `d7y registry-credential create` instead",
                registries.join(" and ")
            );
        }
        Ok(list)
    }

    /// Names `hf://` files by the cluster's hub, as its nodes do, unless the user has named a hub.
    pub async fn use_clusters_hub(&mut self, api: &Api, args: &Args) -> Result<()> {
        if self.wanted.iter().any(|it| it.name.starts_with("hf://")) {
            let settings = api.get("/api/v1/preheat-settings").await?;
            self.use_hub(text(&settings["hub_endpoint"]).trim_end_matches('/'), &args.choice);
        }
        Ok(())
    }

    fn use_hub(&mut self, hub: &str, command: &Choice) {
        let configured = command.peer.config_for_downloads().unwrap_or_default().hub.endpoint;
        if command.hubs.hf_base_url.is_some() || configured != HUGGING_FACE || hub == HUGGING_FACE {
            return;
        }
        for wanted in self.wanted.iter_mut().filter(|it| it.name.starts_with("hf://")) {
            let hubs = &mut wanted.choice.hubs;
            hubs.is_anonymous &=
                hubs.hf_base_url.get_or_insert_with(|| hub.to_owned()).trim_end_matches('/') != hub;
        }
    }

    fn add(&mut self, found: manifests::Found, args: &Args) {
        let only = args.selector.as_deref().unwrap_or_default();
        for Wanted { name, choice, selector, mut pod, used_by } in found.items {
            let terms =
                selector.split(" || ").flat_map(|own| only.split("||").map(|only| both(own, only.trim())));
            let selector = Vec::from_iter(terms).join(" || ");
            let nodes =
                if selector.is_empty() { String::new() } else { format!(", for nodes with {selector}") };
            let kind = if name.contains("://") { "model" } else { "image" };
            eprintln!("d7y: found the {kind} {} in {}{nodes}", shown(&name), used_by.join(", "));
            let selector = if selector.is_empty() { ANY_NODE.to_owned() } else { selector };
            pod.iter_mut().for_each(|pod| pod["allow_no_nodes"] = args.allow_no_nodes.into());
            self.wanted.push(Wanted { name, choice, selector, pod, used_by });
        }
        for part in found.unusable {
            let verb = if part.leaves_cold { "cannot preheat" } else { "skipping" };
            eprintln!("d7y: {verb} a part of {}: {}", part.used_by, part.why);
            *(if part.leaves_cold { &mut self.cold } else { &mut self.skipped }) += 1;
        }
    }
}

impl Wanted {
    pub fn is_files(&self) -> bool {
        files::are_meant(&self.name)
    }

    /// The selector as the user has written it.
    pub fn shown_selector(&self) -> &str {
        if self.selector == ANY_NODE { "" } else { &self.selector }
    }
}

fn both(one: &str, other: &str) -> String {
    [one, other].into_iter().filter(|terms| !terms.is_empty()).collect::<Vec<_>>().join(",")
}
