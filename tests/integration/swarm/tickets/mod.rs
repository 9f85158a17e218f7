//! The tenants' table of `docs/explanation/security.md`: alice's nodes have a login, and bob's has none.

mod bob;
mod cache;
mod keys;
mod outage;
mod supplied;

use std::path::PathBuf;

use d7y_origin::testing::{Access, Ending, FakeRegistry, Login, Turn};
use d7y_peer::{Config, PrivateContent, Role};
use d7y_proto::local::Reason;
use d7y_transfer::{AccessKey, Open, Ticket};
use d7y_types::{ByteRange, Content, FileRef, LayerRef};

use crate::files::content;
use crate::layer::TestLayer;
use crate::mirror::{LOGIN, mirrored, path, write_login};
use crate::rig::{Cluster, FROM_ORIGIN, Peer};
use crate::{SOON, blob_requests, refused};
use bob::pack_of;
pub use bob::{Bob, key_of};

const RECEIVED: &str = "d7y_peer_received_bytes_total";
const FROM_SEED: &str = "d7y_peer_received_bytes_total{source=\"seed\"}";
const REFUSED: &str = "d7y_peer_refused_tickets_total";

pub struct Tenants {
    pub registry: FakeRegistry,
    pub cluster: Cluster,
    login: PathBuf,
}

impl Tenants {
    pub async fn new() -> Self {
        Self::at(Access::Token { login: Login::Password("robot", "hunter2"), uses: 1000 }).await
    }

    /// With [`TestLayer::random`] in the registry.
    async fn with_layer(files: u32, bytes: usize) -> (Self, TestLayer, LayerRef) {
        let (tenants, layer) = (Self::new().await, TestLayer::random(files, bytes));
        let reference = layer.push(&tenants.registry);
        (tenants, layer, reference)
    }

    async fn at(access: Access) -> Self {
        let (registry, cluster) = (FakeRegistry::start_with(access, Ending::Orderly).await, Cluster::new());
        let login = write_login(&cluster, &registry);
        Self { registry, cluster, login }
    }

    /// A peer with alice's login, which never reads the origin for lack of patience.
    async fn alices(&self, name: &str, seeds: &[&Peer], change: impl FnOnce(&mut Config)) -> Peer {
        self.without_login(name, seeds, |config| {
            config.origin.docker_config = Some(self.login.clone());
            change(config);
        })
        .await
    }

    pub async fn without_login(&self, name: &str, seeds: &[&Peer], change: impl FnOnce(&mut Config)) -> Peer {
        let change = |config: &mut Config| {
            config.origin.docker_config = Some("/nonexistent".into());
            change(config);
        };
        self.cluster.start_with(name, seeds, change).await
    }

    pub async fn seed(&self) -> Peer {
        self.alices("seed", &[], as_seed).await
    }

    pub async fn node(&self, name: &str, seeds: &[&Peer]) -> Peer {
        self.alices(name, seeds, |_| {}).await
    }

    /// The ranges of blobs that were asked for with a login or token; `None` for all of one.
    fn given(&self) -> Vec<Option<String>> {
        let seen = self.registry.seen().into_iter();
        let given =
            seen.filter(|seen| seen.is_blob() && seen.authorization.is_some() && seen.method == "GET");
        given.map(|seen| seen.range).collect()
    }
}

fn as_seed(config: &mut Config) {
    config.role = Role::Seed;
}

