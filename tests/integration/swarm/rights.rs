//! The table of docs/explanation/security.md, cell by cell.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d7y_identity::{ClusterConfig, ClusterFile, Component, Host, HostKey, Identity, channel};
use d7y_peer::Role;
use d7y_proto::manager::hosts_client::HostsClient;
use d7y_proto::manager::manager_client::ManagerClient;
use d7y_proto::manager::revoke_request::What;
use d7y_proto::manager::{
    DiscoverRequest, Kind, ListRequest, MemberMessage, Register, RevokeRequest, TokenRequest, member_message,
};
use d7y_proto::observe::observation_client::ObservationClient;
use d7y_proto::observe::{InspectRequest, LocateRequest, SurveyRequest};
use d7y_proto::scheduler::placement_client::PlacementClient;
use d7y_proto::scheduler::{self as wire, PreheatRequest};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::SOON;
use crate::joined::{to, token_for};
use crate::liars::{Session, announce};
use crate::managed::Site;
use crate::rig::{in_cluster, until};

const DOCUMENT: &str = include_str!("../../../docs/explanation/security.md");

struct Ports {
    peer: SocketAddr,
    scheduler: SocketAddr,
    manager: SocketAddr,
}

fn who(column: &str, directory: &Path) -> Identity {
    let components: &[_] = match column {
        "joined node" | "expired" | "revoked" => {
            let config = ClusterConfig { secret_file: directory.join(column), ..ClusterConfig::default() };
            return Identity::open(&config, column, &[], std::net::Ipv4Addr::LOCALHOST.into()).unwrap();
        }
        "no certificate" => return Identity::unencrypted("nobody"),
        "peer" | "other cluster" => &[Component::Peer],
        "seed" => &[Component::Peer, Component::Seed],
        "scheduler" => &[Component::Scheduler],
        "manager" => &[Component::Manager],
        _ => panic!("who is {column:?}?"),
    };
    let mut config = in_cluster();
    if column == "other cluster" {
        config = ClusterConfig { secret_file: directory.join("other"), ..ClusterConfig::default() };
        std::fs::write(&config.secret_file, "77".repeat(32)).unwrap();
    }
    Identity::open(&config, column, components, std::net::Ipv4Addr::LOCALHOST.into()).unwrap()
}

