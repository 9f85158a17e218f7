//! The images and models that a command is about: its arguments, and what its manifests deploy.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use d7y_command::files::Choice;
use d7y_origin::{HUGGING_FACE, TreeProtocol};
use serde_json::Value;

use super::args::Args;
use super::files::{self, shown};
use super::job::text;
use super::logins::Logins;
use super::manifests;
use super::manifests::documents::Document;
use super::manifests::secrets::PullSecrets;
use super::resources::Resources;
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
    /// The parts of the pod that may restrict its nodes further. The warm share might lie outside those nodes, so all are required.
    pub unknown: BTreeSet<String>,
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
    /// The manifests, until [`Self::complete`] has searched them.
    documents: Vec<Document>,
    secrets: PullSecrets,
}

impl Wishlist {
    pub async fn read(args: &Args, names: &[String]) -> Result<Self> {
        let mut list = Self::default();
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
            list.wanted.push(Wanted {
                name: name.clone(),
                choice: args.choice.clone(),
                selector: args.selector.clone().unwrap_or_default(),
                pod: None,
                unknown: BTreeSet::new(),
                used_by: Vec::new(),
            });
        }
        if args.has_manifests() {
            if !list.wanted.iter().any(Wanted::is_files) {
                args.refuse_flags_for_files()?;
            }
            list.documents = manifests::inputs::read(args, &mut list.skipped).await?;
        }
        Ok(list)
    }

    /// Adds and prints what the manifests have, with the facts that the manager knows about the cluster.
    pub async fn complete(&mut self, api: &Api, args: &Args) -> Result<()> {
        if !args.has_manifests() && !self.wanted.iter().any(|it| it.name.starts_with("hf://")) {
            return Ok(());
        }
        let settings = api.get("/api/v1/preheat-settings").await?;
        if args.has_manifests() {
            let documents = std::mem::take(&mut self.documents);
            let found = manifests::find(documents, &settings["runtime_classes"], &args.choice, &args.skip)?;
            let pods = Vec::from_iter(found.items.iter().filter_map(|it| it.pod.as_ref()));
            let resources = Resources::ask(api, args, &settings, &pods).await?;
            self.add(found, &resources, args)?;
        }
        self.use_hub(text(&settings["hub_endpoint"]).trim_end_matches('/'), &args.choice);
        Ok(())
    }

    pub async fn logins(&self, api: &Api, args: &Args, password: Option<&str>) -> Result<Logins> {
        // Beside a login, the kubeconfig may be that of another cluster.
        let cluster = if let Api::Kubernetes(proxy) = api { Some(&**proxy) } else { None };
        let namespace = match (&args.namespace, cluster) {
            (None, Some(cluster)) if args.has_manifests() => cluster.own_namespace().await,
            (named, _) => named.clone(),
        };
        let secrets = self.secrets.read(cluster, namespace.as_deref().unwrap_or("default")).await;
        let names = Vec::from_iter(self.wanted.iter().map(|it| it.name.as_str()));
        Logins::choose(api, args, &names, secrets, password).await
    }

    /// Names `hf://` files by the cluster's hub, as its nodes do, unless the user has named a hub.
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

    fn add(&mut self, found: manifests::Found, resources: &Resources, args: &Args) -> Result<()> {
        let only = args.selector.as_deref().unwrap_or_default();
        for Wanted { name, choice, selector, mut pod, mut unknown, used_by } in found.items {
            let terms =
                selector.split(" || ").flat_map(|own| only.split("||").map(|only| both(own, only.trim())));
            let selector = Vec::from_iter(terms).join(" || ");
            let nodes =
                if selector.is_empty() { String::new() } else { format!(", for nodes with {selector}") };
            let kind = if name.contains("://") { "model" } else { "image" };
            eprintln!("d7y: found the {kind} {} in {}{nodes}", shown(&name), used_by.join(", "));
            let selector = if selector.is_empty() { ANY_NODE.to_owned() } else { selector };
            if let Some(pod) = &mut pod {
                pod["allow_no_nodes"] = args.allow_no_nodes.into();
                let requests = resources.take_unknown(pod);
                unknown.extend(requests.iter().map(|it| format!("request for {}", it.escape_debug())));
            }
            unknown.retain(|_| only.is_empty() && !args.scope().contains("seed"));
            let wanted = Wanted { name, choice, selector, pod, unknown, used_by };
            wanted.explain(args)?;
            self.wanted.push(wanted);
        }
        if !found.opaque.is_empty() {
            eprintln!(
                "d7y: found no pod in {}; if their operators start pods, preheat those images by name",
                found.opaque.join(", ")
            );
        }
        self.secrets = found.secrets;
        for part in found.unusable {
            let verb = if part.leaves_cold { "cannot preheat" } else { "skipping" };
            eprintln!("d7y: {verb} a part of {}: {}", part.used_by, part.why);
            *(if part.leaves_cold { &mut self.cold } else { &mut self.skipped }) += 1;
        }
        Ok(())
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

    /// Without a share, a job passes although Nodes are offline or lack d7y. Those may be the only ones that the pod can use.
    pub fn min_share(&self, args: &Args) -> Option<u32> {
        if self.unknown.is_empty() { args.min_share } else { Some(100) }
    }

    /// A pod with a model volume cannot start on a Node without d7y, and the scheduler does not know that.
    pub fn allows_nodes_without_d7y(&self, args: &Args) -> bool {
        args.allow_nodes_without_d7y && !(self.pod.is_some() && self.name.contains("://"))
    }

    /// Says which flags do not apply to this workload. Fails if the command is for only some of its unknown nodes.
    fn explain(&self, args: &Args) -> Result<()> {
        let users = self.used_by.join(", ");
        if args.allow_nodes_without_d7y && !self.allows_nodes_without_d7y(args) {
            eprintln!(
                "d7y: {users} needs d7y for its model, so --allow-nodes-without-d7y does not apply; keep it off other Nodes with a nodeSelector"
            );
        }
        if self.unknown.is_empty() {
            return Ok(());
        }
        let rules = Vec::from_iter(self.unknown.iter().map(String::as_str)).join(", ");
        let why = format!("cannot tell on which nodes {users} may run, because of its {rules}");
        let is_partial = args.count.is_some() || (args.scope().ends_with('%') && args.scope() != "100%");
        ensure!(!is_partial, "{why}; name its nodes with --selector, or leave out --scope and --count");
        eprintln!("d7y: {why}; all possible nodes must be warm, unless you name its nodes with --selector");
        Ok(())
    }
}

fn both(one: &str, other: &str) -> String {
    [one, other].into_iter().filter(|terms| !terms.is_empty()).collect::<Vec<_>>().join(",")
}
