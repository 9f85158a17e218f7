//! The commands name a missing scheduler as the cause of what they cannot show.

use tokio::io::{AsyncBufReadExt, BufReader};

use super::*;

const NO_SCHEDULER: &str = "no scheduler is connected";

fn ask(manager: SocketAddr, token: &str, line: &str) -> Ended {
    d7y_with(&[("D7Y_MANAGER", &*manager.to_string()), ("D7Y_TOKEN", token)], line.split(' '))
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_list_names_the_cause_and_succeeds() {
    let site = Site::alone().await;
    let made = post(site.rest, "personal-access-tokens", r#"{"name":"lists"}"#).await;
    let d7y = |line: &str| ask(site.rest, made["token"].as_str().unwrap(), line);
    for list in ["peer ls", "peer offline", "live peers", "live throughput"] {
        let ended = d7y(&format!("{list} -o json"));
        assert!(ended.code == Some(0) && ended.stdout.trim() == "[]", "{list}: {ended:?}");
        assert!(ended.stderr.contains(NO_SCHEDULER), "{list}: {ended:?}");
    }

    site.populate("").await;
    site.wait("peers", |peers| peers[0].is_object()).await;
    let ended = d7y("peer ls");
    assert!(ended.stdout.contains("node-") && !ended.stderr.contains("incomplete"), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn incomplete_list_of_several_pages_names_the_cause_once() {
    let listener = tokio::net::TcpListener::bind(ANY_PORT).await.unwrap();
    let manager = listener.local_addr().unwrap();
    tokio::spawn(async move {
        for rows in [500, 1] {
            let (mut stream, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            let page = vec![0_u8; rows];
            let reply = format!("HTTP/1.0 200 OK\r\nX-Incomplete: {NO_SCHEDULER}\r\n\r\n{page:?}");
            stream.write_all(reply.as_bytes()).await.unwrap();
        }
    });
    let ended = ask(manager, "token", "peer offline -o json");
    assert_eq!(serde_json::from_str::<Vec<u8>>(&ended.stdout).unwrap().len(), 501, "{ended:?}");
    assert_eq!(ended.stderr.matches(NO_SCHEDULER).count(), 1, "{ended:?}");
}
