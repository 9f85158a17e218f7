//! What is answered as containerd's own snapshotter answers it, or refused with a sentence.

use super::*;

/// containerd's labels for a container or an image volume of a pod with a user namespace.
#[tokio::test(flavor = "multi_thread")]
async fn mounts_for_a_user_namespace_say_so() {
    let labels = [
        ("containerd.io/snapshot/uidmapping", "0:100000:65536".to_owned()),
        ("containerd.io/snapshot/gidmapping", "0:200000:65536".to_owned()),
    ];
    let options = ["uidmap=0:100000:65536", "gidmap=0:200000:65536"];
    for driver in DRIVERS {
        let setting = Setting::new(driver, &[]).await;
        let top = setting.containerd.pull(&setting.chain_ids).await;
        let prepared = setting.containerd.prepare("c1", &top, &labels).await;
        for mounts in [prepared.unwrap(), setting.containerd.mounts("c1").await.unwrap()] {
            assert_eq!(mounts[0].options[..2], options, "{mounts:?}");
            let upper = mounts[0].options.iter().find_map(|option| option.strip_prefix("upperdir=")).unwrap();
            let upper = fs::metadata(upper).unwrap();
            assert_eq!((upper.uid(), upper.gid(), upper.mode() & 0o7777), (100_000, 200_000, 0o755));
        }
        let malformed = setting.containerd.prepare("c2", &top, &labels[..1]).await.unwrap_err();
        assert_eq!(malformed.code(), Code::InvalidArgument, "{malformed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_of_too_many_layers_is_left_to_containerd_with_one_line() {
    let setting = Setting::new("auto", &[]).await;
    let (layer, count) = (build(&[]), 600);
    know(&setting.containerd, &vec![&layer; count]).await;
    let mut parent = String::new();
    for chain_id in &chain_ids(&vec![layer.layer.diff_id; count])[..3] {
        setting.containerd.pull_layer(*chain_id, &parent).await.expect("it is not lazy");
        parent = chain_id.to_string();
        setting.containerd.commit(&format!("extract-1-abcd {parent}"), &parent).await.unwrap();
    }
    let log = fs::read_to_string(setting.node.path().join("snapshotter.log")).unwrap();
    let lines: Vec<_> = log.lines().filter(|line| line.contains("containerd downloads")).collect();
    assert!(
        lines.len() == 1 && lines[0].contains("600 layers, but overlayfs supports at most 500"),
        "{lines:#?}"
    );
}

/// The pause image of EKS is such an image. containerd passes its name only with some settings.
#[tokio::test(flavor = "multi_thread")]
async fn a_preloaded_image_is_unpacked_without_a_registry_or_a_warning() {
    let setting = Setting::new("auto", &[]).await;
    let containerd = &setting.containerd;
    let source = format!("containerd.io/distribution.source.{}", crate::image::REGISTRY);
    for (seed, name) in [(10, Some("localhost/kubernetes/pause:latest")), (11, None)] {
        let entries = [file("pause", noise(seed * 2, 100))];
        let layer = build(&entries);
        let (manifest, config) = documents(&[&layer]);
        containerd.add_blob(crate::image::tar(&entries), &[]).await;
        containerd.add_blob(&config, &[]).await;
        containerd.add_blob(&manifest, &[(&source, "")]).await;
        let mut labels = vec![("containerd.io/snapshot.ref", layer.layer.diff_id.to_string())];
        labels.extend(name.map(|name| ("containerd.io/snapshot/cri.image-ref", name.to_owned())));
        containerd.prepare(&format!("extract-{seed}"), "", &labels).await.expect("it is not lazy");
    }
    assert_eq!(*setting.peer.announced.lock(), BTreeSet::new());
    let log = fs::read_to_string(setting.node.path().join("snapshotter.log")).unwrap();
    assert!(!log.contains("containerd downloads"), "{log}");
}

/// containerd notes at a manifest every registry that it was pulled from.
#[tokio::test(flavor = "multi_thread")]
async fn what_one_registry_refuses_another_one_gives() {
    let setting = Setting::new("auto", &[]).await;
    let layers = [build(&[file("a", noise(7, 100))]), build(&[file("b", noise(8, 100))])];
    let (manifest, config) = documents(&layers.iter().collect::<Vec<_>>());
    setting.containerd.add_blob(&config, &[]).await;
    let labels = [
        ("containerd.io/gc.ref.content.config", "x"),
        ("containerd.io/distribution.source.second.example", crate::image::REPOSITORY),
    ];
    setting.containerd.add_blob(&manifest, &labels).await;
    let chain_ids = chain_ids(&layers.each_ref().map(|built| built.layer.diff_id));
    layers.into_iter().for_each(|built| setting.peer.keep(built));
    *setting.peer.mood.lock() = Mood::RefusesOf(crate::image::REGISTRY);
    let top = setting.containerd.pull(&chain_ids).await;
    let root = setting.run_on("c1", &top).await;
    blocking(move || assert_eq!(fs::read(root.join("a")).unwrap(), noise(7, 100))).await;
    let log = fs::read_to_string(setting.node.path().join("snapshotter.log")).unwrap();
    assert_eq!(
        log.matches("the registry of this test refuses").count(),
        1,
        "the layers above ask the second one at once"
    );
}

/// Each read waited for its deadline, a minute, although the registry had said that it has no such blob.
#[tokio::test(flavor = "multi_thread")]
async fn what_nobody_has_any_more_is_an_error_at_once() {
    let setting = Setting::new("fuse", &[]).await;
    let root = setting.run("c1").await;
    *setting.peer.mood.lock() = Mood::Lacks(Reason::Gone);
    let began = Instant::now();
    let error = blocking(move || fs::read(root.join("opt/app")).unwrap_err()).await;
    assert_eq!(error.raw_os_error(), Some(nix::libc::EIO), "{error}");
    assert!(began.elapsed() < Duration::from_secs(20), "{:?}", began.elapsed());
}

/// containerd shortens the names of layers that lie below one directory; others fill the page that mount options may take.
#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_unpacked_layers_over_a_lazy_one_are_mounted() {
    let setting = Setting::new("auto", &[]).await;
    let mut parent = setting.containerd.pull(&setting.chain_ids).await;
    for number in 0..120 {
        let (key, name) = (format!("extract-{number}"), format!("unpacked-{number}"));
        setting.containerd.prepare(&key, &parent, &[]).await.unwrap();
        setting.containerd.commit(&key, &name).await.unwrap();
        parent = name;
    }
    let mounts = setting.containerd.prepare("c1", &parent, &[]).await.unwrap();
    let lowers = mounts[0].options.iter().find_map(|option| option.strip_prefix("lowerdir=")).unwrap();
    let lowers: Vec<&Path> = lowers.split(':').map(Path::new).collect();
    assert!(lowers.len() > 120, "{lowers:?}");
    let shared = lowers[0].ancestors().find(|above| lowers.iter().all(|lower| lower.starts_with(above)));
    // The node's own is that of all tests: it is / on a machine.
    assert_ne!(shared, Some(setting.node.path()));
}

#[tokio::test(flavor = "multi_thread")]
async fn verified_layers_are_mounted_during_the_pull() {
    let setting = Setting::new("fuse", &[]).await;
    let top = setting.containerd.pull(&setting.chain_ids).await;
    let trees = setting.node.path().join("run/fuse/t");
    let count = || fs::read_dir(&trees).unwrap().count();
    wait_for("the mounts", || async { (count() == setting.chain_ids.len()).then_some(()) }).await;
    check_files(&setting.run_on("c1", &top).await).await;
    assert_eq!(count(), setting.chain_ids.len());
}

/// Every pull on an image that is lazy waited for ten minutes under a lock of containerd's.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_peer_what_is_not_mounted_fails_soon_and_says_why() {
    let mut setting = Setting::new("auto", &[]).await;
    // A layer that has its index is mounted during the pull.
    setting.peer.building.send_replace(true);
    let top = setting.containerd.pull(&setting.chain_ids).await;
    setting.peer_process.take().unwrap().stop().await;
    let began = Instant::now();
    let refused = setting.containerd.prepare("extract-1-abcd", &top, &[]).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    assert!(refused.message().contains("d7y-peer is not running"), "{refused}");
    assert!(began.elapsed() < Duration::from_secs(60), "{:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_stops_during_a_mount_is_reported_as_not_running() {
    let mut setting = Setting::new("auto", &[]).await;
    setting.peer.building.send_replace(true);
    let top = setting.containerd.pull(&setting.chain_ids).await;
    let (process, before) = (setting.peer_process.take().unwrap(), *setting.peer.opens.borrow());
    let stop = async {
        wait_until(&setting.peer.opens, "a request to open a layer", |opens| *opens > before).await;
        process.stop().await;
    };
    let (prepared, ()) = tokio::join!(setting.containerd.prepare("extract-1-abcd", &top, &[]), stop);
    let refused = prepared.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    assert!(refused.message().contains("d7y-peer is not running"), "{refused}");
}

/// A runtime that is given no mount, or a directory of the host, may take the host's disk for the container's.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2026_24054_an_image_without_layers_is_an_empty_directory_of_its_own() {
    let setting = Setting::new("auto", &[]).await;
    let container = setting.containerd.prepare("c1", "", &[]).await.unwrap();
    let view = setting.containerd.view("v1", "").await.unwrap();
    assert_ne!(container[0].source, view[0].source);
    for (name, mounts) in [("c1", container), ("v1", view)] {
        assert!(Path::new(&mounts[0].source).starts_with(setting.node.path()), "{mounts:?}");
        assert_eq!(fs::read_dir(setting.node.mount(name, &mounts)).unwrap().count(), 0);
    }
}

