//! The effect of the manager's grants on the check of tickets.

use d7y_image::Samples;
use d7y_origin::testing::{Access, Ending};
use d7y_origin::{Login, Origin};
use d7y_proto::scheduler::PullGrant;
use d7y_transfer::Open;

use super::*;
use crate::mirror::write_login;
use crate::rig::loopback_origin;
use crate::seekable::nydus::Builder;
use crate::tickets::{Bob, key_of};

#[tokio::test(flavor = "multi_thread")]
async fn no_ticket_opens_a_seekable_layer_while_a_node_could_choose_its_key() {
    let Some(builder) = Builder::find() else { return };
    let site =
        Site::with(FakeRegistry::start_with(Access::Basic("robot", "hunter2"), Ending::Orderly).await).await;
    let (bootstrap, login) =
        (builder.usual(&site.registry).bootstrap, write_login(&site.cluster, &site.registry));
    let seed = site.join("seed", Role::Seed, |config| config.origin.docker_config = Some(login)).await;
    seed.client.open_layer(&bootstrap, SOON).await.unwrap();

    let password = Login::Password { user: "robot".into(), password: "hunter2".into() };
    let origin = Origin::new(loopback_origin()).unwrap().logged_in(&site.registry.host(), password);
    let mut parts = Vec::new();
    for part in Samples::key_parts(bootstrap.size) {
        parts.push(origin.read_sized_part(&bootstrap, part).await.unwrap());
    }
    let key = key_of(&parts.iter().map(|part| &part[..]).collect::<Vec<_>>());

    for (name, is_of_node) in [("of-manager", false), ("of-node", true)] {
        let grant = PullGrant {
            registry: site.registry.host(),
            repository: "app".into(),
            authorization: "Bearer ".into(),
            lives_ms: 300_000,
            manager_grant: name.into(),
            is_of_node,
        };
        site.finish(&PreheatRequest { grant: Some(grant), ..job(name, &[&site.layer(1)], &["seed"]) }).await;
        let is_given = Bob::called("alice").gets_by_open(&seed, &Open::new(&bootstrap), Some(key)).await;
        assert_eq!(is_given, !is_of_node, "{name}");
    }
}
