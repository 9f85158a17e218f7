//! A preheat at the schedulers: one order for each variant and scheduler, repeated in every step.

use std::collections::BTreeMap;
use std::time::Instant;

use d7y_manager_core::{Cluster, PeerKey};
use d7y_manager_db::DbError;
use d7y_proto::scheduler as wire;

use super::Run;
use crate::preheat::driver::Site;
use crate::preheat::fleet::{self, View};
use crate::preheat::order::is_removal;
use crate::preheat::place::{self, Order, Unplaced};
use crate::preheat::progress::{Bytes, Rate};

impl Run {
    /// Passes the job to its connected peers in this cluster, and keeps their progress. Returns true if any has made some.
    /// A scheduler that fails or has just started is noted in `cluster`.
    pub async fn place(&mut self, site: &Site, view: &View, cluster: &mut Cluster) -> Result<bool, DbError> {
        if is_removal(&self.row) {
            return self.remove(site, view, cluster.id).await;
        }
        let Site { manager, schedulers, .. } = site;
        let mut groups: BTreeMap<(&str, usize), Vec<String>> = BTreeMap::new();
        for ((_, peer), variants) in self.assigned.iter().filter(|((of, _), _)| *of == cluster.id) {
            for group in
                view.scheduler_of(peer).into_iter().flat_map(|at| variants.iter().map(move |it| (at, *it)))
            {
                groups.entry(group).or_default().push(peer.clone());
            }
        }
        let mut has_moved = false;
        for ((scheduler, variant), peers) in groups {
            let (mut order, key) =
                (self.order(view, cluster.id, variant, peers.clone()), (scheduler.to_owned(), variant));
            let grant = self.grant(variant, vec![cluster.name.clone()]);
            order.request.documents_handle = grant.map(|it| it.encrypt(manager)).unwrap_or_default();
            let seen = self.seen.get(&key).cloned().unwrap_or_default();
            match schedulers.place(scheduler, order, &self.placed, seen).await {
                Ok(report) => {
                    has_moved |= !report.changed.is_empty();
                    cluster.is_settling |= report.is_settling;
                    let more = self.placed.keep(&manager.db, report.changed).await?;
                    manager.metrics.placed_bytes.inc_by(u64::try_from(more).unwrap_or(0));
                    self.seen.insert(key, report.seen);
                }
                Err(Unplaced::Silent(why)) => cluster.outage = Some(fleet::silent(&cluster.name, &why)),
                // Orders end only with their request, so requests that waited for free places could block each other for ever.
                Err(Unplaced::Refused(why)) => {
                    // Their rows of other variants change too, and need a full report.
                    self.seen.clear();
                    let peers = peers.into_iter().map(|peer| (cluster.id, peer));
                    self.stall(manager, peers.collect(), &format!("the scheduler refuses the job: {why}"))
                        .await?;
                }
            }
        }
        let done = Bytes::of(self.content.tasks(), self.placed.all()).done;
        if let Some(bytes_per_second) = self.meter.sample(Instant::now(), done) {
            self.terms.rate = Some(Rate { bytes_per_second, measured_at: manager.clock.wall().0 });
            self.save_terms(manager).await?;
        }
        Ok(has_moved)
    }

    /// The names under which a peer knows this job's content. None for a removal, which needs no check.
    pub fn orders_of(&self, peer: &PeerKey) -> Option<Vec<String>> {
        let variants = self.assigned.get(peer).into_iter().flatten();
        let filled = variants.filter(|variant| !self.content.variants()[**variant].tasks.is_empty());
        (!is_removal(&self.row))
            .then(|| filled.map(|variant| place::order_name(&self.row, *variant)).collect())
    }

    fn order(&self, view: &View, cluster: i64, number: usize, peers: Vec<String>) -> Order {
        let variant = &self.content.variants()[number];
        let (layers, files) = place::to_wire(self.content.tasks_of(variant));
        let request = wire::PreheatRequest {
            job: place::order_name(&self.row, number),
            image: self.manifest().map_or([0; 32], |digest| digest.0).to_vec(),
            layers,
            files,
            // The scheduler requires one, and ignores it where peers are named.
            scope: wire::Scope::SingleSeed.into(),
            peers,
            grant: self.access.grant(),
            pin_until: self.terms.args.pin_seconds(),
            keep_seconds: self.terms.keep_seconds,
            wants_blobs: view.wants_blobs(),
            ..wire::PreheatRequest::default()
        };
        Order { cluster, first_task: variant.tasks.start, request }
    }
}
