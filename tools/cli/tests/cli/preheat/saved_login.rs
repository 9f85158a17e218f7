//! Logins that earlier releases saved, and logins at their managers, without TLS.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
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

#[test]
fn login_works_with_a_manager_that_lacks_the_scope_all_jobs() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let manager = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map(Result::unwrap) {
            let (mut request, mut byte) = (Vec::new(), [0]);
            while !request.ends_with(b"}") {
                stream.read_exact(&mut byte).unwrap();
                request.extend(byte);
            }
            let (status, body) = match String::from_utf8_lossy(&request).contains("all-jobs") {
                true => ("400 Bad Request", r#"{"message":"there is no scope all-jobs"}"#),
                false => ("200 OK", r#"{"id":1,"token":"d7y_old"}"#),
            };
            write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
        }
    });
    let home = tempfile::tempdir().unwrap();
    let login = |flags: &[&str]| {
        let mut command = command(["login", &manager, "--password-stdin"]);
        run(command.args(flags).env_clear().env("XDG_CONFIG_HOME", home.path()), "password")
    };
    login(&["--scope", "all-jobs"]).check(1, &["there is no scope"]);
    login(&[]).check(0, &["covers only jobs;"]);
    assert!(fs::read_to_string(home.path().join("d7y/login.json")).unwrap().contains("d7y_old"));
}
