use std::process::Stdio;
use std::time::Duration;

use d7y_origin::{FileAccess, RangeUse, RegistryConfig};
use d7y_types::ByteRange;
use futures_util::StreamExt;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{
    LARGE, assert_fails, assert_guarded, assert_shared, assert_silent, find, get, origin, read, read_by,
    refusal, site, tell, without_peer,
};
use crate::endpoints::site::{Server, Site, server};
use crate::files::content;

/// `ftp.py`, and its `HOST:PORT`.
async fn pyftpdlib(site: &Site, age: &str) -> (Server, String) {
    site.serve("home/m/large", content(LARGE - 1));
    let mut python = server("/usr/bin/python3");
    python.args(["-X", "utf8", "-c", include_str!("ftp.py"), age]).current_dir(site.path(""));
    let mut running = Server(python.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
    let port = BufReader::new(running.0.stdout.take().unwrap()).lines().next_line().await.unwrap();
    (running, format!("127.0.0.1:{}", port.expect("python3-pyftpdlib is installed")))
}

fn commands(site: &Site, name: &str) -> Vec<String> {
    let log = std::fs::read_to_string(site.path("ftp.log")).unwrap();
    log.lines().filter(|line| line.starts_with(name)).map(str::to_owned).collect()
}

/// The old one would send its data from a cloud's metadata.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_read_once_from_new_servers_and_old_ones() {
    for (age, listing) in [("new", 0), ("old", 6)] {
        let site = site().await;
        let (_server, host) = pyftpdlib(&site, age).await;
        let peers = site.swarm(|config| config.origin.registries = vec![RegistryConfig::new(&host)]).await;
        assert_shared(&site, &peers, &format!("ftp://{host}/m")).await;
        // The seed's download, and two samples for each node.
        assert_eq!((commands(&site, "RETR m/large").len(), commands(&site, "LIST").len()), (5, listing));
        // The size and the date stay.
        let change = "cp -p www/m/.hidden old; printf up > www/m/.hidden; touch -r old www/m/.hidden";
        let get = format!("{change}; d7y get --peer one.yaml ftp://{host}/m/.hidden -o -");
        assert_eq!(site.sh(None, &get).await, "up");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_is_spoken_either_way_and_only_to_a_server_that_is_trusted() {
    for scheme in ["ftpes", "ftps"] {
        let site = site().await;
        let (_server, host) = pyftpdlib(&site, scheme).await;
        assert_fails(get(&origin(|_| {}), &format!("{scheme}://{host}/m/large")).await, "TLS failed");
        assert_eq!(commands(&site, "USER"), [""; 0]);
        let trusted = RegistryConfig { ca_file: Some(site.path("origin.crt")), ..RegistryConfig::new(&host) };
        let peers = site.swarm(|config| config.origin.registries = vec![trusted.clone()]).await;
        let told = json!({"registries": [{"host": host, "caFile": site.path("origin.crt")}]});
        ["one", "two"].iter().for_each(|node| tell(&site, node, &told));
        assert_shared(&site, &peers, &format!("{scheme}://{host}/m")).await;
    }
    let site = site().await;
    let (_server, host) = pyftpdlib(&site, "new").await;
    assert_fails(get(&origin(|_| {}), &format!("ftpes://{host}/m/large")).await, "does not support TLS");
    assert_eq!(commands(&site, "USER"), [""; 0]);
}

/// Until then it may be a certificate that is not trusted.
#[tokio::test(flavor = "multi_thread")]
async fn a_handshake_that_is_cut_is_tried_again_once_one_has_worked() {
    let site = site().await;
    let (_server, host) = pyftpdlib(&site, "ftpes").await;
    let trusted = RegistryConfig { ca_file: Some(site.path("origin.crt")), ..RegistryConfig::new(&host) };
    let (origin, url) =
        (origin(|config| config.registries = vec![trusted]), format!("ftpes://{host}/m/large"));
    std::fs::write(site.path("cut-control"), "").unwrap();
    assert_fails(find(&origin, &url).await, "TLS failed");
    let file = find(&origin, &url).await.unwrap();
    for sign in ["cut-control", "cut-data"].map(|name| site.path(name)) {
        std::fs::write(&sign, "").unwrap();
        assert!(
            read(&origin, &file, &FileAccess::default()).await.unwrap() == content(LARGE) && !sign.exists()
        );
    }
}

/// Each of 99,000 short names would become a URL of 5 KB.
#[tokio::test(flavor = "multi_thread")]
async fn a_listing_in_a_deep_directory_costs_bounded_memory() {
    let site = site().await;
    let (_server, host) = pyftpdlib(&site, "new").await;
    without_peer(&site, &json!({}));
    let deep = format!("{}/", "%2B".repeat(250)).repeat(7);
    let script =
        format!("ulimit -d 300000; d7y get --peer alone.yaml ftp://{host}/wide/{deep} -o out 2>&1 || true");
    let said = site.sh(None, &script).await;
    assert!(said.contains("URLs of its entries"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_opens_its_own_files_and_stays_with_its_node() {
    let site = site().await;
    let (_server, host) = pyftpdlib(&site, "new").await;
    let peers = site.swarm(|config| config.origin.registries = vec![RegistryConfig::new(&host)]).await;
    let script = format!(
        "d7y get --peer one.yaml --disable-back-to-source ftp://me:s3cret@{host}/m/; diff -r m www/home/m"
    );
    site.sh(None, &script).await;
    assert_eq!((read_by(&peers).await, commands(&site, "USER anonymous").len()), ([0, LARGE - 1, 0], 0));
    for (url, words) in [
        ("me:wrong@HOST/m/large", "the login with 530"),
        ("HOST/none", "check the path"),
        ("HOST/m", "use -r"),
    ] {
        let said = refusal(&site, &format!("ftp://{}", url.replace("HOST", &host))).await;
        assert!(said.contains(words), "{url}: {said}");
    }
    let script = format!("get ftp://me:s3cret@{host}/m/large; get ftp://me:s3cret2@{host}/m/large && exit 1");
    // The second is how `me:s3cret` stands in a header.
    assert_silent(&site, &script, "s3cret|bWU6czNjcmV0").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_that_is_cut_goes_on_where_it_stood() {
    let site = site().await;
    let ((_server, host), origin) = (pyftpdlib(&site, "new").await, origin(|_| {}));
    for name in ["cut", "cut-without-rest", "cut-with-rest-refused"] {
        let file = site.serve(name, content(300_000));
        assert!(get(&origin, &format!("ftp://{host}/{name}")).await.unwrap() == file, "{name}");
    }
    // One that is refused is asked twice.
    assert_eq!(commands(&site, "REST"), ["REST 100000"; 5]);
    let (file, access) =
        (find(&origin, &format!("ftp://{host}//m/large")).await.unwrap(), FileAccess::default());
    let part = origin.read_file_range(&file, &access, ByteRange::new(7, 70_000));
    assert!(part.await.unwrap() == content(LARGE)[7..70_007]);
    // While it is read, and before.
    let mut stream = origin.download_file(&file, &access, 0, RangeUse::default()).unwrap();
    stream.next().await.unwrap().unwrap();
    site.sh(None, "touch -d 2001-01-01 www/m/large").await;
    let ended = loop {
        if let failed @ Err(_) = stream.next().await.unwrap() {
            break failed;
        }
    };
    assert_fails(ended, "has changed; request it again");
    assert_fails(read(&origin, &file, &access).await, "has changed; request it again");
    assert_eq!(commands(&site, "RETR /m/large").len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_a_server_nor_a_name_leads_astray() {
    let site = site().await;
    let ((_server, host), origin) = (pyftpdlib(&site, "new").await, origin(|_| {}));
    site.serve("bounce", content(9));
    for (name, words) in [
        ("bounce", "is below 1024"),
        ("endless", "is not valid FTP"),
        ("m/large%0D%0ADELE%20m/large", "no control character"),
    ] {
        assert_fails(get(&origin, &format!("ftp://{host}/{name}")).await, words);
    }
    assert_eq!(commands(&site, "DELE"), [""; 0]);
    site.sh(None, "ln -s . www/m/circle").await;
    let _node = site.peer("one", &[], |_| {}).await;
    assert!(refusal(&site, &format!("ftp://{host}/m/")).await.contains("loop of symbolic links"));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_slashes_alone_are_the_root_of_the_server() {
    let site = site().await;
    let (_server, host) = pyftpdlib(&site, "new").await;
    without_peer(&site, &json!({}));
    site.sh(None, &format!("d7y get --peer alone.yaml ftp://{host}// -o all; diff -r all www")).await;
    assert_eq!(commands(&site, "CWD")[0], "CWD /");
    assert_eq!(commands(&site, "RETR /m/large").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_mounted_and_no_earlier_version_is_given() {
    let site = site().await;
    let (mut server, host) = pyftpdlib(&site, "new").await;
    let _node = site
        .peer("one", &[], |config| config.origin.retry.initial_delay = Duration::from_millis(1).into())
        .await;
    let url = format!("--disable-back-to-source ftp://{host}/m/large");
    site.sh(None, &format!("d7y get --peer one.yaml {url}; cmp large www/m/large")).await;
    server.0.kill().await.unwrap();
    let said = refusal(&site, &url).await;
    assert!(said.contains("cannot be reached"), "{said}");
    let said = site.sh(None, &format!("! d7y mount --peer one.yaml ftp://{host}/m/ mounted 2>&1")).await;
    assert!(said.contains("two versions could mix"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_behind_a_login_is_given_to_no_member_by_its_name() {
    let site = site().await;
    let (_server, host) = pyftpdlib(&site, "new").await;
    let one =
        site.peer("one", &[], |config| config.origin.registries = vec![RegistryConfig::new(&host)]).await;
    let get = "d7y get --peer one.yaml --disable-back-to-source -o got";
    site.sh(None, &format!("{get} ftp://me:s3cret@{host}/m/large; {get} ftp://{host}/m/large")).await;
    assert_guarded(&one).await;
}
