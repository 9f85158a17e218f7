//! Logins that earlier releases saved, against a manager without TLS.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::{Ended, Site, command, run};

#[tokio::test(flavor = "multi_thread")]
async fn login_without_a_scheme_uses_http_only_on_request() {
    let site = Site::alone().await;
    // Linux connects this address to loopback, and the CLI treats it as another host.
    let address = format!("0.0.0.0:{}", site.rest.port());
    let (http, https) = (format!("http://{address}"), format!("https://{address}"));
    let file = site.directory.path().join("d7y/login.json");
    fs::create_dir(file.parent().unwrap()).unwrap();
    let advice = format!("run `d7y login {http}`, or pass `--manager {http}`");
    for (saved, named, succeeds, message) in [
        (&address, None, false, advice.as_str()),
        (&address, Some(&http), true, "sending the saved token unencrypted"),
        (&http, None, true, ""),
        (&https, Some(&http), false, "a personal access token is needed"),
    ] {
        fs::write(&file, serde_json::json!({ "manager": saved, "token": site.token }).to_string()).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        let mut command = command(["job", "ls"]);
        command.env_clear().env("XDG_CONFIG_HOME", site.directory.path());
        command.args(named.into_iter().flat_map(|named| ["--manager", named]));
        let Ended { code, stderr: told, .. } = run(&mut command, "");
        assert_eq!(code == Some(0), succeeds, "{saved} {named:?}: {told}");
        assert!(told.contains(message), "{saved} {named:?}: {told}");
    }
}
