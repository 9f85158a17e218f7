use std::time::Duration;

use d7y_chassis::Secret;
use d7y_chassis::config::ByteSize;
use d7y_peer::{Config, ProxyRule, Role};
use futures_util::future::join_all;

use super::site::{Site, tool};
use crate::daemon::Scheduler;
use crate::files::content;
use crate::rig::{FROM_ORIGIN, fallback_after};

const MISS: &str = "200 d7y; fwd=miss; stored";
const HEDGED: &str = "d7y_peer_hedged_downloads_total";

fn decrypting(config: &mut Config) {
    config.proxy.decrypt = vec!["127.0.0.1".into()];
}

#[tokio::test(flavor = "multi_thread")]
async fn curl_wget_aria2_and_d7y_get_on_two_nodes_cost_the_origin_one_copy() {
    let site = Site::start().await;
    let [_seed, one, two] = site.swarm(|_| {}).await;
    for (name, bytes) in [("a.bin", 1), ("b.bin", 70_001), ("c.bin", 17 << 20)] {
        // Pieces of zeros lie nowhere, and buffers are used again.
        let mut file = content(bytes);
        file[bytes / 2..bytes / 4 * 3 + 1].fill(0);
        site.serve(name, file);
        let [curl, wget] =
            ["curl -fs", "wget -qO-"].map(|client| format!("{client} $HTTP/{name} | cmp - www/{name}"));
        tokio::join!(site.sh(Some(&one), &curl), site.sh(Some(&two), &wget));
        site.sh(Some(&two), &format!("aria2c -q -x4 -k1M $HTTP/{name}; cmp {name} www/{name}")).await;
        site.sh(None, &format!("d7y get --peer one.yaml $HTTP/{name} -o - | cmp - www/{name}")).await;
        assert_eq!(site.curl(&one, &format!("$HTTP/{name}")).await, "200 d7y; hit");
        assert_eq!(site.sent(name).await, bytes, "{name}");
    }
}

/// The seed is slow, so that all are at the same place of the file, also on a busy machine. It used to send four copies.
#[tokio::test(flavor = "multi_thread")]
async fn four_nodes_that_download_what_their_seed_has_take_it_from_each_other() {
    let (site, scheduler) = (Site::start().await, Scheduler::start().await);
    let bytes = site.serve("a.bin", content(16 << 20)).len() as f64;
    let slow = |config: &mut Config| (config.role, config.rates.upload) = (Role::Seed, ByteSize::mib(4));
    let seed = site.join(&scheduler, "seed", slow).await;
    let nodes = join_all(["a", "b", "c", "d"].map(|name| site.join(&scheduler, name, |_| {}))).await;
    let curl = |peer| site.sh(Some(peer), "curl -fs $HTTP/a.bin | cmp - www/a.bin");
    curl(&seed).await;
    join_all(nodes.iter().map(curl)).await;
    let copies = seed.metric("d7y_peer_uploaded_bytes_total").await / bytes;
    assert!((1.0..2.0).contains(&copies), "{copies}");
}

