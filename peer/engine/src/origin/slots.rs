use d7y_chassis::quotas::{Quota, Semaphores, Share};
use d7y_peer_core::policy::{
    BACK_TO_SOURCE_SLOTS, FIRST_READ_SLOTS, IMAGE_SLOTS, IMAGE_SLOTS_OF_ONE, MAX_EXPRESS_FILE_BYTES,
    REGISTRY_SLOTS, SHARED_SLOTS, SLOTS_OF_ONE,
};
use d7y_types::{Content, Sha256Digest};

/// The limits on the number of layers and files that are read at a time.
#[derive(Debug)]
pub struct ReadSlots {
    openings: Slots,
    files: Slots,
    small_files: Slots,
    back_to_source: Slots,
    pub shared: Slots,
}

impl Default for ReadSlots {
    fn default() -> Self {
        let [openings, files, small_files] = [FIRST_READ_SLOTS; 3].map(Slots::new);
        let [back_to_source, shared] = [BACK_TO_SOURCE_SLOTS, SHARED_SLOTS].map(Slots::new);
        Self { openings, files, small_files, back_to_source, shared }
    }
}

impl ReadSlots {
    /// Those for reading a task again.
    pub fn back_to_source(&self, content: &Content) -> &Slots {
        if content.is_blob() { &self.back_to_source } else { &self.files }
    }

    /// One for the first read of a task. No layer waits behind files, and no package behind weights; the shards of a model count as
    /// images do, so that 14 of one host are read at once.
    pub async fn opening(&self, content: &Content, image: Option<Sha256Digest>) -> Slot {
        if content.is_blob() {
            let image =
                image.map_or_else(|| content.repository().to_owned(), |manifest| manifest.to_string());
            return self.openings.acquire(content.host(), &image).await;
        }
        let is_small = content.bytes().is_some_and(|bytes| bytes < MAX_EXPRESS_FILE_BYTES);
        let slots = if is_small { &self.small_files } else { &self.files };
        slots.acquire(content.host(), &content.task().to_hex()).await
    }
}

/// For one kind of reads.
#[derive(Debug)]
pub struct Slots {
    all: usize,
    semaphores: Semaphores<String>,
}

/// Given back when it is dropped.
pub type Slot = Quota<String>;

impl Slots {
    fn new(all: usize) -> Self {
        Self { all, semaphores: Semaphores::default() }
    }

    /// One to read something of this registry and repository; files have none.
    pub async fn acquire(&self, registry: &str, repository: &str) -> Slot {
        let [first, image, other] = self.ways(registry, repository);
        tokio::select! {
            biased;
            slot = first.wait_for(1) => slot,
            slot = image.wait_for(1) => slot,
            slot = other.wait_for(1) => slot,
        }
    }

    /// Nothing when one has to wait.
    pub fn try_acquire(&self, registry: &str, repository: &str) -> Option<Slot> {
        self.ways(registry, repository).iter().find_map(|way| way.try_take(1))
    }

    /// The semaphores needed for each way to a slot: as the registry's first read, as the repository's first, and as any other.
    fn ways(&self, registry: &str, repository: &str) -> [Share<String>; 3] {
        let of_one = |what: &str, most: usize| (format!("{what} {registry}"), most);
        let of_all = |what: &str, most: usize| (what.to_owned(), most);
        [
            self.semaphores.share([of_one("first", 1), of_all("firsts", REGISTRY_SLOTS)]),
            self.semaphores.share([
                of_one(&format!("image {repository}"), 1),
                of_one("images", IMAGE_SLOTS_OF_ONE),
                of_all("images", IMAGE_SLOTS),
            ]),
            self.semaphores.share([of_one("others", SLOTS_OF_ONE - 1), of_all("others", self.all)]),
        ]
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use super::*;

    fn take_all(slots: &Slots, registry: &str) -> Vec<Slot> {
        from_fn(|| slots.try_acquire(registry, "app")).collect()
    }

    #[tokio::test]
    async fn however_many_registries_drip_the_next_one_is_read_at_once() {
        let slots = Slots::new(FIRST_READ_SLOTS);
        // Its first, its repository's, and the others.
        let slow = take_all(&slots, "slow");
        assert_eq!(slow.len(), 1 + SLOTS_OF_ONE);
        let drips = take_all(&slots, "drips");
        assert_eq!(drips.len(), 2 + FIRST_READ_SLOTS - (SLOTS_OF_ONE - 1));
        let other = slots.acquire("other", "app").await;
        let image = slots.acquire("other", "app").await;
        assert!(slots.try_acquire("other", "app").is_none(), "its third one waits");
        drop((slow, drips, other, image));
        assert!(slots.try_acquire("slow", "app").is_some());
        assert!(slots.semaphores.is_empty(), "who reads nothing takes no memory");
    }

    /// The seventh image of a rollout was pulled plainly by every node: for 15 s nothing had shown that its layers would come.
    #[tokio::test]
    async fn however_many_images_are_new_several_are_begun_at_once_and_no_registry_takes_all() {
        let slots = Slots::new(FIRST_READ_SLOTS);
        let one: Vec<_> = from_fn(|| slots.try_acquire("one", "app")).collect();
        let new = |registry| {
            (0..100).filter_map(|n| slots.try_acquire(registry, &n.to_string())).collect::<Vec<_>>()
        };
        let images = new("one");
        assert_eq!((one.len(), images.len()), (1 + SLOTS_OF_ONE, IMAGE_SLOTS_OF_ONE - 1));
        let (two, three) = (new("two"), new("three"));
        assert!(two.len() > IMAGE_SLOTS_OF_ONE && !three.is_empty());
    }

    #[tokio::test]
    async fn who_waits_gets_what_is_given_back_first() {
        let slots = Slots::new(FIRST_READ_SLOTS);
        for given_back in [0, SLOTS_OF_ONE - 1] {
            let mut slow = take_all(&slots, "slow");
            let next = slots.acquire("slow", "app");
            let give_back = async { drop(slow.remove(given_back)) };
            tokio::join!(next, give_back);
        }
    }
}
