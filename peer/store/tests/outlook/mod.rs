//! The order of eviction, as people are told of it.

use d7y_store::Tenure::{Cached, Image, Mounted};

use crate::fixture::{commit, fixture, open};

#[test]
fn the_outlook_has_the_room_before_each_layer_goes() {
    let (directory, limit) = (tempfile::tempdir().unwrap(), 1 << 24);
    let store = open(directory.path(), limit);
    let [mounted, old, of_image, _new] = [1, 20, 40, 60].map(|first| commit(&store, &fixture(first), 4));
    store.pin([mounted.digest()]);
    let room_bytes = limit - store.usage().kept_bytes;
    let tenures = || store.budget().outlook().into_iter().map(|(_, tenure)| tenure).collect::<Vec<_>>();
    let after_old = Cached { room_bytes: room_bytes + old.kept_bytes() };
    assert_eq!(tenures()[1..], [after_old, Cached { room_bytes }, Mounted]);
    store.budget().set_images([of_image.digest()]);
    store.budget().spare_images(true);
    assert_eq!(tenures()[1], Image);
}