/// The image was promoted to another repository: containerd has its layers, and says nothing but at the manifest.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_container_needs_a_proof_of_any_repository_that_its_image_has_come_from() {
    let setting = Setting::new("auto", &[]).await;
    let layers = [build(&[file("a", noise(7, 100))])];
    let (manifest, config) = documents(&layers.iter().collect::<Vec<_>>());
    let config = setting.containerd.add_blob(&config, &[]).await.to_string();
    let promoted = ("containerd.io/distribution.source.second.example", "prod/app");
    setting
        .containerd
        .add_blob(&manifest, &[("containerd.io/gc.ref.content.config", &config), promoted])
        .await;
    let chain_ids = chain_ids(&layers.each_ref().map(|built| built.layer.diff_id));
    layers.into_iter().for_each(|built| setting.peer.keep(built));
    let top = setting.containerd.pull(&chain_ids).await;
    setting.containerd.prepare("before", &top, &[]).await.unwrap();
    setting.containerd.prepare("extract-1-abcd own", &top, &[]).await.unwrap();
    setting.containerd.commit("extract-1-abcd own", "own").await.unwrap();

    *setting.peer.mood.lock() = Mood::AdmitsOnly("nowhere.example/app");
    for parent in [&top, "own"] {
        let denied = setting.containerd.prepare("new", parent, &[]).await.unwrap_err();
        assert_eq!(denied.code(), Code::FailedPrecondition, "{denied}");
    }
    setting.containerd.mounts("before").await.expect("one that exists");
    *setting.peer.mood.lock() = Mood::AdmitsOnly("second.example/prod/app");
    setting.containerd.prepare("new", &top, &[]).await.unwrap();
}
