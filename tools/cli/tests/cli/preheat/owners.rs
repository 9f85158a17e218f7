//! The pins of other users, where only the registry knows what a name means.

use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn pin_of_another_user_survives_other_names_and_shared_layers() {
    let (site, registry) = (Site::start().await, FakeRegistry::start().await);
    let layers = [1, 2].map(|first| push_layer_of(&registry, first));
    let digest = registry.add_image("app", "1", &layers[..1]);
    registry.add_image("app", "alias", &layers[..1]);
    registry.add_image("app", "mine", &layers);
    let [pinned, alias, mine] = ["1", "alias", "mine"].map(|tag| format!("{}/app:{tag}", registry.host()));
    let by_digest = format!("{}/app@{digest}", registry.host());
    site.check(&[&pinned, "--scope", "all-peers", "--pin-until", "48h"], 0, &[]);

    let ann = json!({ "name": "ann", "role": "preheater", "password": PASSWORD });
    post(site.rest, "users", &ann.to_string()).await;
    // "ann:correct horse battery"
    let login = "Basic YW5uOmNvcnJlY3QgaG9yc2UgYmF0dGVyeQ==";
    let (_, made) =
        exchange(site.rest, "POST /api/v1/personal-access-tokens", login, r#"{"name":"ann"}"#).await;
    let token = made["token"].as_str().unwrap();
    for name in [&pinned, &alias, &by_digest] {
        let refusal = ["job 1 of user root pins it"];
        let ended = site.preheat(token, &["rm", name]);
        ended.check(1, &refusal);
        assert!(ended.stderr.matches("cannot be removed").count() <= 1, "{ended:?}");
        for until in ["0s", "1h"] {
            site.preheat(token, &[name, "--scope", "all-peers", "--pin-until", until]).check(1, &refusal);
        }
    }
    site.preheat(token, &[&mine, "--scope", "all-peers", "--pin-until", "1h"]).check(0, &[]);
    site.preheat(token, &["rm", &mine]).check(0, &[]);
    assert_eq!(layers.each_ref().map(|layer| site.has("", layer)), [true, false]);
    site.until(&["stat", &mine], |rows| rows[0]["whole"] == 0).await;
    let ended = site.preheat(token, &["stat", &mine]);
    assert!(ended.stdout.lines().nth(1).unwrap().trim_end().ends_with(" -"), "{ended:?}");
}
