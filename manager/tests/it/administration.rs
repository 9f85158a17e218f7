//! A real browser at a manager with HTTPS, LDAP and PostgreSQL: `console/tests/administration.js`.

use std::path::Path;
use std::process::Stdio;

use d7y_chassis::Secret;
use d7y_databases::{Dbms, Server};
use d7y_manager::{Config, GroupMapping, LdapConfig};
use d7y_origin::testing::{Access, Ending, FakeRegistry};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use crate::ldap::Slapd;
use crate::manager::{Manager, with_image};

const BROWSER: &str = "/usr/bin/chromium";

#[tokio::test]
async fn an_ldap_user_administers_in_a_browser_over_https_on_postgresql() {
    let console = Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
    if !console.join("dist/index.html").exists() || !Path::new(BROWSER).exists() {
        return d7y_skip::test("chromium, and the console, which is built with Node.js");
    }
    let Some(slapd) = Slapd::start().await else { return };
    let Some(database) = Server::for_test(Dbms::Postgres) else { return };
    let registry = FakeRegistry::start_with(Access::Basic("robot", "sesame"), Ending::Orderly).await;
    let (registry, directory) = (with_image(registry), tempfile::tempdir().unwrap());
    let configure = |config: &mut Config, port: u16| {
        let [certificate, key] = slapd.certificate();
        let admins = GroupMapping { group: "cn=team,o=corp".into(), role: "root".into(), clusters: None };
        config.ldap =
            LdapConfig { ca_file: Some(certificate.clone()), mappings: vec![admins], ..slapd.config() };
        (config.rest.certificate, config.rest.key) = (certificate, key);
        config.rest.listen.set_port(port);
        config.database.url = Secret::new(database.url());
        config.secrets.key = Secret::new("ab".repeat(32));
    };
    let start =
        async |port: u16| Manager::start_with(directory.path(), |config| configure(config, port)).await;
    let first = start(0).await;
    let (rest, mut manager) = (first.running.rest, Some(first));
    let mut script = Command::new("node")
        .args(["tests/administration.js", BROWSER, &format!("https://{rest}"), &registry.host()])
        .current_dir(console)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    // The script ends when its input closes.
    let (mut done, mut orders) =
        (script.stdin.take().unwrap(), BufReader::new(script.stdout.take().unwrap()).lines());
    while let Some(order) = orders.next_line().await.unwrap() {
        match order.as_str() {
            "kill the manager" => manager.take().unwrap().kill().await,
            "start the manager" => manager = Some(start(rest.port()).await),
            other => panic!("unknown order: {other}"),
        }
        done.write_all(b"\n").await.unwrap();
    }
    assert!(script.wait().await.unwrap().success(), "the script has failed; its reasons are above");
}
