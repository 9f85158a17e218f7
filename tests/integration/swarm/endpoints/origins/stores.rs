//! OSS, OBS and COS. The store is the proxy of all, so that the names of buckets need no DNS.

use serde_json::json;

use super::{assert_shared, refusal, site, tell, without_peer};
use crate::endpoints::scripted::{Message, Scripted};

/// rclone's S3 server checks signatures, and so set it takes the bucket from the host's name alone.
#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_that_is_named_in_the_host_is_read_once() {
    let site = site().await;
    let serve = "s3 . --force-path-style=false --dir-cache-time 0s --auth-key somebody,s3cret";
    let Some((_store, host)) = site.rclone(serve).await else { return };
    let store = format!("http://{host}");
    let peers = site.swarm(|config| config.origin.proxy = Some(store.clone())).await;
    ["one", "two"].iter().for_each(|node| tell(&site, node, &json!({"proxy": store})));
    let flags = "--storage-endpoint http://store.invalid --storage-access-key-id somebody --storage-access-key-secret";
    assert_shared(&site, &peers, &format!("{flags} s3cret oss://www/m")).await;
    let script = "OBS_ENDPOINT=http://store.invalid OBS_ACCESS_KEY_ID=somebody OBS_SECRET_ACCESS_KEY=s3cret d7y get --peer one.yaml obs://www/m/ -o obs
        COS_ENDPOINT=http://store.invalid TENCENTCLOUD_SECRET_ID=somebody TENCENTCLOUD_SECRET_KEY=s3cret d7y get --peer one.yaml cos://www/m/ -o cos
        diff -r obs www/m; diff -r cos www/m; grep -rl s3cret seed one two || true";
    assert_eq!(site.sh(None, script).await, "");
    let said = refusal(&site, &format!("{flags} wrong cos://www/m/large")).await;
    assert!(said.contains("denied access to the object") && said.contains("COS_SECRET_ID"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_store_is_asked_at_its_own_host_with_its_own_keys() {
    let (site, proxy) = (site().await, Scripted::start(|_| Message::new("404", "")));
    let origin = json!({"proxy": format!("http://{}", proxy.address), "retry": {"attempts": 1}});
    without_peer(&site, &origin);
    let others = "AWS_ACCESS_KEY_ID=aws AWS_SECRET_ACCESS_KEY=x AWS_SESSION_TOKEN=aws OSS_ACCESS_KEY_ID=ali OSS_ACCESS_KEY_SECRET=x OSS_SESSION_TOKEN=sts \
        COS_ENDPOINT=http://cos.ap-beijing.myqcloud.com OBS_REGION=af-south-1";
    let (at, key) = ("--storage-endpoint", "--storage-access-key-id flag --storage-access-key-secret x");
    for (args, expected) in [
        (
            format!("oss://b/k {at} http://s3.oss-cn-hangzhou-internal.aliyuncs.com"),
            "//b.s3.oss-cn-hangzhou-internal.aliyuncs.com/k? =ali%2F %2Fcn-hangzhou%2Fs3 Token=sts",
        ),
        (
            format!(
                "obs://b/k {key} --storage-security-token t {at} http://obs.cn-north-4.myhuaweicloud.com"
            ),
            "//b.obs.cn-north-4.myhuaweicloud.com/k? =flag%2F %2Fcn-north-4%2F Token=t",
        ),
        (
            format!("cos://b-125/k {key} {at} cos.ap-guangzhou.myqcloud.com"),
            "CONNECT b-125.cos.ap-guangzhou.myqcloud.com:443",
        ),
        (
            format!("oss://b/k {key} --storage-region eu-central-1"),
            "CONNECT b.oss-eu-central-1.aliyuncs.com:443",
        ),
        (format!("obs://b/k {at} store.invalid"), "OBS_ACCESS_KEY_ID"),
        (format!("cos://b/k {key}"), "//b.cos.ap-beijing.myqcloud.com/k?"),
        (
            format!("cos://b/k {key} --storage-region eu-frankfurt"),
            "CONNECT b.cos.eu-frankfurt.myqcloud.com:443",
        ),
        (format!("oss://b/k {at} store.invalid --storage-access-key-secret x"), "all as flags"),
        (format!("oss://b/k {at} store.invalid --storage-session-token t"), "all as flags"),
        ("oss://b/k".to_owned(), "OSS_ENDPOINT"),
        (format!("oss://b/k {at} http://10.0.0.1:9000"), "s3://"),
        (format!("oss://evil.invalid?/k {at} store.invalid"), "hyphens"),
    ] {
        let said = site.sh(None, &format!("! {others} d7y get --peer alone.yaml -o - {args} 2>&1")).await;
        let first = proxy.asked().first().map_or(said, |request| request.head.clone());
        assert!(
            expected.split(' ').all(|words| first.contains(words)) && !first.contains("=aws"),
            "{args}: {first}"
        );
    }
}
