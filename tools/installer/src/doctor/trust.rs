//! Whether nodes can use what seeds have made of layers.

use d7y_identity::{Identity, PublicKey};
use d7y_peer::Role;
use d7y_peer::status::StatusView;

use super::check::{Check, Fix};
use super::settings::Settings;

const NAME: &str = "index.trust";
const RESTART: &str = "systemctl restart d7y-peer";

/// What the files say, and what the running peer has met.
pub fn check(settings: &Settings, identity: &Identity, running: Option<&StatusView>) -> Option<Check> {
    let config = &settings.peer;
    let trust = &config.index_trust;
    let has_key = !trust.signing_key.is_empty() || trust.signing_key_file.exists();
    let of_cluster = identity.index_keys();
    if config.role == Role::Seed {
        return (!has_key && !of_cluster.is_empty()).then(|| {
            let detail = "this seed signs with a key of its own: nodes that do not list that key must index each layer themselves";
            Check::warning(NAME, detail, fetch_key(settings))
        });
    }
    let listed = trust.public_keys.iter().map(|key| key.to_ascii_lowercase());
    let known: Vec<String> = listed.chain(of_cluster.iter().map(|key| PublicKey(*key).to_string())).collect();
    let alone = config.seeds.is_empty() && config.scheduler.address.is_empty() && !config.manager.is_set();
    match untrusted(settings, &known, running) {
        Some(check) => Some(check),
        None if alone => None,
        None if known.is_empty() && !has_key && !config.cluster.authority.as_os_str().is_empty() => {
            let detail = "no signing key is trusted, so this node rejects other peers' indexes and indexes each layer \
             itself (each seed logs its key at startup: journalctl -u d7y-peer | grep public_key)";
            let fix = settings.set_peer("indexTrust.publicKeys: [KEY OF EACH SEED]");
            Some(Check::warning(NAME, detail, fix))
        }
        None if known.is_empty() && !has_key => {
            let secret = config.cluster.secret_file.display();
            let fix = format!(
                "d7y cluster init --file {secret}  # on the first host; then copy the files that it lists to the other hosts"
            );
            let detail = "no signing key is trusted, so this node rejects other peers' indexes and indexes each layer itself";
            Some(Check::warning(NAME, detail, Fix::run(fix)))
        }
        None => Some(Check::ok(NAME, "this node knows the public keys with which seeds sign layer indexes")),
    }
}

/// Whose indexes are of no use to the running peer. Whether a key is a seed's only that seed can say: none is proposed here.
fn untrusted(settings: &Settings, known: &[String], running: Option<&StatusView>) -> Option<Check> {
    let met = running.map_or(&[][..], |peer| &peer.untrusted_seeds);
    let is_known = |key: &str| known.iter().any(|known| known.eq_ignore_ascii_case(key));
    let seed = met.iter().find(|seed| !is_known(&seed.public_key)).or(met.first())?;
    let (address, key) = (&seed.address, &seed.public_key);
    if is_known(key) {
        let detail = format!("{key} is trusted now, but the running peer was started without it");
        return Some(Check::warning(NAME, detail, Fix::run(RESTART)));
    }
    let detail = format!(
        "{address} signs indexes with {key}, which this node does not trust, so it indexes each layer itself; if the \
         seed cannot have the cluster's key, list its key under indexTrust.publicKeys"
    );
    Some(Check::warning(NAME, detail, Fix::run_on(address, fetch_key(settings))))
}

fn fetch_key(settings: &Settings) -> Fix {
    let file = settings.peer.index_trust.signing_key_file.display();
    Fix::run(format!("scp -p FIRST-HOST:{file} {file} && {RESTART}  # where `d7y cluster init` was run"))
}
