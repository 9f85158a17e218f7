//! Whether this host has what makes it one of its cluster.

use std::time::SystemTime;

use d7y_identity::{Identity, IdentityError, JoinError, Membership};
use tokio::time::timeout;

use super::check::{Check, Fix};
use super::network::TIMEOUT;
use super::settings::{Settings, is_forbidden};

pub const NAME: &str = "cluster.secret";

/// What the other daemons are asked with, as the peer would.
pub async fn check(settings: &Settings, now: SystemTime) -> (Identity, Check) {
    let config = &settings.peer;
    let shown = config.cluster.secret_file.display();
    if is_forbidden(&config.cluster.secret_file) {
        let detail = format!(
            "skipped this check and those of the manager, scheduler and seeds: only root can read {shown}"
        );
        return (Identity::unencrypted(&config.peer_id), Check::warning(NAME, detail, Fix::sudo()));
    }
    let identity = match config.identity(&config.name().unwrap_or_default()) {
        Ok(identity) => identity,
        Err(error) => {
            let fix = match error {
                IdentityError::OtherRole(_) => join_again(settings),
                _ => Fix::run(format!(
                    "d7y cluster init --file {shown}  # on the first host; the other hosts join with a token or get a copy"
                )),
            };
            return (Identity::unencrypted(&config.peer_id), Check::failed(NAME, error.to_string(), fix));
        }
    };
    let check = match identity.membership() {
        _ if config.cluster.plaintext => {
            let detail =
                "cluster.plaintext is true, so any host that reaches this peer's port can read its cache";
            Check::warning(NAME, detail, settings.set_peer("cluster.plaintext: false"))
        }
        _ if identity.is_open() => {
            Check::ok(NAME, "no cluster secret is needed, because the peer is reachable only from this host")
        }
        Some(own) => joined(settings, &identity, &own, now).await,
        None => Check::ok(NAME, format!("{shown} exists")),
    };
    (identity, check)
}

/// Whether the manager would renew this host's certificate. Without one the node reads registries itself, so these are warnings.
async fn joined(settings: &Settings, identity: &Identity, own: &Membership, now: SystemTime) -> Check {
    let (manager, name) = (&settings.peer.manager, &own.name);
    if !manager.is_set() {
        let detail = format!("{name} has joined, but no manager is configured to renew its certificate");
        return Check::warning(NAME, detail, settings.set_peer("manager.address: HOST:65003"));
    }
    let left = match own.expires().duration_since(now) {
        Ok(left) => format!("expires in {} min", left.as_secs() / 60),
        Err(_) => "has expired".to_owned(),
    };
    match timeout(TIMEOUT, identity.renew(&manager.address)).await {
        Ok(Ok(_)) => Check::ok(NAME, format!("joined as {name}; the manager renews its certificate")),
        Ok(Err(refused @ JoinError::Refused(_))) => {
            Check::warning(NAME, format!("{refused}; the certificate of {name} {left}"), join_again(settings))
        }
        Ok(Err(JoinError::Unreachable(_, error))) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            Check::warning(
                NAME,
                format!("the certificate of {name} {left}; the request to the manager failed: {error}"),
                join_again(settings),
            )
        }
        _ => {
            let detail = format!(
                "the certificate of {name} {left}, and the manager does not answer; hosts accept expired certificates while it is down"
            );
            Check::warning(NAME, detail, Fix::run_on(&manager.address, "systemctl start d7y-manager"))
        }
    }
}

pub fn join_again(settings: &Settings) -> Fix {
    let manager = &settings.peer.manager.address;
    Fix::run(format!(
        "d7y cluster join --replace {manager} TOKEN  # get TOKEN from `d7y cluster join-token` on the manager's host"
    ))
}