/// Writes the files of hosts that have joined. Those that do not count were seed and scheduler.
async fn join(directory: &Path, ports: &Ports) {
    let manager = who("manager", directory);
    let mut hosts = HostsClient::new(to(ports.manager, &manager, Component::Manager).await);
    for (column, roles) in [("joined node", &["node"][..]), ("revoked", &["seed", "scheduler"])] {
        let roles = roles.iter().map(ToString::to_string).collect();
        let token =
            hosts.make_token(TokenRequest { roles, ..token_for("") }).await.unwrap().into_inner().token;
        let (token, name) = (token.parse().unwrap(), column.replace(' ', "-"));
        let file = d7y_identity::join(&ports.manager.to_string(), &token, &name, HostKey::generate()).await;
        std::fs::write(directory.join(column), file.unwrap().expose()).unwrap();
    }
    let revoked = who("revoked", directory);
    for what in ["pieces of layers and files", "a session as a node"] {
        assert!(asks(what, &revoked, ports).await, "before it is revoked");
    }
    hosts.revoke(RevokeRequest { what: Some(What::Host("revoked".into())) }).await.unwrap();
    for what in ["pieces of layers and files", "a session as a node"] {
        until("all have heard of it", async || !asks(what, &revoked, ports).await).await;
    }
    let (key, now) =
        (HostKey::generate(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() * 1000);
    let all = [Component::Seed, Component::Peer, Component::Scheduler];
    let membership = manager
        .issue(
            key.public(),
            d7y_identity::HostTerms { name: "expired", components: &all, cluster: None },
            now - 7_200_000..now - 3_600_000,
        )
        .unwrap()
        .membership;
    let file =
        ClusterFile { secrets: Vec::new(), host: Some(Host { key, membership }), index_keys: Vec::new() };
    std::fs::write(directory.join("expired"), file.expose()).unwrap();
}

/// Whether it was heard, whatever was said to it.
async fn asks(what: &str, me: &Identity, ports: &Ports) -> bool {
    let to = async |address: SocketAddr, component| {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let endpoint = endpoint.timeout(Duration::from_secs(10));
        channel(&endpoint, me, component).await.ok()
    };
    let session = async |role: wire::Role| {
        let channel = to(ports.scheduler, Component::Scheduler).await?;
        let made_up = format!("{} as {}", me.name(), role.as_str_name()).replace(' ', "-");
        Some(session(channel, if me.membership().is_some() { me.name() } else { &made_up }, role).await)
    };
    let register = async |kind: Kind| {
        let channel = to(ports.manager, Component::Manager).await?;
        Some(register(channel, me.name(), kind).await)
    };
    let answer = match what {
        "pieces of layers and files" => return d7y_transfer::identify(ports.peer, me, SOON).await.is_ok(),
        "a session as a node" => session(wire::Role::Node).await,
        "a session as a seed" => session(wire::Role::Seed).await,
        "a preheat on peers" => {
            let Some(channel) = to(ports.scheduler, Component::Scheduler).await else { return false };
            Some(PlacementClient::new(channel).preheat(PreheatRequest::default()).await.map(drop))
        }
        "what peers hold and have started" => {
            let Some(channel) = to(ports.scheduler, Component::Scheduler).await else { return false };
            let mut client = ObservationClient::new(channel);
            return client.survey(SurveyRequest {}).await.is_ok()
                || client.locate(LocateRequest::default()).await.is_ok()
                || client
                    .inspect(InspectRequest::default())
                    .await
                    .is_err_and(|status| status.code() == Code::NotFound);
        }
        "where scheduler and seeds are" => {
            let Some(channel) = to(ports.manager, Component::Manager).await else { return false };
            Some(ManagerClient::new(channel).discover(DiscoverRequest::default()).await.map(drop))
        }
        "to be known as a seed" => register(Kind::Seed).await,
        "to be known as a scheduler" => register(Kind::Scheduler).await,
        "a join token, the list of hosts, a revocation" => {
            let Some(channel) = to(ports.manager, Component::Manager).await else { return false };
            let mut client = HostsClient::new(channel);
            return client.make_token(token_for("node")).await.is_ok()
                || client.list(ListRequest {}).await.is_ok()
                || client
                    .revoke(RevokeRequest::default())
                    .await
                    .is_err_and(|status| status.code() == Code::InvalidArgument);
        }
        _ => panic!("how does one ask for {what:?}?"),
    };
    match answer {
        Some(Ok(())) => true,
        Some(Err(status)) => status.code() == Code::InvalidArgument,
        None => false,
    }
}

pub async fn session(channel: Channel, name: &str, role: wire::Role) -> Result<(), Status> {
    let announce = wire::Announce { incarnation: "1".into(), ..announce(name, role, "127.0.0.1:1") };
    Session::open(channel, announce).await.map(drop)
}

pub async fn register(channel: Channel, name: &str, kind: Kind) -> Result<(), Status> {
    let register = Register {
        kind: kind.into(),
        name: name.to_owned(),
        address: "127.0.0.1:1".to_owned(),
        ..Register::default()
    };
    let message = MemberMessage { message: Some(member_message::Message::Register(register)) };
    let answer = ManagerClient::new(channel).keep_alive(tokio_stream::once(message)).await?;
    answer.into_inner().message().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_may_ask_what_the_table_says() {
    let site = Site::new().await;
    let peer = site.join("node", Role::Node).await;
    let (scheduler, manager) = (site.scheduler.address, site.manager.grpc);
    let ports = Ports { peer: peer.running.transfer, scheduler, manager };
    let directory = tempfile::tempdir().unwrap();
    join(directory.path(), &ports).await;
    let cells = |line: &'static str| line.trim_matches('|').split('|').map(str::trim).collect::<Vec<_>>();
    let mut rows = DOCUMENT.lines().skip_while(|line| !line.starts_with("| Port |"));
    let columns = cells(rows.next().unwrap());
    let rows: Vec<_> = rows.skip(1).take_while(|line| line.starts_with('|')).map(cells).collect();
    assert_eq!(rows.len(), 9);
    for row in rows {
        for (column, cell) in columns.iter().zip(&row).skip(2) {
            let heard = asks(row[1], &who(column, directory.path()), &ports).await;
            assert_eq!(if heard { "yes" } else { "no" }, *cell, "{column} asks for {}", row[1]);
        }
    }
}
