//! The pull secrets in the input, and the images that their keys match.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_origin::Login;
use d7y_origin::image::ImageName;

use super::*;

#[test]
fn keys_match_as_for_the_kubelet() {
    for (key, image, expected) in [
        ("r.io", "r.io/a", true),
        ("https://r.io/v2/", "r.io/a", true),
        ("https://1.dkr.ecr.eu-west-1.amazonaws.com", "1.dkr.ecr.eu-west-1.amazonaws.com/a", true),
        ("r.io:8083/repository/internal", "r.io:8083/repository/internal/a", true),
        ("r.io", "r.io:5000/a", false),
        ("r.io", "r.io.other.io/a", false),
        ("r.io/team", "r.io/team/a", true),
        ("r.io/team", "r.io/other/a", false),
        ("*.r.io", "eu.r.io/a", true),
        ("*.r.io", "a.eu.r.io/a", false),
        ("**.r.io", "a.eu.r.io/a", false),
        ("*.r.io", "r.io/a", false),
        ("[::1]:5000", "[::1]:5000/a", true),
        ("https://index.docker.io/v1/", "team/a", true),
        ("docker.io/team", "team/a", true),
        ("https://index.docker.io/v1/", "r.io/a", false),
    ] {
        assert_eq!(image.parse::<ImageName>().unwrap().matches_key(key), expected, "{key} {image}");
    }
}

#[test]
fn pods_use_their_own_secrets_or_else_those_of_their_account() {
    let file = json!({ "auths": { "r.io": { "auth": BASE64_STANDARD.encode("own:p") } } }).to_string();
    let old_file = json!({ "r.io": { "username": "account", "password": "p" } }).to_string();
    let objects = [
        json!({ "kind": "Secret", "metadata": { "name": "own", "namespace": "team" }, "data": { ".dockerconfigjson": BASE64_STANDARD.encode(file) } }),
        json!({ "kind": "Secret", "metadata": { "name": "old" }, "stringData": { ".dockercfg": old_file } }),
        json!({ "kind": "ServiceAccount", "metadata": { "name": "default" }, "imagePullSecrets": [{ "name": "old" }] }),
    ];
    let objects = objects.map(|it| format!("---\n{it}\n")).concat();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    for (fields, namespace, user) in [
        ("imagePullSecrets: [{name: own}]", "team", Some("own")),
        ("imagePullSecrets: [{name: own}]", "other", None),
        ("", "team", Some("account")),
        ("serviceAccountName: other", "team", None),
    ] {
        let found = read_with(pod(fields) + &objects, &[]).unwrap();
        let logins = runtime.block_on(found.secrets.read(None, namespace)).into_iter().map(|it| it.login);
        let expected = user.map(|user| Login::Password { user: user.to_owned(), password: "p".to_owned() });
        assert_eq!(Vec::from_iter(logins), Vec::from_iter(expected), "{fields} {namespace}");
    }
}
