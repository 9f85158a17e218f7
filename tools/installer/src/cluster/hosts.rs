//! Join tokens and hosts, for whoever has the cluster's secret.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow};
use d7y_command::table::Table;
use d7y_identity::{ClusterConfig, Component, Identity};
use d7y_proto::manager::hosts_client::HostsClient;
use d7y_proto::manager::revoke_request::What;
use d7y_proto::manager::{Host, HostList, ListRequest, RevokeRequest, TokenRequest};
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::{MANAGER_PORT, address, host_name, secrets};
use crate::doctor::secrets::parse;

const TIMEOUT: Duration = Duration::from_secs(30);
/// A list of 131,072 hosts with long names.
const MAX_ANSWER_BYTES: usize = 64 << 20;

#[derive(clap::Args, Debug)]
pub struct Manager {
    /// The manager's gRPC address
    #[arg(long, value_name = "HOST[:PORT]", default_value = "127.0.0.1")]
    manager: String,
    /// File with the cluster secret
    #[arg(long, value_name = "PATH", default_value_os_t = ClusterConfig::default().secret_file)]
    file: PathBuf,
}

#[derive(clap::Args, Debug)]
pub struct TokenArgs {
    /// Role that joining hosts may have. Can be repeated
    #[arg(long, value_parser = ["node", "seed", "scheduler"], default_value = "node")]
    role: Vec<String>,
    /// The only cluster that joining hosts may be in, or '*' to let their settings and the clusters' scopes choose. Required if the
    /// manager has several clusters
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Lifetime of the token. Hosts that have joined stay after it expires
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = humantime::parse_duration)]
    ttl: Duration,
    /// Number of hosts that may join with the token
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    uses: u32,
    /// Name to assign to the single host that uses the token. An existing host with that name is then revoked
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    at: Manager,
}

#[derive(clap::Args, Debug)]
pub struct RevokeArgs {
    /// Name of the host to revoke
    #[arg(required_unless_present = "token")]
    host: Option<String>,
    /// Revoke the join token with this id instead. Hosts that have joined with it are not affected
    #[arg(long, value_name = "ID", conflicts_with = "host")]
    token: Option<i64>,
    #[command(flatten)]
    at: Manager,
}

pub fn make_token(args: &TokenArgs) -> Result<ExitCode> {
    let life_ms = u64::try_from(args.ttl.as_millis()).unwrap_or(u64::MAX);
    let request = TokenRequest {
        roles: args.role.clone(),
        cluster: args.cluster.clone(),
        name: args.name.clone(),
        uses: args.uses,
        life_ms,
    };
    let made = args.at.ask(async |client| client.make_token(request).await)?;
    let (id, uses, until) = (made.id, made.uses_left, time(made.expires_ms));
    let hosts = if uses == 1 { "host" } else { "hosts" };
    let cluster = made.cluster.map_or_else(|| "any cluster".to_owned(), |name| format!("the cluster {name}"));
    eprintln!(
        "Token {id} is valid for {uses} {hosts} of {cluster} until {until}, and is shown only once. On each host, run this with the token below:"
    );
    eprintln!("  d7y setup {} --manager {} --token TOKEN", made.roles.join(" "), args.at.public_address()?);
    println!("{}", made.token);
    Ok(ExitCode::SUCCESS)
}

pub fn list(at: &Manager) -> Result<ExitCode> {
    print!("{}", tables(&at.ask(async |client| client.list(ListRequest {}).await)?));
    Ok(ExitCode::SUCCESS)
}

pub fn revoke(args: &RevokeArgs) -> Result<ExitCode> {
    let what = args.host.clone().map(What::Host).or(args.token.map(What::Token));
    args.at.ask(async |client| client.revoke(RevokeRequest { what }).await)?;
    let Some(name) = &args.host else {
        eprintln!("The token is revoked.");
        return Ok(ExitCode::SUCCESS);
    };
    eprintln!(
        "{name} is revoked. Each daemon disconnects it after its next request to the manager (discovery.refresh)."
    );
    let HostList { hosts, tokens, .. } = args.at.ask(async |client| client.list(ListRequest {}).await)?;
    for token in
        tokens.iter().filter(|token| hosts.iter().any(|host| host.name == *name && host.token_id == token.id))
    {
        eprintln!(
            "The host can join again with the same token. To prevent that, run: d7y cluster revoke --token {}",
            token.id
        );
    }
    Ok(ExitCode::SUCCESS)
}

