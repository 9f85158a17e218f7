//! Passwords that OpenLDAP's slapd checks.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Stdio;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_chassis::Secret;
use d7y_manager::{GroupMapping, LdapConfig};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use crate::manager::{Manager, PASSWORD, http};

/// It lets a bind without a password succeed, as Active Directory does; and only those search who have bound.
const CONFIGURATION: &str = "
include ROOT/etc/ldap/schema/core.schema
modulepath ROOT/usr/lib/ldap
moduleload back_mdb
moduleload memberof
allow bind_anon_dn
TLSCertificateFile cert.pem
TLSCertificateKeyFile key.pem
database mdb
suffix o=corp
directory .
access to attrs=userPassword by anonymous auth
access to * by users read by anonymous auth
";
/// Each with the password `sesame`.
const ENTRIES: [(&str, &str); 6] = [
    ("d7y", "sn: search"),
    ("a", "sn: ann\nmemberOf: cn=others,o=corp\nmemberOf: cn=team,o=corp"),
    ("b", "sn: bob\nmemberOf: cn=others,o=corp"),
    ("r", "sn: root\nmemberOf: cn=team,o=corp"),
    ("t1", "sn: twin\nmemberOf: cn=team,o=corp"),
    ("t2", "sn: twin\nmemberOf: cn=team,o=corp"),
];

pub struct Slapd {
    process: Child,
    /// For `ldap://` and `ldaps://`.
    ports: [u16; 2],
    directory: tempfile::TempDir,
}

impl Slapd {
    pub async fn start() -> Option<Self> {
        let root = d7y_skip::tools().join("slapd");
        if !root.exists() {
            d7y_skip::test("slapd, which cargo xtask test unpacks");
            return None;
        }
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path();
        std::fs::write(at.join("slapd.conf"), CONFIGURATION.replace("ROOT", root.to_str().unwrap())).unwrap();
        let entry = |(name, rest)| {
            format!("\ndn: cn={name},o=corp\nobjectClass: person\nuserPassword: sesame\n{rest}\n")
        };
        let entries = format!("dn: o=corp\nobjectClass: organization\n{}", ENTRIES.map(entry).concat());
        std::fs::write(at.join("people.ldif"), entries).unwrap();
        let certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out cert.pem \
                           -subj /CN=slapd -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
        succeed(Command::new("openssl").args(certificate.split_whitespace()).current_dir(at)).await;
        let slapd = || {
            let mut command = Command::new(root.join("usr/sbin/slapd"));
            let libraries = root.join(format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH));
            command.env("LD_LIBRARY_PATH", libraries).current_dir(at).kill_on_drop(true);
            command
        };
        succeed(slapd().args(["-T", "add", "-f", "slapd.conf", "-l", "people.ldif"])).await;
        // It takes no port 0, and a free one may be taken meanwhile.
        for _ in 0..5 {
            let free = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
            let ports = free.map(|socket| socket.local_addr().unwrap().port());
            let urls = format!("ldap://127.0.0.1:{} ldaps://127.0.0.1:{}", ports[0], ports[1]);
            let mut process = slapd()
                .args(["-f", "slapd.conf", "-d", "none", "-h", &urls])
                .stderr(Stdio::piped())
                .spawn()
                .unwrap();
            let mut log = BufReader::new(process.stderr.as_mut().unwrap()).lines();
            while let Some(line) = log.next_line().await.unwrap() {
                if line.contains("slapd starting") {
                    until_it_listens(ports).await;
                    return Some(Self { process, ports, directory });
                }
            }
        }
        panic!("slapd does not start");
    }

    /// The files of its certificate for 127.0.0.1, and of the key.
    pub fn certificate(&self) -> [PathBuf; 2] {
        ["cert.pem", "key.pem"].map(|name| self.directory.path().join(name))
    }

    pub fn config(&self) -> LdapConfig {
        LdapConfig {
            url: format!("ldap://127.0.0.1:{}", self.ports[0]),
            bind_dn: "cn=d7y,o=corp".into(),
            bind_password: Secret::new("sesame"),
            base_dn: "o=corp".into(),
            filter: "(sn={name})".into(),
            mappings: vec![GroupMapping {
                group: "cn=team,o=corp".into(),
                role: "guest".into(),
                clusters: Some(vec![1]),
            }],
            ..LdapConfig::default()
        }
    }
}

