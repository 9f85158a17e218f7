//! `HoldFiles`: keeps the files of a pod's volume in the cache for as long as its mount runs.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytesize::ByteSize;
use d7y_peer_client::Answer;
use d7y_peer_engine::access::user::Requester;
use d7y_proto::file_from_wire;
use d7y_proto::local::{CacheRoom, HoldFiles, Reason, response};
use d7y_store::Room;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

use crate::endpoints::answers::{Answered, done, failed, invalid};
use crate::endpoints::get;
use crate::services::Services;

pub async fn room(services: &Services) -> Answered {
    let cache = services.engine.cache.clone();
    let Room { bytes, .. } = tokio::task::spawn_blocking(move || cache.room_for_files()).await?;
    Ok(Answer::of(response::Kind::CacheRoom(CacheRoom { bytes })))
}

pub async fn hold(services: &Arc<Services>, wanted: HoldFiles, socket: Option<OwnedFd>) -> Answered {
    let socket = socket.map(std::os::unix::net::UnixStream::from);
    let socket = socket
        .and_then(|socket| socket.set_nonblocking(true).and_then(|()| UnixStream::from_std(socket)).ok());
    let mut socket = socket.ok_or_else(|| invalid("the request to hold files has no socket attached"))?;
    let mut files = HashMap::new();
    for file in wanted.files {
        // A blob's check asks its registry, which may be down when a hold is renewed. A hold gives out no bytes.
        let blob = file.file.clone().and_then(|file| file_from_wire(file).ok());
        let file = match blob.filter(|file| wanted.is_in_use && file.blob().is_some()) {
            Some(blob) => blob,
            None => match get::resolve(services, file, Requester::Pod).await {
                Ok(resolved) => resolved.file,
                Err(_) if wanted.is_in_use => continue,
                Err(failure) => return Err(failure.into()),
            },
        };
        files.insert(file.task(), file.version.bytes.unwrap_or_default());
    }
    let (cache, bytes) =
        (services.engine.cache.clone(), files.values().copied().fold(0, u64::saturating_add));
    let holding =
        move || if wanted.is_in_use { Ok(cache.hold(&files)) } else { cache.hold_if_fitting(&files) };
    let hold = tokio::task::spawn_blocking(holding).await?;
    let hold = hold.map_err(|room| failed(Reason::NotTaken, lack_of_room(bytes, room)))?;
    services.tasks.background("hold the files of a volume", async move {
        // The caller sends nothing, so the read ends when it closes the socket.
        let _ = socket.read_u8().await;
        drop(hold);
    });
    Ok(done())
}

fn lack_of_room(bytes: u64, room: Room) -> String {
    let remedy = room.bound.remedy();
    let [needed, free] = [bytes, room.bytes].map(|bytes| ByteSize(bytes).display().si());
    format!(
        "the model does not fit: it has {needed}, and this node's cache has room for {free} beside its images and other \
         volumes; {remedy}, or select fewer files with the attribute include"
    )
}
