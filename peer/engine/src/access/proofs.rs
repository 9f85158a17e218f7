//! Proofs of access: this node's own containers have a private layer of its cache only by a repository that has let this node read it, and
//! not too long ago (`docs/adr/0006`).
//!
//! A proof is of one layer and one repository, and lies in the layer's directory. To have come by the layer under a name is the first.
//! A proof never lapses where its repository serves the layer without a login; the module `visibility` finds that out.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use d7y_chassis::HumanDuration;
use d7y_store::{MarkTime, Store, StoredTask, Visibility};
use d7y_types::{Content, FailureCode, registry_host};
use futures_util::future::{join_all, try_join_all};

use super::Access;
use crate::failure::{self, OpenFailure, unavailable};
use crate::origin::answers::id_of;
use crate::origin::blob_of;
use crate::origin::names::Asker;
use crate::{progress, stored};

/// For the answers of registries about one layer, with all attempts.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a proof, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Fresh,
    /// Half of its lifetime is over, or the clock was set: it stands, and is renewed.
    Due,
    Lapsed,
    Unproven,
}

impl Standing {
    fn of(proven: Option<MarkTime>, now: SystemTime, lifetime: Duration) -> Self {
        let Some(proven) = proven else { return Self::Unproven };
        match now.duration_since(proven.at) {
            Ok(age) if age >= lifetime => Self::Lapsed,
            Ok(age) if age < lifetime / 2 && !proven.is_translated => Self::Fresh,
            _ => Self::Due,
        }
    }
}

/// A private layer that is here, and the names by which it is wanted.
pub struct Private {
    task: Arc<StoredTask>,
    /// Not empty; the best first.
    names: Vec<Candidate>,
}

/// A name by which a layer is wanted, and what the store records about its repository.
struct Candidate {
    name: Content,
    standing: Standing,
    visibility: Option<Visibility>,
    /// The node has had the layer under this name, no proof stands, and the repository is not known to be private.
    may_be_public: bool,
}

impl Candidate {
    /// Blocks on the disk. `is_unchecked`: containerd pulled the layer under this name before pulls needed a proof.
    fn read(task: &StoredTask, name: Content, is_unchecked: bool, lifetime: Duration) -> Self {
        let visibility = task.visibility(&place(&name));
        let standing = match Standing::of(proven_at(task, &name), SystemTime::now(), lifetime) {
            // Any registry can answer a request for one byte, so its answer does not replace the first proof.
            Standing::Unproven => Standing::Unproven,
            _ if visibility == Some(Visibility::Public) => Standing::Fresh,
            standing => standing,
        };
        let was_given = standing == Standing::Lapsed || (standing == Standing::Unproven && is_unchecked);
        let may_be_public = was_given && visibility != Some(Visibility::Private);
        Self { name, standing, visibility, may_be_public }
    }
}

impl Private {
    fn standing(&self) -> Standing {
        self.names[0].standing
    }

    /// True when the registry need not be waited for.
    pub fn stands(&self) -> bool {
        self.standing() <= Standing::Due
    }
}

impl Access {
    /// Those of some layers that are here and private. Each comes with one name or more, the likeliest first. `unchecked` lists
    /// the names under which containerd pulled layers before pulls needed a proof.
    pub async fn private_of(&self, layers: Vec<Vec<Content>>, unchecked: Vec<Content>) -> Vec<Private> {
        let here = |names: Vec<Content>| Some((self.store.task(names.first()?.task())?, names));
        self.private(layers.into_iter().filter_map(here), unchecked).await
    }

    /// Ok when a layer that is here may be given to an image of this name.
    pub(super) async fn admit_layer(
        self: &Arc<Self>,
        task: &Arc<StoredTask>,
        name: &Content,
    ) -> Result<(), OpenFailure> {
        let mut layers = self.private([(task.clone(), vec![name.clone()])], Vec::new()).await;
        // The exception for an unreachable registry is for images that the node already has, not for new ones.
        layers.iter_mut().flat_map(|task| &mut task.names).for_each(|name| name.may_be_public = false);
        self.admit(layers).await
    }

    /// Ok when a proof of each stands, or is had now.
    pub async fn admit(self: &Arc<Self>, layers: Vec<Private>) -> Result<(), OpenFailure> {
        let (mut due, doubted): (Vec<_>, Vec<_>) = layers.into_iter().partition(Private::stands);
        due.retain(|private| private.standing() == Standing::Due);
        if !due.is_empty() {
            let this = self.clone();
            self.parts.tasks.background("renew proofs of access", async move { this.renew(due).await });
        }
        try_join_all(doubted.iter().map(|private| self.admit_without_proof(private))).await.map(drop)
    }