/// Without a ticket, with one of no key, and with one of each value that is no secret.
async fn assert_gives_bob_nothing(holder: &Peer, content: impl Into<Content>, signed: &[u8]) {
    let (bob, content, pack) = (Bob::called("bob"), content.into(), pack_of(signed));
    let open = Open { relay: Some("127.0.0.1:1".into()), ..Open::new(&content) };
    for key in [None, Some([0; 32]), Some(pack.layer.0), Some(pack.table.0)] {
        assert!(!bob.gets_by_open(holder, &open, key.map(AccessKey)).await, "Open, {key:?}");
        assert!(!bob.gets_by_bind(holder, pack, key.map(Ticket)).await, "Bind, {key:?}");
    }
    assert!(!bob.gets_by_open(holder, &Open::back_to_source(&content, Some(0)), None).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn alices_nodes_have_one_copy_of_her_layer_for_one_small_request_each() {
    let (tenants, layer, reference) = Tenants::with_layer(80, 50_000).await;
    let seed = tenants.seed().await;
    let one = tenants.node("one", &[&seed]).await;
    one.assert_reads(&reference, &layer).await;
    seed.crash().await;
    let (before, all_before) = (tenants.given().len(), tenants.registry.seen().len());
    let two = tenants.node("two", &[&one]).await;
    two.assert_reads(&reference, &layer).await;
    assert_eq!(one.metric(FROM_ORIGIN).await + two.metric(FROM_ORIGIN).await, 0.0);
    let given = tenants.given();
    assert_eq!(given.iter().filter(|range| range.is_none()).count(), 1, "{given:?}");
    assert_eq!(given.len() - before, 1, "the holder has the key in its index: {given:?}");
    cache::wait_for_marks(&two, &reference, "private.", 1).await;
    assert_eq!(tenants.registry.seen().len() - all_before, 3, "a challenge, a token and that request");
    assert_eq!(one.metric(REFUSED).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seeds_own_login_opens_nothing_for_bobs_node_unless_all_members_may_have_it() {
    let (tenants, layer, reference) = Tenants::with_layer(20, 50_000).await;
    let seed = tenants.seed().await;
    let bobs = tenants.without_login("bob", &[&seed], |_| {}).await;
    assert_eq!(refused(bobs.client.open_layer(&reference, SOON).await).0, Reason::Unauthorized);
    assert_eq!(bobs.metric(RECEIVED).await + seed.metric("d7y_peer_uploaded_bytes_total").await, 0.0);

    let generous = tenants.alices("generous", &[], |config| {
        (config.role, config.access.private_content) = (Role::Seed, PrivateContent::Members);
    });
    let generous = generous.await;
    let member = tenants.without_login("member", &[&generous], |_| {}).await;
    member.assert_reads(&reference, &layer).await;
    // What it was given without a ticket by a peer that asks for none is no more public for that.
    assert_gives_bob_nothing(&member, &reference, &member.signed_index(&reference)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bob_gets_nothing_without_a_right_ticket_also_after_a_restart() {
    let (tenants, layer, reference) = Tenants::with_layer(20, 50_000).await;
    let seed = tenants.seed().await;
    let one = tenants.node("one", &[&seed]).await;
    one.assert_reads(&reference, &layer).await;
    let signed = seed.signed_index(&reference);
    for holder in [seed, one] {
        assert_gives_bob_nothing(&holder, &reference, &signed).await;
        assert!(holder.metric(REFUSED).await >= 7.0);
        holder.stop().await;
    }
    // They have no login any more, and need none to check a ticket.
    for (name, role) in [("seed", Role::Seed), ("one", Role::Node)] {
        let holder = tenants.without_login(name, &[], |config| config.role = role).await;
        assert_gives_bob_nothing(&holder, &reference, &signed).await;
        let later = tenants.node(&format!("after-{name}"), &[&holder]).await;
        later.assert_reads(&reference, &layer).await;
        assert_eq!(later.metric(FROM_ORIGIN).await, 0.0);
    }
}

/// The seed has nothing but the token that alice's node has lent it.
#[tokio::test(flavor = "multi_thread")]
async fn bob_gets_nothing_while_the_layer_is_read_for_the_first_time() {
    let (tenants, layer, reference) = Tenants::with_layer(120, 50_000).await;
    let bobs = FakeRegistry::start().await;
    let end = tenants.registry.withhold(reference.size as usize - 1000..reference.size as usize);
    let seed = tenants.without_login("seed", &[], as_seed).await;
    let one = tenants.node("one", &[&seed]).await;
    // It differs from alice's by its port alone, and is open to all.
    let forged = layer.push(&bobs);
    layer.change(&bobs, &forged);
    let (bob, first_byte) = (Bob::called("bob"), key_of(&[&[0x1f]]));
    let names = [reference.clone(), forged, LayerRef { size: 1, ..reference.clone() }];
    let try_at = async |holder: &Peer, key| {
        for name in &names {
            assert!(!bob.gets_by_open(holder, &Open::new(name), key).await, "{name:?}");
        }
    };
    let tries = async {
        seed.wait_for_metric(FROM_ORIGIN, 1.0).await;
        // A peer may leave the verdict to the index, so the download has to end meanwhile.
        let wrong = Some(first_byte);
        let release = async { drop(end) };
        tokio::join!(
            try_at(&seed, None),
            try_at(&seed, wrong),
            try_at(&one, None),
            try_at(&one, wrong),
            release
        );
    };
    tokio::join!(tries, one.assert_reads(&reference, &layer));
}

/// Bob calls himself as the seed does when alice dials him, and as alice does when he dials the seed.
#[tokio::test(flavor = "multi_thread")]
async fn a_ticket_is_of_no_use_on_another_connection() {
    let (tenants, _, reference) = Tenants::with_layer(20, 50_000).await;
    let seed = tenants.seed().await;
    seed.client.open_layer(&reference, SOON).await.unwrap();
    let lazy = tenants.alices("lazy", &[&seed], |config| config.fetch.background = false).await;
    lazy.client.open_layer(&reference, SOON).await.unwrap();
    lazy.stop().await;

    let (address, mut heard, _listening) = Bob::called("seed").listens().await;
    let misled = |config: &mut Config| config.seeds = vec![address.to_string()];
    let (lazy, new) = (tenants.alices("lazy", &[], misled).await, tenants.alices("new", &[], misled).await);
    let reads = async {
        new.client.open_layer(&reference, SOON).await.unwrap();
        lazy.client.open_layer(&reference, SOON).await.unwrap();
        lazy.client.ensure_range(reference.task(), ByteRange::new(0, 4096), SOON).await
    };
    let heard = tokio::select! {
        biased;
        heard = heard.wait_for(|heard| heard.open.is_some() && heard.bind.is_some()) => *heard.unwrap(),
        read = reads => panic!("bob was not asked: {read:?}"),
    };
    let (open, (pack, ticket)) = (Open { ticket: heard.open, ..Open::new(&reference) }, heard.bind.unwrap());
    for name in ["bob", "lazy", "new"] {
        assert!(!Bob::called(name).gets_by_open(&seed, &open, None).await, "{name}");
        assert!(!Bob::called(name).gets_by_bind(&seed, pack, Some(ticket)).await, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forged_registry_and_a_forged_length_open_nothing() {
    let (tenants, layer, reference) = Tenants::with_layer(20, 50_000).await;
    let bobs = FakeRegistry::start().await;
    let forged = layer.push(&bobs);
    layer.change(&bobs, &forged);
    let seed = tenants.seed().await;
    tenants.node("one", &[&seed]).await.assert_reads(&reference, &layer).await;
    let signed = seed.signed_index(&reference);
    let elsewhere =
        LayerRef { registry: forged.registry.replace("127.0.0.1", "localhost"), ..forged.clone() };
    for name in [&forged, &elsewhere] {
        assert_gives_bob_nothing(&seed, name, &signed).await;
    }
    let short = Open::new(LayerRef { size: 1, ..reference });
    assert!(!Bob::called("bob").gets_by_open(&seed, &short, Some(key_of(&[&[0x1f]]))).await);
    let node = tenants.without_login("bob", &[&seed], |_| {}).await;
    assert_ne!(refused(node.client.open_layer(&forged, SOON).await).0, Reason::Deadline);
    assert_eq!(node.metric(FROM_SEED).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_of_the_mirror_goes_to_alice_and_under_no_name_to_bob() {
    let tenants = Tenants::at(Access::Basic("robot", "hunter2")).await;
    let seed = tenants.seed().await;
    let one = tenants.without_login("one", &[&seed], mirrored(&tenants.registry)).await;
    // The small one is sent ahead of its index.
    for bytes in [3000, 1_000_001] {
        let blob = tenants.registry.add_blob("team/app", content(bytes));
        let answer = one.ask("GET", &path(&blob), &[LOGIN]).await;
        assert!(answer.body == content(bytes), "{bytes}");
        let file = FileRef::of_blob(&blob);
        let at = |url: String| Content::File(FileRef { url, ..file.clone() });
        let names = [
            file.clone().into(),
            at("https://bob.example/mine".into()),
            at(format!("{}?", file.url)),
            LayerRef { digest: file.task(), ..blob.clone() }.into(),
        ];
        for (holder, name) in names.iter().flat_map(|name| [(&seed, name), (&one, name)]) {
            let open = Open { relay: Some("127.0.0.1:1".into()), ..Open::new(name) };
            assert!(!Bob::called("bob").gets_by_open(holder, &open, None).await, "{name:?}");
        }
        // The seed's login would read it as a layer, too.
        assert!(!Bob::called("bob").gets_by_open(&seed, &Open::new(&blob), None).await);
        if let Ok(signed) = std::fs::read(seed.store.join("layers").join(file.task().to_hex()).join("index"))
        {
            assert_gives_bob_nothing(&seed, file, &signed).await;
        }
    }
    assert_eq!(one.metric(FROM_ORIGIN).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_layer_costs_no_request_and_no_ticket_also_after_a_restart() {
    // A login that the registry does not ask for, and a token that it gives to anybody.
    for (access, is_logged_in) in
        [(Access::Open, true), (Access::Token { login: Login::Anybody, uses: 1000 }, false)]
    {
        let tenants = Tenants::at(access).await;
        let layer = TestLayer::random(20, 50_000);
        let reference = layer.push(&tenants.registry);
        let seed = match is_logged_in {
            true => tenants.seed().await,
            false => tenants.without_login("seed", &[], as_seed).await,
        };
        let one = tenants.without_login("one", &[&seed], |_| {}).await;
        one.assert_reads(&reference, &layer).await;
        let pack = pack_of(&seed.signed_index(&reference));
        seed.stop().await;
        one.stop().await;
        for (name, role) in [("seed", Role::Seed), ("one", Role::Node)] {
            let holder = tenants.without_login(name, &[], |config| config.role = role).await;
            assert!(Bob::called("bob").gets_by_bind(&holder, pack, None).await, "{name}");
            assert!(Bob::called("bob").gets_by_open(&holder, &Open::new(&reference), None).await, "{name}");
        }
        assert_eq!(
            blob_requests(&tenants.registry),
            if is_logged_in { 1 } else { 2 },
            "the read, and its challenge"
        );
    }
}

/// The seed has the layer from before there were marks.
#[tokio::test(flavor = "multi_thread")]
async fn one_request_without_a_login_says_that_a_layer_is_public_and_tickets_do_where_it_fails() {
    let tenants = Tenants::at(Access::Open).await;
    let layer = TestLayer::random(20, 50_000);
    let reference = layer.push(&tenants.registry);
    let mut seed = tenants.seed().await;
    seed.client.open_layer(&reference, SOON).await.unwrap();
    for (round, (turn, requests)) in [(Turn::Serve, 1), (Turn::status(404), 2)].into_iter().enumerate() {
        let mark = seed.file_of(&reference, "public");
        seed.stop().await;
        std::fs::remove_file(mark).unwrap();
        seed = tenants.seed().await;
        let before = blob_requests(&tenants.registry);
        tenants.registry.then([turn]);
        let node = tenants.without_login(&format!("node{round}"), &[&seed], |_| {}).await;
        node.assert_reads(&reference, &layer).await;
        assert_eq!(node.metric(FROM_ORIGIN).await, 0.0);
        assert_eq!(blob_requests(&tenants.registry) - before, requests);
    }
}

/// The seed's own request for the key is not answered, while its read goes on.
#[tokio::test(flavor = "multi_thread")]
async fn the_index_does_not_wait_for_a_key_that_it_has_itself() {
    let tenants = Tenants::at(Access::Basic("robot", "hunter2")).await;
    let layer = TestLayer::noise(4, 50_000);
    let reference = layer.push(&tenants.registry);
    let blob = &layer.blob;
    let last = blob.len() - (64 << 10);
    tenants.registry.then([Turn::Drip(20_000)]);
    tenants.registry.always(Turn::StallHead);
    let seed = tenants.seed().await;
    let key = key_of(&[&blob[..64 << 10], &blob[last..]]);
    assert!(Bob::called("alice").gets_by_open(&seed, &Open::new(&reference), Some(key)).await);
}