impl Manager {
    /// The address at which other hosts reach the manager: `--manager`, the one that `d7y setup` saved, or this host's name.
    fn public_address(&self) -> Result<String> {
        let given = address(&self.manager, MANAGER_PORT)?;
        let saved = ["peer.yaml", "scheduler.yaml"].into_iter().filter_map(|name| {
            let config = parse(&fs::read_to_string(self.file.with_file_name(name)).ok()?).ok()?;
            config["manager"]["address"].as_str().map(str::to_owned)
        });
        let found = std::iter::once(given.clone()).chain(saved).find(|address| is_remote(address));
        let found = found.unwrap_or_else(|| {
            let port = given.rsplit(':').next().unwrap_or_default();
            format!("{}:{port}", host_name())
        });
        Ok(found.strip_suffix(&format!(":{MANAGER_PORT}")).unwrap_or(&found).to_owned())
    }

    fn ask<T>(
        &self,
        call: impl AsyncFnOnce(&mut HostsClient<Channel>) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        secrets(&self.file)?;
        let config = ClusterConfig { secret_file: self.file.clone(), ..ClusterConfig::default() };
        let me = Identity::open(&config, "d7y", &[Component::Manager], Ipv4Addr::UNSPECIFIED.into())?;
        let manager = address(&self.manager, MANAGER_PORT)?;
        let asking = async {
            let channel = d7y_manager_client::connect(&manager, &me)
                .await
                .map_err(|why| anyhow!("{manager} (use --manager for another address): {why}"))?;
            let answer =
                call(&mut HostsClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)).await;
            answer.map(Response::into_inner).map_err(|status| anyhow!("{}", status.message()))
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let answer = runtime.block_on(async { tokio::time::timeout(TIMEOUT, asking).await });
        answer.with_context(|| format!("the manager at {manager} does not answer"))?
    }
}

/// Whether another host could use this `host:port`.
fn is_remote(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, _)| match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => !ip.is_loopback() && !ip.is_unspecified(),
        Err(_) => host != "localhost",
    })
}

fn tables(HostList { hosts, tokens, now_ms }: &HostList) -> String {
    let state = |host: &Host| match host.revoked_ms {
        Some(_) => "revoked",
        None if host.expires_ms < *now_ms => "expired",
        None => "valid",
    };
    let mut table = Table::new(["HOST", "ROLES", "STATE", "CERTIFICATE UNTIL", "JOINED", "TOKEN"]);
    for host in hosts {
        let (until, joined) = (time(host.expires_ms), time(host.joined_ms));
        table.row([
            host.name.clone(),
            host.roles.join(","),
            state(host).into(),
            until,
            joined,
            host.token_id.to_string(),
        ]);
    }
    let mut usable = Table::new(["TOKEN", "ROLES", "NAME", "USES LEFT", "UNTIL"]);
    for token in tokens {
        let name = token.name.clone().unwrap_or_else(|| "any".to_owned());
        usable.row([
            token.id.to_string(),
            token.roles.join(","),
            name,
            token.uses_left.to_string(),
            time(token.expires_ms),
        ]);
    }
    if tokens.is_empty() { table.text() } else { format!("{}\n{}", table.text(), usable.text()) }
}

fn time(ms: u64) -> String {
    // The last second that RFC 3339 can say.
    let since = Duration::from_millis(ms).min(Duration::from_secs(253_402_300_799));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_printed_address_is_one_that_other_hosts_can_use() {
        let table = [
            ("127.0.0.1", "manager: {address: 'first.example:65003'}", "first.example".to_owned()),
            ("127.0.0.1", "manager: {address: '10.0.0.1:7000'}", "10.0.0.1:7000".to_owned()),
            ("lb.example", "manager: {address: 'first.example:65003'}", "lb.example".to_owned()),
            ("127.0.0.1", "manager: {address: 'localhost:65003'}", host_name()),
            ("[::1]:7000", "not: [valid", format!("{}:7000", host_name())),
        ];
        for (given, config, expected) in table {
            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join("peer.yaml"), config).unwrap();
            let manager = Manager { manager: given.into(), file: directory.path().join("cluster.secret") };
            assert_eq!(manager.public_address().unwrap(), expected, "{given} {config}");
        }
    }
}
