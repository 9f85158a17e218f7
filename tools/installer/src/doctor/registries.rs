//! Whether registries can be reached the way the peer goes, and whether the clocks agree.

use std::collections::{BTreeSet, HashMap};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use d7y_origin::{Origin, OriginError, Place, Pong};
use tokio::time::timeout;

use super::check::{Check, Fix};
use super::network::TIMEOUT;
use super::settings::Settings;

const NAME: &str = "registry";
/// The Date header has whole seconds; certificates and tokens forgive some tens.
const CLOCK_WARNING: Duration = Duration::from_secs(10);
const CLOCK_FAILED: Duration = Duration::from_secs(60);

/// A host that was asked, once for all the registries that lead to it.
struct Asked {
    place: Place,
    /// None: nothing within [`TIMEOUT`].
    answer: Option<Result<Pong, OriginError>>,
    /// How long after the first question the answer was there.
    after: Duration,
}

pub async fn check(settings: &Settings, more: &[String], now: SystemTime) -> Vec<Check> {
    let config = &settings.peer;
    let environment = environment_of(&config.local.socket);
    let variable = |name: &str| match &environment {
        Some(theirs) => theirs.get(name).cloned(),
        None => std::env::var(name).ok(),
    };
    let origin = match Origin::in_environment(config.origin.clone(), &variable) {
        Ok(origin) => origin,
        Err(error) => {
            let file = settings.peer_file.display();
            let fix = Fix::run(format!("sudoedit {file} && d7y-peer --config {file} --check-config"));
            return vec![Check::failed(NAME, error.to_string(), fix)];
        }
    };
    let configured = config.origin.registries.iter().map(|registry| &registry.host);
    let (mut asked, mut checks, began) = (Vec::new(), Vec::new(), Instant::now());
    // People paste URLs. What is said of one is shown in the console, so its login is left out.
    let bare = |url: &String| {
        let host = url.rsplit('@').next().unwrap_or_default();
        host.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/').to_owned()
    };
    for host in &configured.chain(more).map(bare).collect::<BTreeSet<_>>() {
        if let Err(error) = ask(&origin, host, (&mut asked, began)).await {
            let fix = Fix::run(format!("curl -v https://{host}/v2/"));
            checks.push(Check::warning(NAME, format!("{host}: {error}"), fix));
        }
    }
    let skew = asked.iter().find_map(|asked| clock_skew(asked.pong()?, now + asked.after));
    checks.extend(asked.into_iter().map(|asked| registry(settings, asked)));
    for fault in origin.diagnosis().certs_faults() {
        let directories = &config.origin.certs_directory;
        let directory = std::env::split_paths(directories).next().unwrap_or_default();
        let (directories, directory) = (directories.display(), directory.display());
        let fix = Fix::run(format!("sudoedit {directory}/REGISTRY/hosts.toml"));
        checks.push(Check::warning("registry.certs", format!("{directories}: {fault}"), fix));
    }
    if checks.is_empty() {
        return vec![Check::ok(NAME, "not checked; to check a registry and the clock, add --registry HOST")];
    }
    checks.push(clock(skew));
    checks
}

/// Of the peer that listens there: whoever asks the doctor may have a proxy, and a home, that the peer has not. None where it does not
/// run, or may not be looked at.
fn environment_of(socket: &Path) -> Option<HashMap<String, String>> {
    let stream = UnixStream::connect(socket).ok()?;
    let process = rustix::net::sockopt::socket_peercred(&stream).ok()?.pid;
    let environment = std::fs::read(format!("/proc/{process}/environ")).ok()?;
    let variables = environment.split(|byte| *byte == 0).filter_map(|line| {
        let (name, value) = std::str::from_utf8(line).ok()?.split_once('=')?;
        Some((name.to_owned(), value.to_owned()))
    });
    // systemd gives its services none; they are root's.
    let home = std::iter::once(("HOME".to_owned(), "/root".to_owned()));
    Some(home.chain(variables).collect())
}

/// Asks whom a pull would ask: nobody behind a mirror that answers, and nobody a second time.
async fn ask(
    origin: &Origin,
    registry: &str,
    (asked, began): (&mut Vec<Asked>, Instant),
) -> Result<(), OriginError> {
    for place in origin.diagnosis().places(registry).await? {
        let known = asked.iter().position(|asked| asked.place.url == place.url);
        let at = match known {
            Some(at) => {
                asked[at].place.way.mirror_of.extend(place.way.mirror_of);
                at
            }
            None => {
                let answer = timeout(TIMEOUT, origin.diagnosis().ping(&place)).await.ok();
                asked.push(Asked { place, answer, after: began.elapsed() });
                asked.len() - 1
            }
        };
        if asked[at].pong().is_some_and(Pong::is_registry) {
            break;
        }
    }
    Ok(())
}

impl Asked {
    fn pong(&self) -> Option<&Pong> {
        self.answer.as_ref()?.as_ref().ok()
    }
}

fn registry(settings: &Settings, asked: Asked) -> Check {
    let Asked { place: Place { name, url, way, .. }, answer, .. } = asked;
    let look = Fix::run(format!("curl -v {url}"));
    match answer {
        Some(Ok(pong)) if pong.is_registry() => Check::ok(NAME, format!("{name} answers ({url}; {way})")),
        Some(Ok(Pong { status, .. })) => Check::warning(
            NAME,
            format!("{name}: returned {status}, which is not a registry's response ({way})"),
            look,
        ),
        Some(Err(error @ OriginError::Tls { .. })) => {
            let line = format!("origin.registries: [{{host: \"{name}\", caFile: PEM OF ITS AUTHORITY}}]");
            Check::warning(NAME, format!("{name}: {error}"), settings.set_peer(line))
        }
        Some(Err(error)) => Check::warning(NAME, format!("{name}: {error} ({way})"), look),
        None => Check::warning(NAME, format!("{name}: no answer within {TIMEOUT:?} ({way})"), look),
    }
}

/// How far this node's clock is from the registry's.
fn clock_skew(pong: &Pong, ours: SystemTime) -> Option<Duration> {
    let theirs = httpdate::parse_http_date(pong.date.as_deref()?).ok()?;
    Some(ours.duration_since(theirs).unwrap_or_else(|earlier| earlier.duration()))
}

fn clock(skew: Option<Duration>) -> Check {
    const NAME: &str = "clock";
    let fix = Fix::run("timedatectl set-ntp true; timedatectl timesync-status");
    let Some(skew) = skew else {
        return Check::warning(NAME, "not checked, because no registry answered with its time", fix);
    };
    let detail = format!("differs from the registry's by {} s", skew.as_secs());
    match skew {
        skew if skew >= CLOCK_FAILED => {
            Check::failed(NAME, format!("{detail}: certificates and tokens are refused"), fix)
        }
        skew if skew >= CLOCK_WARNING => Check::warning(NAME, detail, fix),
        _ => Check::ok(NAME, detail),
    }
}
