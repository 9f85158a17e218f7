use d7y_chassis::config::ByteSize;
use d7y_origin::RegistryConfig;

use super::site::Site;
use crate::files::content;
use crate::rig::FROM_ORIGIN;

/// rclone's S3 server checks signatures.
#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_is_read_once_by_a_seed_that_has_no_credentials() {
    let site = Site::start().await;
    let objects = [("m/a b+ü%.bin", 17 << 20), ("m/sub/c", 5), ("m/empty", 0)];
    objects
        .iter()
        .chain(&[("more", 1)])
        .for_each(|(key, bytes)| drop(site.serve(&format!("bucket/{key}"), content(*bytes))));
    let Some((_store, host)) = site.rclone("s3 www --auth-key somebody,s3cret-key").await else { return };
    let peers = site.swarm(|config| config.origin.registries = vec![RegistryConfig::new("127.0.0.1")]).await;
    let script = format!(
        "ln -s $(which d7y) dfget
        ./dfget s3://bucket/m/ -O out --recursive --overwrite --peer one.yaml --storage-region us-east-1 --storage-endpoint http://{host} \
            --storage-access-key-id somebody --storage-access-key-secret s3cret-key
        export AWS_ENDPOINT_URL=http://{host} AWS_ACCESS_KEY_ID=somebody AWS_SECRET_ACCESS_KEY=s3cret-key AWS_REGION=eu-west-1
        d7y get --peer two.yaml s3://bucket/m/; diff -r out www/bucket/m; diff -r m out; test -z $(grep -rl s3cret seed one two)
        ! AWS_SECRET_ACCESS_KEY=wrong d7y get --peer two.yaml s3://bucket/m/sub/c 2>&1"
    );
    let refused = site.sh(None, &script).await;
    assert!(refused.contains("denied access to the object (403 SignatureDoesNotMatch)"), "{refused}");
    for (peer, bytes) in peers.iter().zip([(17 << 20) + 5, 0, 0]) {
        peer.assert_metric(FROM_ORIGIN, f64::from(bytes)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_globs_and_checksums_say_which_files_come() {
    let site = Site::start().await;
    ["a.bin", "b.txt", "sub/c.bin", "old/d.bin"]
        .iter()
        .for_each(|name| drop(site.serve(&format!("pub/{name}"), (*name).into())));
    let _node = site.peer("node", &[], |_| {}).await;
    site.sh(None, "cd www/pub; sha256sum a.bin b.txt sub/c.bin > ../../sums; echo changed > b.txt").await;
    site.sh(None, "cd www/pub/sub; sha256sum c.bin | sed 'p; s/c.bin/gone/' > ../../../more").await;
    site.serve("own/e", content(9));
    site.sh(None, "cd www/own; sha256sum e ../pub/a.bin > SHA256SUMS; sha256sum e > ../../other").await;
    let wrong = "0".repeat(64);
    for (args, expected) in [
        ("-r $HTTP/pub --include '*.bin' --exclude old/", "0 a.bin sub/c.bin"),
        ("-r $HTTP/pub --include '*.none'", "1"),
        ("-r $HTTP/pub --checksums sums", "1 a.bin sub/c.bin"),
        ("$HTTP/pub/b.txt --checksums sums", "1"),
        ("-r $HTTP/own --checksums www/own/SHA256SUMS", "0 SHA256SUMS e"),
        ("-r $HTTP/own --checksums other", "1 e"),
        ("-r $HTTP/pub/sub --checksums more", "1"),
        ("-r $HTTP/pub/sub --checksums more --exclude other", "1"),
        ("-r $HTTP/pub/sub --checksums more --include '*'", "0 c.bin"),
        ("$HTTP/pub/sub/c.bin --checksums more", "0 c.bin"),
        ("-i - <<< \"# two\n$HTTP/pub/a.bin\r\n$HTTP/pub/b.txt  x/y\"", "0 a.bin x/y"),
        (&format!("-i - <<< \"$HTTP/pub/a.bin sha256:{wrong}\n$HTTP/pub/b.txt\""), "1 b.txt"),
        ("-i - <<< \"$HTTP/pub/a.bin ../x\"", "1"),
        ("-i - <<< \"$HTTP/pub/a.bin\n$HTTP/pub/b.txt a.bin\"", "1"),
    ] {
        let get = format!("rm -rf out; mkdir out; code=0; d7y get --peer node.yaml -o out {args} || code=$?");
        assert_eq!(
            site.sh(None, &format!("{get}; echo $code $(find out -type f -printf '%P\n' | sort)")).await,
            expected,
            "{args}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pinned_file_stays_until_it_is_unpinned_or_removed() {
    let site = Site::start().await;
    ["a", "b", "c"].iter().for_each(|name| drop(site.serve(name, content(2 << 20))));
    let _node = site.peer("node", &[], |config| config.store.limit = ByteSize::mib(5)).await;
    for (script, held) in [
        ("get $HTTP/a?secret; task pin $HTTP/a; get $HTTP/b; get $HTTP/c", "c a"),
        (
            "task stat $HTTP/a | grep '2.1 MB from the origin' >&2; task unpin $HTTP/a; get $HTTP/c; get $HTTP/b",
            "b c",
        ),
        ("task rm $HTTP/b", "c"),
        ("task rm $HTTP/b && false; task rm $(sha256sum www/c | cut -c-8)", ""),
    ] {
        let words = r#"get() { d7y get --peer node.yaml "$@"; }; task() { d7y task "$@" --peer node.yaml; }"#;
        let list = r"echo $(task ls | sed -n 's,^http.*/\([^ ]*\) .*,\1,p')";
        assert_eq!(site.sh(None, &format!("{words}; {script}; {list}")).await, held, "{script}");
    }
}

/// While it is read from the origin, and while it is fetched from a peer that has it.
#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_copied_while_it_comes_is_the_file() {
    let site = Site::start().await;
    let mut file = content(3_000_001);
    file[500_000..900_000].fill(0);
    site.serve("a", file);
    let first = site.peer("first", &[], |_| {}).await;
    let _second = site.peer("second", &[&first], |_| {}).await;
    let script = "mkdir out; for at in first second; do d7y get --peer $at.yaml --rate 2MiB $HTTP/a -o out/$at; cmp www/a out/$at; done; ls -A out";
    assert_eq!(site.sh(None, script).await, "first\nsecond");
    assert!(site.sh(None, "d7y get --peer first.yaml $HTTP/a 2>&1").await.contains("already cached"));
}