#[tokio::test(flavor = "multi_thread")]
async fn apt_on_two_nodes_costs_its_mirror_one_copy_of_a_package() {
    let site = Site::start().await;
    let package = site.serve("apt/a_1_all.deb", content(500_000));
    let list = r"printf 'Package: a\nVersion: 1\nArchitecture: all\nFilename: ./a_1_all.deb\nSize: 500000\nSHA256: %.64s\n'";
    site.sh(None, &format!(r#"{list} "$(sha256sum www/apt/*.deb)" > www/apt/Packages"#)).await;
    let [_seed, one, two] = site.swarm(|_| {}).await;
    let apt = r#"cd $(mktemp -dp .); mkdir -p etc/apt var/lib/apt/lists var/cache/apt; export APT_CONFIG=$PWD/conf
        echo "Dir \"$PWD\"; Dir::State::status \"/dev/null\";" > conf; echo "deb [trusted=yes] $HTTP/apt ./" > etc/apt/sources.list
        apt-get update; apt-get update; apt-get download a; cmp a_1_all.deb ../www/apt/a_1_all.deb"#;
    tokio::join!(site.sh(Some(&one), apt), site.sh(Some(&two), apt));
    assert_eq!(site.sent(".deb").await, package.len());
    let show = format!("{{ {apt}; }} >&2; apt-cache show a");
    assert_eq!(site.sh(Some(&one), &show).await, site.sh(None, &show).await, "as without the proxy");
}

#[tokio::test(flavor = "multi_thread")]
async fn pip_on_two_nodes_costs_its_index_one_copy_of_a_wheel_over_https() {
    let Some(_) = tool("python/bin/pip") else { return };
    let site = Site::start().await;
    site.serve("a-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: a\nVersion: 1\n".into());
    site.serve("a-1.dist-info/WHEEL", "Wheel-Version: 1.0\n".into());
    let wheel = "cd www; mkdir a; python -m zipfile -c a/a-1-py3-none-any.whl a-1.dist-info; cat a/* | wc -c";
    let bytes = site.sh(None, wheel).await;
    let [_seed, one, two] = site.swarm(decrypting).await;
    for (name, node) in [("one", &one), ("two", &two)] {
        let pip = format!(
            "pip download --disable-pip-version-check --cert ca -i $HTTPS -d {name}.out a; diff -r {name}.out www/a"
        );
        site.sh(Some(node), &format!("rm -rf .cache; d7y proxy ca --peer {name}.yaml > ca; {pip}")).await;
    }
    assert_eq!(site.sent(".whl").await.to_string(), bytes);
    let direct =
        "pip download --disable-pip-version-check --no-cache-dir --cert origin.crt -i $HTTPS -d direct a";
    site.sh(None, &format!("{direct}; diff -r direct one.out")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn https_is_decrypted_for_the_named_hosts_and_for_no_other() {
    let (site, node) = Site::with_node(decrypting).await;
    let file = site.serve("a.bin", content(2_000_000));
    assert_eq!(
        site.sh(None, "d7y proxy ca --peer node.yaml > ca; stat -c %a node/proxy-ca.key").await,
        "600"
    );
    node.stop().await;
    let node = site.peer("node", &[], decrypting).await;
    for (flag, protocol) in [("--http1.1", "HTTP/1.1"), ("--http2", "HTTP/2.0")] {
        site.curl(&node, &format!("--cacert ca {flag} $HTTPS/a.bin")).await;
        assert!(site.got() == file);
        let echo = site
            .sh(
                Some(&node),
                &format!("curl -s --cacert ca {flag} -H 'Cookie: a=1' -H 'Cookie: b=2' $HTTPS/echo"),
            )
            .await;
        assert_eq!(echo, format!("{protocol} {}|a=1; b=2|||", site.https));
        assert_eq!(
            site.curl(&node, &format!("--cacert ca {flag} -H 'Host: other.example' $HTTPS/a.bin")).await,
            "421"
        );
    }
    assert_eq!(site.sent("a.bin").await, file.len());
    let other = format!("--cacert origin.crt https://localhost:{}/a.bin", site.https.port());
    assert_eq!(site.curl(&node, &other).await, "200", "the origin's own certificate, and no word of ours");
    assert!(site.got() == file);
}

/// RFC 9113, section 6.8.
#[tokio::test(flavor = "multi_thread")]
async fn no_request_is_lost_when_an_origin_ends_its_connection_of_http2() {
    let (site, node) = Site::with_node(decrypting).await;
    site.sh(None, "d7y proxy ca --peer node.yaml > ca").await;
    for (flags, protocol) in [("", "HTTP/2.0"), ("-d a=1", "HTTP/1.1")] {
        let curl = format!("curl -s --cacert ca -Z --parallel-max 90 {flags} \"$HTTPS/brief[1-200]\"");
        assert_eq!(site.sh(Some(&node), &curl).await, protocol.repeat(200), "{flags}");
    }
    let grpc = "curl -s --cacert ca -d a=1 -H 'TE: trailers' $HTTPS/brief";
    assert_eq!(site.sh(Some(&node), grpc).await, "HTTP/2.0");
}

#[tokio::test(flavor = "multi_thread")]
async fn curl_gets_a_response_that_comes_before_the_end_of_its_upload() {
    let (site, node) = Site::with_node(decrypting).await;
    site.sh(None, "d7y proxy ca --peer node.yaml > ca; head -c 3M /dev/zero > large").await;
    // nginx refuses the size, and the proxy itself refuses the host.
    for (flags, status) in [
        ("-H TE:trailers", "413"),
        ("-H Host:other.test", "421"),
        ("-H Host:other.test --http1.1 -H Expect:", "421"),
    ] {
        let curl = format!(
            "curl -sSo got -w '%{{http_code}}' --cacert ca {flags} --data-binary @large $HTTPS/brief"
        );
        assert_eq!(
            site.sh(Some(&node), &format!("for _ in 1 2 3 4 5; do {curl}; done")).await,
            status.repeat(5)
        );
    }
    let slow = "--cacert ca --limit-rate 100K --data-binary @large $HTTPS/refuses-slowly";
    let curl = format!("curl -sSo got -w '%{{http_code}} %{{size_download}}' {slow}");
    assert_eq!(site.sh(Some(&node), &curl).await, "413 384");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_authority_of_ones_own_vouches_for_no_origin_that_the_peer_does_not_trust() {
    let site = Site::start().await;
    site.serve("a.bin", content(10));
    site.sh(
        None,
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /O=Example/CN=Own -keyout own.key -out own.crt",
    )
    .await;
    let set = |config: &mut Config| {
        decrypting(config);
        (config.proxy.ca_file, config.proxy.ca_key_file) =
            (Some(site.path("own.crt")), Some(site.path("own.key")));
        config.origin.registries.iter_mut().for_each(|known| known.ca_file = None);
    };
    let node = site.peer("node", &[], set).await;
    assert_eq!(site.curl(&node, "--cacert own.crt $HTTPS/a.bin").await, "502");
    assert!(String::from_utf8(site.got()).unwrap().contains("caFile"));
}

#[tokio::test(flavor = "multi_thread")]
async fn status_and_body_are_what_the_origin_itself_answers() {
    let site = Site::start().await;
    for name in ["a.bin", "page.html", "private/a.bin"] {
        site.serve(name, content(300_000));
    }
    site.serve("empty.bin", Vec::new());
    let node = site.peer("node", &[], |_| {}).await;
    site.sh(None, "d7y get --peer node.yaml $HTTP/a.bin; curl -so got --etag-save tag $HTTP/a.bin").await;
    for (args, expected) in [
        ("-r 70000-200000 $HTTP/a.bin", "hit"),
        ("-r -5 $HTTP/a.bin", "hit"),
        ("-r 5- -H \"If-Range: $(cat tag)\" $HTTP/a.bin", "hit"),
        ("-r 5- -H 'If-Range: \"old\"' $HTTP/a.bin", "hit"),
        ("--http1.0 $HTTP/a.bin", "hit"),
        ("-L $HTTP/moved.bin", "hit"),
        ("--etag-compare tag $HTTP/a.bin", "conditional"),
        ("-r 0-,0-,0- $HTTP/a.bin", "ranges"),
        ("$HTTP/page.html", "no-rule"),
        ("$HTTP/empty.bin", "no-length"),
        ("$HTTP/gone.bin", "status"),
        ("$HTTP/moved.bin", "status"),
        ("$HTTP/private/a.bin", "private"),
        ("-u me:secret $HTTP/a.bin", "private"),
        ("-b a=1 -u me:secret $HTTP/echo.bin", "private"),
        ("-d a=1 $HTTP/a.bin", "method"),
    ] {
        let status = site.sh(None, &format!(": > direct; curl -so direct -w '%{{http_code}}' {args}")).await;
        let answer = site.curl(&node, args).await;
        assert!(
            answer.starts_with(&status) && answer.ends_with(expected),
            "{args}: {answer}, and {status} without us"
        );
        site.sh(None, "touch got; cmp got direct").await;
    }
    assert!(site.curl(&node, "-r 300000- $HTTP/a.bin").await.starts_with("416"));
    assert_eq!(
        site.sh(Some(&node), "curl -sIo got -w '%header{content-length}' $HTTP/a.bin").await,
        "300000"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_as_old_as_its_origin_allows_and_no_older() {
    let (site, node) = Site::with_node(|_| {}).await;
    let get = async |args: &str| site.sh(Some(&node), &format!("curl -fs {args}")).await;
    for text in ["old", "newer"] {
        site.serve("a.bin", text.into());
        site.serve("fresh/a.bin", text.into());
        assert_eq!([get("$HTTP/a.bin").await, get("$HTTP/fresh/a.bin").await], [text, "old"]);
    }
    assert_eq!(site.asked("/fresh/").await.len(), 2, "a HEAD and a GET");
    assert_eq!(get("-H 'Cache-Control: no-cache' $HTTP/fresh/a.bin").await, "newer");
    get("-T - $HTTP/fresh/a.bin <<< uploaded").await;
    assert_eq!(get("$HTTP/fresh/a.bin").await, "uploaded");
}

#[tokio::test(flavor = "multi_thread")]
async fn signed_urls_share_one_copy_and_each_signature_is_shown_to_the_origin() {
    let site = Site::start().await;
    let file = site.serve("signed/a.bin", content(300_000));
    // Without a scheduler the seed is the only holder that a node knows.
    let [_seed, one, two] = site.swarm(|_| {}).await;
    let signed = |signature| format!("\"$HTTP/signed/a.bin?Expires=1&Signature={signature}\"");
    assert_eq!([site.curl(&one, &signed("good1")).await, site.curl(&two, &signed("good2")).await], [MISS; 2]);
    assert!(site.got() == file);
    assert_eq!(
        site.sent("a.bin").await,
        file.len() + 3,
        "and a byte for each signature, and for the seed's check of the second"
    );
    for other in ["forged", "head"] {
        assert_eq!(site.curl(&one, &signed(other)).await, "403 d7y; fwd=bypass; detail=status");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn login_blocklist_and_rules_hold_and_no_secret_goes_where_it_was_not_meant_to() {
    let site = Site::start().await;
    let set = |config: &mut Config| {
        config.proxy.login = Secret::new("me:s3cret");
        config.proxy.block = vec![r"\.exe$".into(), "^https://localhost".into(), "^https://.*/moved$".into()];
        let redirect = site.https.to_string();
        config.proxy.rules = vec![ProxyRule {
            regex: "//old.example/".into(),
            use_tls: true,
            redirect,
            ..ProxyRule::default()
        }];
    };
    let node = site.peer("node", &[], set).await;
    let blocked = format!("-U me:s3cret https://localhost:{}/", site.https.port());
    for (args, expected) in [
        ("$HTTP/echo", "000 407"),
        ("-U me:wrong $HTTP/echo", "000 407"),
        ("$HTTPS/echo", "407 000"),
        ("-U me:s3cret $HTTP/a.ex%65", "000 403"),
        (&blocked, "403 000"),
        ("-U me:s3cret http://old.example/moved", "000 403"),
        ("-U me:s3cret --proxy-anyauth -k $HTTPS/echo", "200 200"),
        ("-U me:s3cret -u a:b -b c=d -H 'X-Dragonfly-Tag: e' http://old.example/echo", "000 200"),
    ] {
        let curl = format!("curl -so got -w '%{{http_connect}} %{{http_code}}' {args} || true");
        assert_eq!(site.sh(Some(&node), &curl).await, expected, "{args}");
    }
    assert_eq!(String::from_utf8(site.got()).unwrap(), format!("HTTP/1.1 {}||||", site.https));
}

/// The origin never ends its answer to the seed.
#[tokio::test(flavor = "multi_thread")]
async fn bytes_flow_while_the_seed_reads_also_to_a_node_that_is_far_behind_it() {
    let site = Site::start().await;
    site.serve("stalls/a.bin", content(8 << 20));
    let [seed, one, _] = site.swarm(|_| {}).await;
    let slow = site.peer("slow", &[&seed], |config| config.rates.download = ByteSize::mib(1)).await;
    let first = |bytes| format!("curl -fsr 0-{bytes} $HTTP/stalls/a.bin | cmp -n {bytes} - www/stalls/a.bin");
    site.sh(Some(&one), &first(2_500_000)).await;
    let mut client =
        super::hostile::send(&slow, &format!("GET http://{}/stalls/a.bin HTTP/1.1\n\n", site.http)).await;
    tokio::io::AsyncReadExt::read_u8(&mut client).await.unwrap();
    let received = slow.metric("d7y_peer_received_bytes_total").await;
    assert!(received < 2_500_000.0, "its client has waited for {received} bytes");
    assert_eq!(one.metric(HEDGED).await + slow.metric(HEDGED).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_does_not_notice_that_the_seed_dies_midway() {
    let site = Site::start().await;
    site.serve("stalls/a.bin", content(8 << 20));
    let [seed, one, _] = site.swarm(fallback_after(Duration::from_secs(4))).await;
    let dying = async {
        one.wait_for_metric("d7y_peer_received_bytes_total{source=\"seed\"}", 1e6).await;
        seed.crash().await
    };
    tokio::join!(site.sh(Some(&one), "curl -fs $HTTP/stalls/a.bin | cmp - www/stalls/a.bin"), dying);
    assert!(one.metric(HEDGED).await >= 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_seed_is_waited_for_once_and_not_for_each_file() {
    let site = Site::start().await;
    let [seed, one, _] = site.swarm(fallback_after(Duration::from_secs(6))).await;
    seed.crash().await;
    (0..20).for_each(|number| drop(site.serve(&format!("{number}.bin"), "a".into())));
    assert_eq!(site.sh(Some(&one), "timeout 40 curl -fs $HTTP/[0-19].bin").await, "a".repeat(20));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_for_which_the_store_has_no_room_comes_at_once_all_the_same() {
    let site = Site::start().await;
    let seed = site.peer("seed", &[], |config| config.role = Role::Seed).await;
    site.serve("pinned", content(3 << 20));
    for (name, seeds, path) in [("alone", &[][..], "whole/a.bin"), ("following", &[&seed], "stalls/a.bin")] {
        let node = site.peer(name, seeds, |config| config.store.limit = ByteSize::mib(5)).await;
        site.sh(None, &format!("d7y get --peer {name}.yaml $HTTP/pinned")).await;
        let large = site.serve("large.bin", content(6 << 20));
        assert_eq!(site.curl(&node, "$HTTP/large.bin").await, "200 d7y; fwd=bypass; detail=too-large");
        assert!(site.got() == large);
        site.sh(
            None,
            &format!(
                "d7y get --peer {name}.yaml $HTTP/large.bin; d7y task pin --peer {name}.yaml $HTTP/pinned"
            ),
        )
        .await;
        let file = site.serve(path, content(4 << 20));
        site.curl(&node, &format!("-m 40 $HTTP/{path}")).await;
        assert!(site.got() == file, "{name}");
        assert_eq!(node.metric(HEDGED).await, 2.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_huge_file_does_not_wait_for_its_beginning() {
    let (site, node) = Site::with_node(|config| config.store.limit = ByteSize::mib(1 << 20)).await;
    let script = "mkdir www; truncate -s 500G www/a.bin; echo end >> www/a.bin; curl -fs -r -4 $HTTP/a.bin";
    assert_eq!(site.sh(Some(&node), script).await, "end");
    assert_eq!(site.sent("a.bin").await, 4);
    assert_eq!(site.sh(Some(&node), "curl -fsm 40 -r -2000000 $HTTP/a.bin | tail -c4").await, "end");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_small_range_brings_all_of_a_file_only_for_a_client_that_says_so() {
    let (site, node) = Site::with_node(|_| {}).await;
    site.serve("glanced.bin", content(17 << 20));
    let file = site.serve("wanted.bin", content(17 << 20));
    for args in ["$HTTP/glanced.bin", "-H 'X-Dragonfly-Prefetch: true' $HTTP/wanted.bin"] {
        assert_eq!(
            site.curl(&node, &format!("-r 5-104 {args}")).await,
            "206 d7y; fwd=bypass; detail=small-range"
        );
        assert_eq!(site.got(), file[5..105]);
    }
    node.wait_for_metric(FROM_ORIGIN, (file.len() + 200) as f64).await;
    site.sh(Some(&node), "curl -fs $HTTP/wanted.bin | cmp - www/wanted.bin").await;
    assert_eq!([site.sent("glanced.bin").await, site.sent("wanted.bin").await], [100, file.len() + 100]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_without_a_version_is_shared_where_a_rule_says_that_it_never_changes() {
    let site = Site::start().await;
    let rule = ProxyRule { regex: "deb$".into(), immutable: true, ..ProxyRule::default() };
    let node = site.peer("node", &[], |config| config.proxy.rules.insert(0, rule)).await;
    for (name, expected) in [("bare/a.deb", MISS), ("bare/a.bin", "200 d7y; fwd=bypass; detail=no-version")] {
        let file = site.serve(name, content(9));
        assert_eq!((site.curl(&node, &format!("$HTTP/{name}")).await, site.got()), (expected.into(), file));
    }
    assert_eq!(node.metric(HEDGED).await, 0.0);
}
