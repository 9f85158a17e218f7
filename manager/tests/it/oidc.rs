//! A real OpenID provider, and a real browser: `console/tests/sign-in.js`.

use std::path::Path;
use std::process::Stdio;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use crate::manager::{Manager, PASSWORD};

const BROWSER: &str = "/usr/bin/chromium";

#[tokio::test]
async fn cve_2026_49254_people_sign_in_at_a_real_provider_and_its_secret_never_comes_out() {
    let console = Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
    if !console.join("node_modules/oidc-provider").exists() {
        return d7y_skip::test("the console's packages, which npm installs");
    }
    let has_browser = console.join("dist/index.html").exists() && Path::new(BROWSER).exists();
    if !has_browser {
        d7y_skip::part("chromium, and the console, which is built with Node.js");
    }
    let directory = tempfile::tempdir().unwrap();
    let mut manager = Manager::start(directory.path()).await;
    let mut script = Command::new("node")
        .args(["tests/sign-in.js", &manager.running.rest.port().to_string()])
        .args(has_browser.then_some(BROWSER))
        .current_dir(console)
        .env("D7Y_PASSWORD", PASSWORD)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // It ends when nobody is there to answer.
    let (mut done, mut said) =
        (script.stdin.take().unwrap(), BufReader::new(script.stdout.take().unwrap()).lines());
    while let Some(line) = said.next_line().await.unwrap() {
        if line == "kill the manager and start it" {
            manager = manager.again(d7y_manager::Clock::system, directory.path()).await;
            done.write_all(b"\n").await.unwrap();
        }
    }
    assert!(script.wait().await.unwrap().success(), "it says why above");
    for file in ["manager.db", "manager.db-wal"] {
        let bytes = std::fs::read(directory.path().join(file)).unwrap_or_default();
        assert!(!String::from_utf8_lossy(&bytes).contains("the-clients-secret"), "{file}");
    }
}
