//! A server of WebDAV is one of HTTP, as long as it answers a GET of a directory with links.

use d7y_origin::RegistryConfig;

use super::{ALL_BYTES, read_by, refusal, site};
use crate::doors::site::{Server, server, tool};

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_read_by_the_seed_and_with_a_login_by_each_node() {
    let Some(rclone) = tool("rclone/bin/rclone") else { return };
    for (flags, login, expected) in
        [("", "", [ALL_BYTES, 0, 0]), ("--user me --pass s3cret", "me:s3cret@", [0, ALL_BYTES, ALL_BYTES])]
    {
        let site = site().await;
        let serve =
            format!("serve webdav www --addr 127.0.0.1:0 --log-file dav.log --config /dev/null {flags}");
        let _dav = Server(
            server(&rclone).args(serve.split_whitespace()).current_dir(site.path("")).spawn().unwrap(),
        );
        let host = site.sh(None, "until grep -Eosm1 '127.0.0.1:[0-9]+' dav.log; do sleep 0.05; done").await;
        let peers = site.swarm(|config| config.origin.registries = vec![RegistryConfig::new(&host)]).await;
        for node in ["one", "two"] {
            let get =
                format!("d7y get --peer {node}.yaml --disable-back-to-source -r http://{login}{host}/m/");
            site.sh(None, &format!("{get} -o {node}.out; diff -r {node}.out www/m")).await;
        }
        assert_eq!(read_by(&peers).await, expected);
        let said = refusal(&site, &format!("http://{host}/none")).await;
        assert!(said.contains(if login.is_empty() { "404" } else { "401" }), "{said}");
    }
}
