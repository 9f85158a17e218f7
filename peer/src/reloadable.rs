//! The keys of the configuration that a running peer takes over, and where each goes.

use std::num::NonZeroU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use d7y_store::Store;
use tokio::sync::watch;

use crate::config::{Config, Role, ScrubConfig};
use crate::services::Services;

#[derive(Debug, Clone)]
pub struct Reloadable {
    /// A handle to a started peer does not keep it alive.
    services: Weak<Services>,
    store: Weak<Store>,
    pub scrub: watch::Sender<ScrubConfig>,
    pub shedding: watch::Sender<Duration>,
}

impl Reloadable {
    /// The store has been opened with its limit.
    pub fn new(services: &Arc<Services>, store: &Arc<Store>, config: &Config) -> Self {
        set_shares(services, store, config);
        Self {
            services: Arc::downgrade(services),
            store: Arc::downgrade(store),
            scrub: watch::Sender::new(config.store.scrub.clone()),
            shedding: watch::Sender::new(config.shedding.delay.get()),
        }
    }

    pub async fn take_over(&self, config: &Config) {
        let Some((services, store)) = self.services.upgrade().zip(self.store.upgrade()) else { return };
        set_shares(&services, &store, config);
        let (asked, is_node) = (config.store.clone(), services.config.role == Role::Node);
        // The file system may take its time to say how large it is.
        let set = tokio::task::spawn_blocking(move || {
            store.budget().set_limit(asked.limit_bytes());
            store.budget().spare_images(is_node && asked.spares_images());
        });
        let _ = set.await;
        send_if_other(&self.scrub, config.store.scrub.clone());
        send_if_other(&self.shedding, config.shedding.delay.get());
    }
}

fn set_shares(services: &Services, store: &Store, config: &Config) {
    let rates = &services.rates;
    rates.upload.set(config.rates.upload.as_u64());
    rates.download.set(config.rates.download.as_u64());
    rates.back_to_source.set(config.rates.back_to_source.as_u64());
    let all = || config.applications.iter();
    rates.set_applications(
        all().filter_map(|one| Some((one.name.clone(), NonZeroU64::new(one.rate.as_u64())?))),
    );
    rates.set_uploads(
        NonZeroU64::new(config.rates.task_upload.as_u64()),
        all().filter_map(|one| Some((one.name.clone(), NonZeroU64::new(one.upload_rate.as_u64())?))),
    );
    store
        .budget()
        .set_quotas(all().map(|one| (one.name.clone(), one.quota.as_u64())).filter(|(_, quota)| *quota > 0));
    services.engine.files.priorities().set(all().map(|one| (one.name.clone(), one.priority)));
    services.engine.access.blocklist().set(&config.proxy.block);
}

fn send_if_other<T: PartialEq>(to: &watch::Sender<T>, new: T) {
    to.send_if_modified(|now| std::mem::replace(now, new) != *now);
}
