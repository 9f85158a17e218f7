//! Bounds the number of volumes on a node, and the number that are being mounted. One namespace gets a quarter of each.

use d7y_chassis::quotas::{self, Semaphores};
use parking_lot::Mutex;

use super::record::{Record, Records};

/// Enough for one volume in each of the 110 pods that a kubelet runs by default.
const NAMESPACE_VOLUMES: usize = 128;
const NODE_VOLUMES: usize = 4 * NAMESPACE_VOLUMES;
/// A volume needs the most memory while it lists its files, and its origin decides how long that takes.
const NAMESPACE_MOUNTING: usize = 4;
const NODE_MOUNTING: usize = 4 * NAMESPACE_MOUNTING;

#[derive(Default)]
pub(super) struct Quota {
    admitting: Mutex<()>,
    queues: Semaphores<Queue>,
}

/// A mount passes these in order, so one that waits for its own namespace holds nothing that other namespaces need.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Queue {
    /// The pods of a namespace with the same volume take only one of its places.
    Replicas {
        namespace: String,
        identity: String,
    },
    Namespace(String),
    /// Pods that start together take turns, so that the second finds the mount of the first.
    Identity(String),
    Node,
}

impl Quota {
    /// Saves the record of a new volume, unless there are too many. The error is for the pod's Event.
    pub fn admit(&self, records: &Records, new: &Record) -> Result<(), String> {
        let _admitting = self.admitting.lock();
        if records.of(&new.target).is_some() {
            return Ok(());
        }
        let (all, advice) = (records.all(), "which is the limit; use fewer volumes or another node");
        if all.iter().filter(|it| it.pod.namespace == new.pod.namespace).count() >= NAMESPACE_VOLUMES {
            return Err(format!(
                "the pod's namespace has {NAMESPACE_VOLUMES} model volumes on this node, {advice}"
            ));
        }
        if all.len() >= NODE_VOLUMES {
            return Err(format!("this node has {NODE_VOLUMES} model volumes, {advice}"));
        }
        records.save(new).map_err(|error| format!("cannot record the volume: {error}"))
    }

    /// Waits until the volume may be mounted. Its turn lasts until the result is dropped.
    pub async fn turn(&self, record: &Record) -> quotas::Quota<Queue> {
        let (namespace, identity) = (&record.pod.namespace, &record.identity);
        let queues = self.queues.share([
            (Queue::Replicas { namespace: namespace.clone(), identity: identity.clone() }, 1),
            (Queue::Namespace(namespace.clone()), NAMESPACE_MOUNTING),
            (Queue::Identity(identity.clone()), 1),
            (Queue::Node, NODE_MOUNTING),
        ]);
        queues.wait_for(1).await
    }

    /// The message for a volume whose turn has not come in time.
    pub fn busy_message() -> String {
        format!(
            "timed out behind other volumes that are listing their files; a node mounts {NODE_MOUNTING} at a time, \
             and {NAMESPACE_MOUNTING} for one namespace"
        )
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::volumes::record::PodName;

    fn volume(namespace: usize, identity: usize) -> Record {
        Record {
            target: format!("/{namespace}-{identity}").into(),
            pod: PodName { namespace: namespace.to_string(), ..PodName::default() },
            identity: identity.to_string(),
            ..Record::default()
        }
    }

    #[test]
    fn volumes_are_limited_by_namespace_and_node() {
        let top = tempfile::tempdir().unwrap();
        let (quota, records) = (Quota::default(), Records::new(top.path()));
        let admit = |namespace, identity| quota.admit(&records, &volume(namespace, identity));
        for namespace in 0..4 {
            (1..NAMESPACE_VOLUMES).for_each(|identity| records.save(&volume(namespace, identity)).unwrap());
            admit(namespace, 0).unwrap();
            assert!(admit(namespace, NAMESPACE_VOLUMES).unwrap_err().contains("namespace has 128"));
        }
        assert!(admit(4, 0).unwrap_err().contains("node has 512"));
        admit(0, 0).expect("a volume that exists keeps its place");
        records.remove(&volume(0, 0).target).unwrap();
        admit(4, 0).unwrap();
    }

    #[test]
    fn waiting_mounts_of_one_namespace_delay_no_other() {
        let (quota, mut turns, mut waiting) = (&Quota::default(), Vec::new(), Vec::new());
        let mut starts = |namespace, identity| {
            let mut turn = Box::pin(async move { quota.turn(&volume(namespace, identity)).await });
            let permits = turn.as_mut().now_or_never();
            waiting.push(turn);
            permits.map(|permits| turns.push(permits)).is_some()
        };
        assert_eq!((0..20).filter(|_| starts(0, 0)).count(), 1);
        assert_eq!((1..20).filter(|identity| starts(0, *identity)).count(), NAMESPACE_MOUNTING - 1);
        assert!(starts(1, 19) && !starts(2, 19));
        assert_eq!(
            (20..50).filter(|other| starts(*other, *other)).count(),
            NODE_MOUNTING - NAMESPACE_MOUNTING - 1
        );
    }
}
