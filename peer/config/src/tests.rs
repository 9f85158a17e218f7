use serde_json::{Value, json};

use super::*;

/// The keys that are at fault, separated by spaces.
fn faults(config: &Value) -> String {
    let config: Config = serde_json::from_value(config.clone()).unwrap();
    config.validate().into_iter().map(|fault| fault.place).collect::<Vec<_>>().join(" ")
}

/// `base` with the keys of `change`.
fn with(mut base: Value, change: &Value) -> Value {
    base.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
    base
}

#[test]
fn each_limit_holds_from_its_first_wrong_value_and_names_its_key() {
    for (config, expected) in [
        (json!({}), ""),
        (json!({"standalone": true, "scheduler": {"address": "scheduler:8002"}}), "standalone"),
        (json!({"standalone": true, "manager": {"address": "manager:65003"}}), "standalone"),
        (json!({"seeds": ["a:1", "[::1]:1", "", "a", "a:0"]}), "seeds seeds seeds"),
        (json!({"transfer": {"advertise": "[::1]:4000"}}), ""),
        (json!({"transfer": {"advertise": "node"}}), "transfer.advertise"),
        (json!({"fetch": {"zstdLevel": 1, "originFallbackAfter": "1s"}}), ""),
        (json!({"fetch": {"zstdLevel": 19}}), ""),
        (
            json!({"fetch": {"zstdLevel": 0, "originFallbackAfter": "999ms"}}),
            "fetch.zstdLevel fetch.originFallbackAfter",
        ),
        (json!({"fetch": {"zstdLevel": 20}}), "fetch.zstdLevel"),
        (json!({"store": {"limit": "1MiB", "scrub": {"interval": "1s"}}}), ""),
        (
            json!({"store": {"limit": "1023KiB", "scrub": {"interval": "999ms"}}}),
            "store.limit store.scrub.interval",
        ),
        (json!({"rates": {"upload": "1MiB", "download": "1MiB", "backToSource": "1MiB"}}), ""),
        (json!({"rates": {"upload": "1023KiB", "backToSource": "1KiB"}}), "rates.upload rates.backToSource"),
        (json!({"rates": {"download": "1KiB"}}), "rates.download"),
        (json!({"indexTrust": {"signingKey": "1".repeat(64)}}), ""),
        (
            json!({"indexTrust": {"signingKey": "1".repeat(62), "publicKeys": ["x"]}}),
            "indexTrust.signingKey indexTrust.publicKeys",
        ),
        (json!({"hub": {"endpoint": "http://mirror.example:8080/hub/"}}), ""),
        (
            json!({"hub": {"endpoint": "mirror.example", "modelscopeEndpoint": "https://a/?b"}}),
            "hub.endpoint hub.modelscopeEndpoint",
        ),
        (json!({"proxy": {"listen": "[::1]:4001"}}), ""),
        (json!({"proxy": {"listen": "[::]:4001"}}), "proxy.listen"),
        (json!({"mirror": {"defaultRegistry": "Registry.example:5000"}}), ""),
        (json!({"mirror": {"defaultRegistry": "https://registry.example"}}), "mirror.defaultRegistry"),
        (json!({"mirror": {"defaultRegistry": ""}}), "mirror.defaultRegistry"),
        (json!({"mirror": {"pushTo": ["a.example:5000"], "offline": {"publicFor": "0s"}}}), ""),
        (
            json!({"mirror": {"pushTo": ["*"], "offline": {"after": "0s"}}}),
            "mirror.pushTo mirror.offline.after",
        ),
        (json!({"s3": {"listen": "127.0.0.1:4001"}}), "s3.keys s3.stores"),
    ] {
        assert_eq!(faults(&config), expected, "{config}");
    }
}

#[test]
fn the_proxys_authority_is_a_certificate_that_is_there() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("ca.crt");
    let faults = || faults(&json!({"proxy": {"caFile": file, "caKeyFile": "ca.key"}}));
    assert_eq!(faults(), "proxy.caFile");
    let made = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap();
    for (text, expected) in [(made.signing_key.serialize_pem(), "proxy.caFile"), (made.cert.pem(), "")] {
        std::fs::write(&file, text).unwrap();
        assert_eq!(faults(), expected);
    }
}

/// One that is none would be passed over, and the request go where the rule was to keep it from.
#[test]
fn a_redirect_is_a_host_that_can_be_asked() {
    let faults = |redirect| faults(&json!({"proxy": {"rules": [{"regex": "a", "redirect": redirect}]}}));
    for redirect in ["mirror.example", "mirror.example:8443", "10.0.0.1:80", "[::1]:80"] {
        assert_eq!(faults(redirect), "", "{redirect}");
    }
    for redirect in ["mirror:https", "mirror:65536", "10.0.0.256", ":80", "mirror/path", "me@mirror", "a b"] {
        assert_eq!(faults(redirect), "proxy.rules", "{redirect}");
    }
}

#[test]
fn a_key_of_the_gateway_has_a_name_of_its_own_a_long_secret_and_buckets() {
    let key = |id: &str| json!({"accessKeyId": id, "secretAccessKey": "s".repeat(16), "buckets": ["a"]});
    for (change, expected) in [
        (json!({"accessKeyId": "App_2-b", "buckets": ["*", "Old_Style.b"]}), ""),
        (json!({"accessKeyId": "first"}), "s3.keys"),
        (json!({"accessKeyId": ""}), "s3.keys"),
        (json!({"accessKeyId": "a/b"}), "s3.keys"),
        // It stands in XML as it is.
        (json!({"accessKeyId": "<a>"}), "s3.keys"),
        (json!({"secretAccessKey": "s".repeat(15)}), "s3.keys"),
        (json!({"buckets": []}), "s3.keys"),
        (json!({"buckets": ["models-*"]}), "s3.keys"),
        (json!({"buckets": ["models/llama"]}), "s3.keys"),
    ] {
        assert_eq!(
            faults(&json!({"s3": {"keys": [key("first"), with(key("second"), &change)]}})),
            expected,
            "{change}"
        );
    }
}

