//! d7y-manager, and its REST as root sees it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::client::Reference;
use super::command::{command, output};
use super::config;
use super::daemon::Daemon;
use super::host::Host;
use super::host::Link;
use super::http;
use super::lab::Lab;
use super::places::Places;
use super::service::{Plan, Service, cluster_secret, host_key};

/// For a password after the start, and for members after their own.
const SOON: Duration = Duration::from_secs(30);

/// What the manager prints before the first password, and after it.
const PASSWORD: (&str, &str) = ("with the password ", ". ");

/// Who keeps alive with the manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Member {
    Scheduler,
    Seed,
}

/// A manager with an empty database, and a token of its first user.
pub struct Manager {
    pub service: Service,
    rest: SocketAddr,
    grpc: SocketAddr,
    password: String,
    token: String,
    /// By which the CLI knows it.
    authority: PathBuf,
}

impl Manager {
    /// Starts it, reads the password that it prints, and has it make a token for jobs.
    ///
    /// # Errors
    /// It does not come up, or refuses the password.
    pub fn start(lab: &Lab, registry: &str) -> Result<Self> {
        let host = lab.host("manager", Link(None))?;
        let at = |port| SocketAddr::new(host.address.into(), port);
        let (rest, grpc, health) =
            (at(config::MANAGER_REST_PORT), at(config::MANAGER_GRPC_PORT), at(config::MANAGER_STATUS_PORT));
        let config = config::Manager { dir: &host.dir, rest, grpc, status: health, registry }.text();
        let (name, program) = ("manager".into(), "d7y-manager");
        let plan = Plan { name, program, config, arguments: Vec::new(), host, health };
        let service = Service::start(lab, plan)?;
        let (password, token) = log_in(&service.daemon, rest)?;
        let mut authority = command(lab.places.daemon("d7y")?, ["cluster", "authority", "--file"]);
        let printed = output(authority.arg(cluster_secret(lab)))?;
        let authority = service.host().dir.join("authority.pem");
        std::fs::write(&authority, printed)
            .with_context(|| format!("cannot write {}", authority.display()))?;
        Ok(Self { service, rest, grpc, password, token, authority })
    }

    /// Starts a manager that has ended again, without its database, and logs in again.
    ///
    /// # Errors
    /// As [`Manager::start`].
    pub fn restart_empty(&mut self, lab: &Lab) -> Result<()> {
        std::fs::remove_dir_all(self.service.host().dir.join("manager"))?;
        // The log has the earlier password.
        let (log, pid) = (self.service.daemon.log(), self.service.daemon.pid());
        std::fs::rename(log, log.with_extension(format!("{pid}.log")))?;
        self.service.restart(lab)?;
        (self.password, self.token) = log_in(&self.service.daemon, self.rest)?;
        Ok(())
    }

    /// Has a host join as a node, with a token.
    ///
    /// # Errors
    /// One of the two commands fails.
    pub fn admit(&self, lab: &Lab, node: &Host) -> Result<()> {
        let (d7y, manager) = (lab.places.daemon("d7y")?, self.grpc.to_string());
        let mut make = command(&d7y, ["cluster", "join-token", "--manager", &manager, "--file"]);
        let token = output(make.arg(cluster_secret(lab)))?;
        let mut join = node.command(&d7y);
        join.args(["cluster", "join", &manager, "--name", &node.name, "--file"]).arg(host_key(node));
        output(join.env("D7Y_JOIN_TOKEN", token)).map(drop)
    }

    /// Where schedulers and peers reach it.
    pub fn grpc(&self) -> SocketAddr {
        self.grpc
    }

    /// Where people reach it.
    pub fn rest(&self) -> SocketAddr {
        self.rest
    }

    /// Of the user `root`.
    pub fn password(&self) -> &str {
        &self.password
    }

    /// A personal access token of root's.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Waits until it tells peers of a member: who asks before that is told again only after a while.
    ///
    /// # Errors
    /// The member does not come.
    pub fn wait_for(&self, member: Member) -> Result<()> {
        self.wait_for_all(member, 1)
    }

    /// As [`Manager::wait_for`], for this number of members.
    ///
    /// # Errors
    /// Fewer members come.
    pub fn wait_for_all(&self, member: Member, count: usize) -> Result<()> {
        let path = match member {
            Member::Scheduler => "/api/v1/schedulers",
            Member::Seed => "/api/v1/seed-peers",
        };
        let authorization = format!("Bearer {}", self.token);
        let mut last = String::new();
        let here = || {
            let answer = http::get_as(self.rest, path, &authorization);
            let rows = answer.and_then(|text| Ok(serde_json::from_str::<Value>(&text)?));
            last = format!("{rows:?}");
            let active = |rows: &Vec<Value>| rows.iter().filter(|row| row["state"] == "active").count();
            rows.is_ok_and(|rows| rows.as_array().is_some_and(|rows| active(rows) >= count))
        };
        let waited = self.service.daemon.wait_ready(SOON, here);
        waited.with_context(|| format!("the manager has no {member:?}: {path} has {last}"))
    }

    /// `d7y preheat` of an image to every peer, waiting for its end.
    ///
    /// # Errors
    /// d7y is not built.
    pub fn preheat(&self, places: &Places, image: &Reference) -> Result<Command> {
        self.d7y(places, &["preheat", &image.to_string(), "--scope", "all-peers", "--wait"])
    }

    /// A `d7y` command that uses this manager as root.
    ///
    /// # Errors
    /// d7y is not built.
    pub fn d7y(&self, places: &Places, words: &[&str]) -> Result<Command> {
        let mut d7y = command(places.daemon("d7y")?, words);
        d7y.args(["--manager", &self.rest.to_string()]).env("D7Y_TOKEN", &self.token);
        d7y.env("D7Y_MANAGER_CA", &self.authority);
        Ok(d7y)
    }
}

/// Returns the first password and a new token.
fn log_in(daemon: &Daemon, rest: SocketAddr) -> Result<(String, String)> {
    let password = first_password(daemon)?;
    let login = format!("Basic {}", BASE64_STANDARD.encode(format!("root:{password}")));
    let wanted = json!({ "name": "rig", "scopes": ["jobs", "schedulers", "seed-peers"] });
    let made = http::post(rest, "/api/v1/personal-access-tokens", &login, &wanted.to_string())?;
    let made: Value = serde_json::from_str(&made).context("the manager's answer is not JSON")?;
    let token = made["token"].as_str().context("the manager's answer has no token")?.to_owned();
    Ok((password, token))
}

/// The daemon is healthy before it has printed the password.
fn first_password(daemon: &Daemon) -> Result<String> {
    let mut found = None;
    daemon.wait_ready(SOON, || {
        let log = std::fs::read_to_string(daemon.log()).unwrap_or_default();
        found = password(&log).map(str::to_owned);
        found.is_some()
    })?;
    found.context("the manager printed no password")
}

fn password(log: &str) -> Option<&str> {
    let (before, after) = PASSWORD;
    log.split_once(before)?.1.split_once(after).map(|(password, _)| password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_found_once_its_line_is_whole() {
        for (log, found) in [
            ("INFO listening\nThe first user is root, with the password aB3. It is shown", Some("aB3")),
            ("The first user is root, with the password aB", None),
            ("", None),
        ] {
            assert_eq!(password(log), found, "{log}");
        }
    }
}
