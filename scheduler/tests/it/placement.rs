use d7y_proto::scheduler::placement_client::PlacementClient;
use d7y_proto::scheduler::scheduler_message::Message as Heard;
use d7y_proto::scheduler::{PreheatReport, PreheatRequest, PullGrant, Role};
use tokio::task::JoinSet;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic::{Code, Request};
use tonic_prost::ProstCodec;

use crate::cluster::{Cluster, TIMEOUT};

#[tokio::test]
async fn a_peer_that_joins_a_running_preheat_gets_its_grant() {
    let cluster = Cluster::start().await;
    let server = Endpoint::from_shared(format!("http://{}", cluster.addresses.server)).unwrap();
    let mut manager = PlacementClient::new(server.connect().await.unwrap());
    let grant = PullGrant {
        authorization: "Bearer ".into(),
        manager_grant: vec![1],
        lives_ms: 300_000,
        ..PullGrant::default()
    };
    let mut request = PreheatRequest { job: "1".into(), grant: Some(grant), ..PreheatRequest::default() };
    for name in ["first", "later"] {
        let mut peer = cluster.join(name, Role::Node).await;
        request.peers.push(name.into());
        manager.preheat(request.clone()).await.unwrap();
        let heard = peer.hear().await;
        assert!(matches!(&heard, Ok(Some(Heard::Grant(grant))) if grant.manager_grant == [1]), "{heard:?}");
    }
}

/// Each may be of 4 MiB, and would be kept for as long as whoever asks likes.
#[tokio::test]
async fn preheats_that_are_not_said_to_their_end_are_few() {
    const CONNECTIONS: usize = 12;
    const ON_EACH: usize = 16;
    let cluster = Cluster::start().await;
    let mut asked = JoinSet::new();
    for _ in 0..CONNECTIONS {
        let server = format!("http://{}", cluster.addresses.server);
        let channel = Endpoint::from_shared(server).unwrap().connect().await.unwrap();
        for _ in 0..ON_EACH {
            let mut client = Grpc::new(channel.clone());
            asked.spawn(async move {
                client.ready().await.unwrap();
                let unfinished = Request::new(tokio_stream::pending::<PreheatRequest>());
                let preheat = PathAndQuery::from_static("/d7y.scheduler.v1.Placement/Preheat");
                let codec = ProstCodec::<PreheatRequest, PreheatReport>::default();
                client.client_streaming(unfinished, preheat, codec).await.map(drop).unwrap_err().code()
            });
        }
    }
    let first = tokio::time::timeout(TIMEOUT, asked.join_next()).await.expect("nobody is refused");
    assert_eq!(first.unwrap().unwrap(), Code::ResourceExhausted);
}