#[test]
fn a_store_is_a_plain_endpoint_with_buckets_of_its_own() {
    for (change, expected) in [
        (json!({"endpoint": "http://[::1]:9000/", "region": "eu-west-1"}), ""),
        (json!({"endpoint": "https://{bucket}.store.example"}), ""),
        (json!({"accessKeyId": "a", "secretAccessKey": "b"}), ""),
        (json!({"endpoint": "store.example:9000"}), "s3.stores"),
        (json!({"endpoint": "https://store.example/path"}), "s3.stores"),
        (json!({"endpoint": "https://a:b@store.example"}), "s3.stores"),
        (json!({"endpoint": "https://store.example?a"}), "s3.stores"),
        (json!({"endpoint": "https://store.{bucket}.example"}), "s3.stores"),
        // It becomes a part of Amazon's host.
        (json!({"region": "evil.example/"}), "s3.stores"),
        (json!({"region": ""}), "s3.stores"),
        (json!({"accessKeyId": "a"}), "s3.stores"),
        (json!({"secretAccessKey": "b"}), "s3.stores"),
        (json!({"buckets": []}), "s3.stores"),
        (json!({"buckets": ["a"]}), "s3.stores"),
        (json!({"buckets": ["*"]}), "s3.stores"),
    ] {
        let stores = [json!({"buckets": ["a", "*"]}), with(json!({"buckets": ["b"]}), &change)];
        assert_eq!(faults(&json!({"s3": {"stores": stores}})), expected, "{change}");
    }
}

#[test]
fn no_fault_quotes_a_secret() {
    let config = json!({
        "indexTrust": {"signingKey": "hunter2"},
        "proxy": {"login": "hunter2", "rules": [{"redirect": "me:hunter2@mirror"}]},
        "hub": {"endpoint": "https://me:hunter2@hub.example"},
        "s3": {
            "keys": [{"accessKeyId": "a", "secretAccessKey": "hunter2", "buckets": ["a"]}],
            "stores": [{"buckets": ["a"], "endpoint": "https://me:hunter2@store.example", "secretAccessKey": "hunter2"}],
        },
    });
    let faults = serde_json::from_value::<Config>(config).unwrap().validate();
    assert!(faults.len() == 7 && !format!("{faults:?}").contains("hunter2"), "{faults:#?}");
}

#[test]
fn without_a_limit_the_store_takes_three_quarters_of_its_disk() {
    for (limit, disk_gib, expected_gib) in
        [(0, 12, 9), (0, 200, 150), (0, 4000, 3000), (500, 4000, 500), (8, 10, 8)]
    {
        let store = StoreConfig { limit: ByteSize::gib(limit), ..StoreConfig::default() };
        assert_eq!(store.limit_on(disk_gib << 30), expected_gib << 30, "{limit} GiB on {disk_gib}");
    }
}

#[test]
fn gossip_rejects_other_modes_and_needs_a_layer_trust() {
    let gossip = json!({"join": ["peers.example:4007", "[::1]:4007"], "layerTrust": "members"});
    for (section, others, expected) in [
        (json!({}), json!({"role": "seed", "seeds": ["a:1"]}), ""),
        (json!({}), json!({"scheduler": {"address": "scheduler:8002"}}), "gossip.join"),
        (json!({}), json!({"manager": {"address": "manager:65003"}}), "gossip.join"),
        (json!({}), json!({"standalone": true}), "gossip.join"),
        (json!({"join": ["peers.example", "a:0"]}), json!({}), "gossip.join gossip.join"),
        (json!({"layerTrust": null}), json!({}), "gossip.layerTrust"),
        (json!({"advertise": "0.0.0.0:4007"}), json!({}), "gossip.advertise"),
        (json!({"advertise": "10.0.0.1:0"}), json!({}), "gossip.advertise"),
    ] {
        let config = with(json!({"gossip": with(gossip.clone(), &section)}), &others);
        assert_eq!(faults(&config), expected, "{config}");
    }
}

#[test]
fn gossip_layer_trust_must_match_the_signing_key_on_the_host() {
    let key = tempfile::NamedTempFile::new().unwrap();
    for (trust, role, has_key, is_valid) in [
        ("members", "node", true, true),
        ("members", "node", false, false),
        ("listed", "node", false, true),
        ("listed", "node", true, false),
        ("listed", "seed", true, true),
    ] {
        let file = if has_key { key.path().to_owned() } else { key.path().with_extension("missing") };
        let config = json!({
            "role": role,
            "gossip": {"join": ["a:1"], "layerTrust": trust},
            "indexTrust": {"signingKeyFile": file},
        });
        let checked = serde_json::from_value::<Config>(config.clone()).unwrap().check_layer_trust();
        assert_eq!(checked.is_ok(), is_valid, "{config}");
    }
}

#[test]
fn list_in_scheduler_address_suggests_commas() {
    let error =
        serde_json::from_value::<Config>(json!({"scheduler": {"address": ["a:1", "b:1"]}})).unwrap_err();
    assert!(error.to_string().ends_with("in one string, separated by commas"), "{error}");
}
