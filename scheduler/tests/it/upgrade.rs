//! A peer of release 75fd835 in a session with this scheduler.

use d7y_proto::scheduler::scheduler_message::Message as Heard;
use d7y_proto::scheduler::{Announce, OpenTask, Role, SchedulerMessage};
use tokio_stream::StreamExt;
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::Endpoint;
use tonic_prost::ProstCodec;

use crate::cluster::{Cluster, PATIENCE, TASK};

/// The members of the oneof in `PeerMessage` that the test sends.
#[derive(prost::Message)]
struct OldPeerMessage {
    #[prost(message, optional, tag = "1")]
    announce: Option<Announce>,
    #[prost(message, optional, tag = "2")]
    open: Option<OpenTask>,
    #[prost(message, optional, tag = "7")]
    heartbeat: Option<OldHeartbeat>,
}

#[derive(prost::Message)]
struct OldHeartbeat {
    #[prost(uint64, tag = "2")]
    upload_bytes_total: u64,
}

#[tokio::test]
async fn session_survives_a_heartbeat_of_75fd835() {
    let cluster = Cluster::start().await;
    let (peer_id, address) = ("old".to_owned(), "0.0.0.0:4000".to_owned());
    let announce = Announce { peer_id, address, role: Role::Node.into(), ..Announce::default() };
    let messages = [
        OldPeerMessage { announce: Some(announce), ..Default::default() },
        OldPeerMessage {
            heartbeat: Some(OldHeartbeat { upload_bytes_total: 1 << 20 }),
            ..Default::default()
        },
        OldPeerMessage { open: Some(OpenTask { task: TASK.to_vec() }), ..Default::default() },
    ];
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.addresses.server)).unwrap();
    let mut client = Grpc::new(endpoint.connect().await.unwrap());
    client.ready().await.unwrap();
    let request = Request::new(tokio_stream::iter(messages).chain(tokio_stream::pending()));
    let path = "/d7y.scheduler.v1.Scheduler/Session".parse().unwrap();
    let codec = ProstCodec::<OldPeerMessage, SchedulerMessage>::default();
    let mut answers = client.streaming(request, path, codec).await.unwrap().into_inner();
    let assigned = async {
        while !matches!(answers.message().await.unwrap().unwrap().message, Some(Heard::Assignment(_))) {}
    };
    tokio::time::timeout(PATIENCE, assigned).await.unwrap();
}
