//! Requests that release 75fd835 accepted.

use super::*;

#[tokio::test]
async fn lists_ignore_unknown_query_parameters() {
    let (api, root) = Api::with_root().await;
    for list in [
        "clusters",
        "schedulers",
        "seed-peers",
        "peers",
        "jobs",
        "users",
        "personal-access-tokens",
        "registry-credentials",
        "applications",
        "audits/export",
        "cluster-scores",
        "live/peers",
    ] {
        let plain = api.get(list, &root).await;
        let request = format!("GET {list}?_=123&_=456&unknown");
        let answer = api.expect(200, &request, &root, Value::Null).await;
        assert_eq!(answer.as_array().map(Vec::len), plain.as_array().map(Vec::len), "{list}");
    }
    assert_eq!(api.get("clusters?_=1&name=other", &root).await, json!([]));
    for query in ["id=x", "sort=unknown", "name=a&name=b", "page=1&page=2"] {
        api.expect(400, &format!("GET clusters?{query}"), &root, Value::Null).await;
    }
}

#[tokio::test]
async fn job_treats_zero_count_and_percentage_as_unset() {
    let (api, root) = jobs::site(1).await;
    let create = async |status, args: Value| {
        let job = json!({ "type": "preheat", "args": args });
        api.expect(status, "POST jobs", &root, job).await["args"].take()
    };
    for scope in ["", "single_seed_peer", "all_seed_peers", "all_peers"] {
        let unset = create(200, json!({ "url": "app", "scope": scope })).await;
        assert!(unset["scope"].is_string(), "{unset}");
        let percentage = (scope != "all_peers").then_some(0);
        let zeros = json!({ "url": "app", "scope": scope, "count": 0, "percentage": percentage });
        assert_eq!(create(200, zeros).await, unset);
    }
    create(400, json!({ "url": "app", "scope": "all_peers", "percentage": 0 })).await;
}