    /// Asks the registry for a proof. If it is unreachable, a layer that the node has had under this name is admitted, unless its
    /// repository is known to be private: nothing else tells a public image from a private one in a store of an earlier release.
    async fn admit_without_proof(self: &Arc<Self>, private: &Private) -> Result<(), OpenFailure> {
        let task = &private.task;
        for Candidate { name, standing, .. } in private.names.iter().filter(|it| it.may_be_public) {
            match self.classify(task, name).await {
                Some(Visibility::Public) if *standing == Standing::Lapsed => return Ok(()),
                None if !self.refuses_login(task, name).await => {
                    tracing::warn!(
                        layer = %task.digest(),
                        repository = place(name),
                        "cannot check access because the registry is unreachable; using the cached layer, which is not known to be private"
                    );
                    return Ok(());
                }
                _ => {}
            }
        }
        self.prove(private).await
    }

    /// Renews the proofs of mounted layers, so that their containers can be started again when the registry is away. Never ends.
    pub async fn keep_proofs(self: Arc<Self>) {
        let mut every = tokio::time::interval(self.parts.config.proof_lifetime / 8);
        every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            every.tick().await;
            let mut mounted = Vec::new();
            for task in self.store.pinned() {
                let names =
                    self.origin_reads.names.of(task.reference()).into_iter().filter(|name| !name.is_hearsay);
                mounted.extend(names.map(|name| (task.clone(), vec![name.content])));
            }
            let mut layers = self.private(mounted, Vec::new()).await;
            layers.retain(|private| matches!(private.standing(), Standing::Due | Standing::Lapsed));
            self.renew(layers).await;
            if !self.parts.config.seed {
                self.classify_ageing().await;
            }
        }
    }

    /// Classifies the layers whose first proof is about to lapse, mounted or not. One request at a time: after an upgrade that can be
    /// every layer of the store.
    async fn classify_ageing(&self) {
        let layers = self.store.tasks().into_iter().filter(|task| !task.reference().is_verbatim());
        let named = layers.map(|task| (task.clone(), vec![task.reference().clone()]));
        let mut unreachable = HashSet::new();
        for Private { task, names } in self.private(named.collect::<Vec<_>>(), Vec::new()).await {
            let Candidate { name, standing, visibility, .. } = &names[0];
            let is_wanted = visibility.is_none() && *standing != Standing::Fresh;
            if is_wanted && !unreachable.contains(name.host()) && self.classify(&task, name).await.is_none() {
                unreachable.insert(name.host().to_owned());
            }
        }
    }

    /// Looks at the disk, unless there is nothing to look for.
    async fn private(
        &self,
        wanted: impl IntoIterator<Item = (Arc<StoredTask>, Vec<Content>)>,
        unchecked: Vec<Content>,
    ) -> Vec<Private> {
        let needs_proof = |task: &StoredTask| self.asks_for_tickets() && !self.is_known_public(task);
        let wanted: Vec<_> = wanted.into_iter().filter(|(task, _)| needs_proof(task)).collect();
        if wanted.is_empty() {
            return Vec::new();
        }
        let lifetime = self.parts.config.proof_lifetime;
        let assess = move |(task, names): (Arc<StoredTask>, Vec<Content>)| {
            let assessed = |name: Content| {
                let is_unchecked = unchecked.contains(&name);
                Candidate::read(&task, name, is_unchecked, lifetime)
            };
            let mut names: Vec<_> = names.into_iter().map(assessed).collect();
            names.sort_by_key(|candidate| candidate.standing);
            Private { task, names }
        };
        // It fails only when this peer stops.
        match tokio::task::spawn_blocking(move || wanted.into_iter().map(assess).collect()).await {
            Ok(layers) => layers,
            Err(_) => std::future::pending().await,
        }
    }

    /// Nobody waits for this, so it is the time to find out what is public.
    async fn renew(self: &Arc<Self>, layers: Vec<Private>) {
        let answers = join_all(layers.iter().map(|it| self.classify(&it.task, &it.names[0].name))).await;
        let private = layers.iter().zip(answers).filter(|(_, answer)| *answer != Some(Visibility::Public));
        let renewed = join_all(private.map(|(private, _)| self.prove(private))).await;
        let mut failures: Vec<_> = renewed.into_iter().filter_map(Result::err).map(|it| it.message).collect();
        failures.sort();
        failures.dedup();
        for error in failures {
            tracing::warn!(
                error,
                "failed to confirm with the registry that this node may still read a private image; new containers of the image need that confirmation"
            );
        }
    }

    /// By the first name that its registry confirms. The failure is that of the best name.
    async fn prove(self: &Arc<Self>, private: &Private) -> Result<(), OpenFailure> {
        let (mut refusal, deadline) = (None, tokio::time::Instant::now() + PROBE_TIMEOUT);
        for Candidate { name, standing, may_be_public, .. } in &private.names {
            let probed = tokio::time::timeout_at(deadline, self.probe(&private.task, name, *standing)).await;
            let silent = |_| unavailable("the registry does not answer");
            match probed.map_err(silent).flatten() {
                Ok(()) => {
                    self.note_proof(&private.task, name).await;
                    if *standing == Standing::Unproven && !may_be_public {
                        self.classify_in_background(&private.task, name);
                    }
                    return Ok(());
                }
                Err(failure) => drop(refusal.get_or_insert_with(|| self.refusal(name, *standing, &failure))),
            }
        }
        // It may have been read with a login that it did not need.
        let is_public = tokio::time::timeout_at(deadline, self.is_public(&private.task)).await;
        refusal.filter(|_| is_public != Ok(true)).map_or(Ok(()), Err)
    }

    /// One byte of the blob, or two parts at a registry that has not shown it yet. A renewal is about the repository: its layers share one
    /// request, and an image that was deleted there has not locked this node out.
    async fn probe(
        self: &Arc<Self>,
        task: &StoredTask,
        name: &Content,
        standing: Standing,
    ) -> Result<(), OpenFailure> {
        let is_renewal = standing != Standing::Unproven;
        if !is_renewal && !self.shown.is_by(task, name) {
            return progress::outcome(self.check_registry(name, Asker::Local, None)).await.map(drop);
        }
        let id = if is_renewal { blake3::hash(place(name).as_bytes()) } else { id_of(name) };
        match self.probing.once_for_all(id, || self.probe_blob(name)).await {
            Err(failure) if is_renewal && failure.code == FailureCode::NotFound => Ok(()),
            probed => probed,
        }
    }

    /// Ok if the repository gives this node the first byte of the blob.
    pub(super) async fn probe_blob(&self, name: &Content) -> Result<(), OpenFailure> {
        let Some(blob) = blob_of(name) else { return Ok(()) };
        match self.origin.gives_first_byte(&blob).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(OpenFailure::new(FailureCode::BadReply, "the registry sent an unexpected response"))
            }
            Err(error) => Err(failure::of_origin(&error)),
        }
    }

    /// Dates the first proof of a layer that this peer has just obtained under `name`.
    pub(crate) async fn note_arrival(&self, task: &Arc<StoredTask>, name: &Content) {
        let needs_proof = self.asks_for_tickets() && !self.is_known_public(task) && !name.is_verbatim();
        if needs_proof && place(task.reference()) == place(name) {
            stored::mark(&self.store, task, Store::mark_arrival).await;
        }
    }

    pub(crate) async fn note_proof(&self, task: &Arc<StoredTask>, name: &Content) {
        let place = place(name);
        stored::mark(&self.store, task, move |store, task| store.mark_proven(task, &place)).await;
    }

    fn refusal(&self, name: &Content, standing: Standing, failure: &OpenFailure) -> OpenFailure {
        let (place, lifetime) = (place(name), HumanDuration::from(self.parts.config.proof_lifetime));
        let message = match standing {
            Standing::Unproven => format!(
                "a private layer is cached on this node, but {place} has not confirmed that it has the \
                 layer and that this node may read it: {}",
                failure.message
            ),
            _ => format!(
                "{place} must confirm this node's access every {lifetime}; log in there, or raise access.proofLifetime: {}",
                failure.message
            ),
        };
        OpenFailure::new(FailureCode::Unauthorized, message)
    }
}

/// A repository with its registry.
pub(crate) fn place(name: &Content) -> String {
    format!("{}/{}", registry_host(name.host()), name.repository())
}

/// Blocks on the disk.
pub(super) fn proven_at(task: &StoredTask, name: &Content) -> Option<MarkTime> {
    let wanted = place(name);
    task.proven_at(&wanted).or_else(|| (place(task.reference()) == wanted).then(|| task.came_at())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_due_after_half_of_its_lifetime_and_lapses_after_all() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let mark = |seconds| MarkTime { at: at(seconds), is_translated: false };
        for (proven, expected) in [
            (None, Standing::Unproven),
            (Some(900), Standing::Lapsed),
            (Some(901), Standing::Due),
            (Some(950), Standing::Due),
            (Some(951), Standing::Fresh),
            (Some(1000), Standing::Fresh),
            (Some(5000), Standing::Due),
        ] {
            assert_eq!(
                Standing::of(proven.map(mark), at(1000), Duration::from_secs(100)),
                expected,
                "{proven:?}"
            );
        }
    }
}
