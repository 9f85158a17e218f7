//! Generates and checks the Secret of a Helm release. A template cannot do it: it would not be deterministic, and cannot derive keys.

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use d7y_identity::{ClusterFile, ClusterSecret, IndexKey};
use serde_json::{Value, json};

use super::release::{Release, metadata};

/// The manager's minimum.
const MIN_PASSWORD_CHARS: usize = 8;

pub async fn init(release: &Release, name: &str, must_exist: bool) -> Result<()> {
    let (client, secrets) = (release.client(), release.collection("secrets"));
    if !must_exist {
        let object = json!({ "metadata": metadata(name), "stringData": generate() });
        if client.create(&secrets, &object).await?.is_some() {
            eprintln!("d7y: generated the Secret {name}");
        }
    }
    let secret = client.get(&format!("{secrets}/{name}")).await;
    let secret = secret.with_context(|| format!("cannot read the Secret {name}"))?;
    let file = check(&secret["data"]).with_context(|| format!("the Secret {name} is invalid"))?;
    let authorities: Vec<_> = file.secrets.iter().map(ClusterSecret::public).collect();
    let pem: String = file.secrets.iter().map(ClusterSecret::authority_pem).collect();
    release.publish(&authorities, &pem).await
}

fn generate() -> Value {
    // 32 random bytes in hex.
    let random = || ClusterSecret::generate().expose();
    let index_key = IndexKey::generate();
    json!({
        "cluster.secret": format!("{}\n{}\n", random(), index_key.line()),
        "index.key": index_key.expose(),
        "secrets.key": random(),
        "root-password": random().chars().take(32).collect::<String>(),
    })
}

fn check(data: &Value) -> Result<ClusterFile> {
    let text = |key: &str| -> Result<String> {
        let encoded = data[key].as_str().with_context(|| format!("it has no key {key}"))?;
        String::from_utf8(BASE64_STANDARD.decode(encoded)?).with_context(|| format!("{key} is not text"))
    };
    let cluster = text("cluster.secret")?;
    let file = ClusterFile::parse(&cluster).ok().filter(|file| !file.secrets.is_empty());
    let file = file.context("cluster.secret must be the file that `d7y cluster init` writes")?;
    let index_key = IndexKey::parse(&text("index.key")?).ok().context("index.key must be 64 hex digits")?;
    ensure!(
        cluster.contains(&index_key.line()),
        "cluster.secret does not list the public key of index.key; take both from one run of `d7y cluster init`"
    );
    ensure!(ClusterSecret::parse(&text("secrets.key")?).is_ok(), "secrets.key must be 64 hex digits");
    let password = text("root-password")?;
    ensure!(
        password.chars().count() >= MIN_PASSWORD_CHARS && password.trim() == password,
        "root-password must have at least {MIN_PASSWORD_CHARS} characters, and no space or newline at its ends"
    );
    Ok(file)
}