async fn until_it_listens(ports: [u16; 2]) {
    let listens = async {
        while ports.iter().any(|port| std::net::TcpStream::connect(("127.0.0.1", *port)).is_err()) {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(crate::SOON, listens).await.unwrap();
}

async fn succeed(command: &mut Command) {
    let ended = command.output().await.unwrap();
    assert!(ended.status.success(), "{command:?}: {}", String::from_utf8_lossy(&ended.stderr));
}

async fn log_in(manager: &Manager, name: &str, password: &str) -> (u16, Value) {
    let login = BASE64_STANDARD.encode(format!("{name}:{password}"));
    let request = format!("GET /api/v1/user HTTP/1.0\r\nHost: d7y\r\nAuthorization: Basic {login}\r\n\r\n");
    let answer = http(manager.running.rest, &request).await;
    let body = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();
    (answer.split(' ').nth(1).unwrap().parse().unwrap(), body)
}

#[tokio::test]
async fn a_directory_checks_the_names_that_nobody_has_here_and_its_groups_give_the_role() {
    let Some(mut slapd) = Slapd::start().await else { return };
    let manager = Manager::fresh(|config| config.ldap = slapd.config()).await;
    let (_, ann) = log_in(&manager, "ann", "sesame").await;
    assert_eq!(
        json!([ann["name"], ann["role"], ann["clusters"]]),
        json!(["ldap:ann", "guest", [1]]),
        "{ann}"
    );
    assert_eq!(log_in(&manager, "ANN", "sesame").await.1["id"], ann["id"]);
    for (name, password, expected) in [
        ("ann", "guessed", 401),
        ("ann", "", 401),
        ("an*", "sesame", 401),
        ("twin", "sesame", 401),
        ("root", "sesame", 401),
        ("bob", "sesame", 403),
    ] {
        assert_eq!(log_in(&manager, name, password).await.0, expected, "{name}:{password}");
    }
    slapd.process.kill().await.unwrap();
    for _ in 0..15 {
        assert_eq!(log_in(&manager, "ann", "sesame").await.0, 503, "it is no wrong password");
    }
    assert_eq!(log_in(&manager, "root", PASSWORD).await.0, 200);
}

#[tokio::test]
async fn changed_mappings_apply_at_the_restart_without_a_sign_in() {
    let Some(slapd) = Slapd::start().await else { return };
    let (directory, mut ldap) = (tempfile::tempdir().unwrap(), slapd.config());
    let manager = Manager::start_with(directory.path(), |config| config.ldap = ldap.clone()).await;
    let ann = log_in(&manager, "ann", "sesame").await.1;
    manager.stop().await;
    ldap.mappings[0].clusters = Some(Vec::new());
    let manager = Manager::start_with(directory.path(), |config| config.ldap = ldap).await;
    assert_eq!(manager.get(&format!("/api/v1/users/{}", ann["id"])).await["clusters"], json!([]));
}

#[tokio::test]
async fn a_directory_is_believed_by_its_certificate_and_guessing_is_throttled() {
    let Some(slapd) = Slapd::start().await else { return };
    let (ldaps, [ca_file, _]) = (format!("ldaps://127.0.0.1:{}", slapd.ports[1]), slapd.certificate());
    let by_name = format!("ldap://localhost:{}", slapd.ports[0]);
    for (url, ca_file, expected) in [
        (ldaps.clone(), None, 503),
        (by_name, Some(ca_file.clone()), 503),
        (ldaps, Some(ca_file.clone()), 200),
        (slapd.config().url, Some(ca_file), 200),
    ] {
        let ldap = LdapConfig { url, ca_file, ..slapd.config() };
        let manager = Manager::fresh(|config| config.ldap = ldap.clone()).await;
        assert_eq!(log_in(&manager, "ann", "sesame").await.0, expected, "{ldap:?}");
        if expected == 200 && ldap.url.starts_with("ldaps") {
            let guesses =
                futures_util::future::join_all((0..20).map(|_| log_in(&manager, "bob", "guessed"))).await;
            assert!(guesses.iter().any(|(status, _)| *status == 429), "{guesses:?}");
        }
    }
}
