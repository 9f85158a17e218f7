//! The images and models that a command is about: its arguments, and what its manifests deploy.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use d7y_command::files::Choice;
use d7y_origin::image::ImageName;
use d7y_origin::{TreeProtocol, origin_url};

use super::args::Args;
use super::{files, manifests};

/// Matches every node. With it, a job for manifests fails in a cluster that has no node.
const ANY_NODE: &str = "kubernetes.io/os=linux";

/// One image or source, and the nodes that need it.
pub struct Wanted {
    /// A source may contain a login or a signature.
    pub name: String,
    pub choice: Choice,
    pub selector: String,
    pub is_from_manifest: bool,
}

#[derive(Default)]
pub struct Wishlist {
    pub wanted: Vec<Wanted>,
    /// The number of things that the manifests need and that cannot be preheated.
    pub cold: usize,
}

impl Wishlist {
    /// Prints what the manifests have.
    pub fn read(args: &Args, names: &[String]) -> Result<Self> {
        let (selector, mut list) = (args.selector.clone().unwrap_or_default(), Self::default());
        for name in names {
            ensure!(
                TreeProtocol::of(name).is_none(),
                "{} cannot be preheated: run `d7y get` on a node for file://, hdfs:// and ftp://",
                shown(name)
            );
            let (name, choice, selector) = (name.clone(), args.choice.clone(), selector.clone());
            list.wanted.push(Wanted { name, choice, selector, is_from_manifest: false });
        }
        if !args.filename.is_empty() {
            list.add(manifests::read(&args.filename, &args.choice)?, &selector);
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

    fn add(&mut self, found: manifests::Found, only: &str) {
        // The selectors of one workload are the terms of its node affinity, so a node needs to match only one.
        let mut of_workloads: BTreeMap<_, (usize, Vec<String>)> = BTreeMap::new();
        for (place, item) in found.items.iter().enumerate() {
            let terms: Vec<_> = only.split("||").map(|only| both(&item.selector, only.trim())).collect();
            for workload in &item.used_by {
                let key = (&item.name, format!("{:?}", item.choice), workload);
                of_workloads.entry(key).or_insert((place, Vec::new())).1.extend(terms.clone());
            }
        }
        let mut jobs: BTreeMap<_, (usize, Vec<&str>)> = BTreeMap::new();
        for ((name, choice, workload), (place, terms)) in of_workloads {
            let selector =
                if terms.iter().any(String::is_empty) { String::new() } else { terms.join(" || ") };
            jobs.entry((name, choice, selector)).or_insert((place, Vec::new())).1.push(workload);
        }
        let mut jobs = Vec::from_iter(jobs);
        jobs.sort_by_key(|(_, (place, _))| *place);
        for ((name, _, selector), (place, workloads)) in jobs {
            let item = &found.items[place];
            let nodes =
                if selector.is_empty() { "all nodes".to_owned() } else { format!("nodes with {selector}") };
            let kind = if item.is_model { "model" } else { "image" };
            eprintln!("d7y: found the {kind} {} in {}, for {nodes}", shown(name), workloads.join(", "));
            let selector = if selector.is_empty() { ANY_NODE.to_owned() } else { selector };
            self.wanted.push(Wanted {
                name: name.clone(),
                choice: item.choice.clone(),
                selector,
                is_from_manifest: true,
            });
        }
        for part in found.unusable {
            let verb = if part.leaves_cold { "cannot preheat" } else { "skipping" };
            eprintln!("d7y: {verb} a part of {}: {}", part.used_by, part.why);
            self.cold += usize::from(part.leaves_cold);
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

/// Without a login and a query, which may open the file.
pub fn shown(name: &str) -> String {
    // Behind a slash `@` begins a revision or a digest, but for a password that has one.
    let has_login = |rest: &str| {
        TreeProtocol::of(name).is_some() || rest.split('/').next().is_some_and(|host| host.contains('@'))
    };
    let name = match (origin_url(name), name.split_once("://")) {
        (Ok((url, _)), _) => url,
        (_, Some((scheme, rest))) if has_login(rest) => {
            format!("{scheme}://{}", rest.rsplit('@').next().unwrap_or_default())
        }
        _ => name.to_owned(),
    };
    name.split('?').next().unwrap_or_default().to_owned()
}
