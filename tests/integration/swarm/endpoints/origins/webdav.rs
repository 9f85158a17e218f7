//! A server of WebDAV is one of HTTP, as long as it answers a GET of a directory with links.

use d7y_origin::RegistryConfig;

use super::{ALL_BYTES, LARGE, read_by, refusal, site};

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_read_by_the_seed_and_with_a_login_by_each_node() {
    // rclone makes its ETags from dates, so small files are not shared.
    let small = ALL_BYTES - LARGE;
    for (flags, login, expected) in [
        ("", "", [LARGE, small, small]),
        ("--user me --pass s3cret", "me:s3cret@", [0, ALL_BYTES, ALL_BYTES]),
    ] {
        let site = site().await;
        site.sh(None, "find www -exec touch -d 2020-01-01 {} +").await;
        let Some((_dav, host)) = site.rclone(&format!("webdav www {flags}")).await else { return };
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
