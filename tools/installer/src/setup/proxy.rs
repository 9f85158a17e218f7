//! Gives the peer the proxy that containerd pulls through, and the kubelet's credential providers.

use std::os::unix::net::UnixStream;
use std::path::Path;

use d7y_origin::PROVIDER_FLAGS;

use super::files::{Content, Edit};
use super::paths::PROXY_VARIABLES;
use crate::containerd::kubelet_flags;

/// The wanted state of the file that the peer's unit reads. `None` leaves it alone, because containerd is not running.
///
/// The running process is asked, since its variables may come from a unit, a drop-in, an environment file or systemd's defaults.
pub fn edit(root: &Path, containerd_socket: &Path, warnings: &mut Vec<String>) -> Option<Edit> {
    let process =
        rustix::net::sockopt::socket_peercred(UnixStream::connect(containerd_socket).ok()?).ok()?.pid;
    let text = variables(&String::from_utf8_lossy(&std::fs::read(format!("/proc/{process}/environ")).ok()?));
    if ["_proxy=\"https://", "_proxy=\"socks"].iter().any(|kind| text.contains(kind)) {
        warnings.push("containerd uses an HTTPS or SOCKS proxy, which d7y does not support; set origin.proxy to an HTTP proxy".into());
    }
    let text = text + &provider_variables(root);
    // A proxy's URL may hold a password.
    let content = if text.is_empty() { Content::Absent } else { Content::Secret(text) };
    Some(Edit::new(root.join(PROXY_VARIABLES), content).read_by("d7y-peer"))
}

/// The proxy variables of a process's environment, as lines of an `EnvironmentFile`. They are in lower case, because the peer prefers upper
/// case: a variable that an administrator has set in the peer's own unit then still applies.
fn variables(environment: &str) -> String {
    let value = |name: &str| {
        let of = |name: &str| {
            environment.split('\0').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='))
        };
        [name.to_uppercase().as_str(), name].into_iter().filter_map(of).find(|value| !value.is_empty())
    };
    if value("https_proxy").or(value("http_proxy")).is_none() {
        return String::new();
    }
    ["https_proxy", "http_proxy", "no_proxy"]
        .into_iter()
        .filter_map(|name| Some(line(name, value(name)?)))
        .collect()
}

/// The lines for the kubelet's credential providers. They stay as they are while the kubelet is not running.
fn provider_variables(root: &Path) -> String {
    let names = PROVIDER_FLAGS.map(|(_, name)| name);
    let Some(values) = kubelet_flags(root, PROVIDER_FLAGS.map(|(flag, _)| flag)) else {
        let text = std::fs::read_to_string(root.join(PROXY_VARIABLES)).unwrap_or_default();
        return text
            .split_inclusive('\n')
            .filter(|line| names.iter().any(|name| line.starts_with(name)))
            .collect();
    };
    names.into_iter().zip(values).filter_map(|(name, value)| Some(line(name, &value?))).collect()
}

fn line(name: &str, value: &str) -> String {
    let quoted =
        ["\\", "\"", "$", "`"].iter().fold(value.to_owned(), |text, it| text.replace(it, &format!("\\{it}")));
    format!("{name}=\"{quoted}\"\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_providers_come_from_the_kubelet_and_stay_while_it_restarts() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            std::fs::create_dir_all(root.path().join(path).parent().unwrap()).unwrap();
            std::fs::write(root.path().join(path), text).unwrap();
        };
        let expected =
            "KUBELET_CREDENTIAL_PROVIDER_CONFIG=\"/p.json\"\nKUBELET_CREDENTIAL_PROVIDER_BIN_DIR=\"/bin\"\n";
        write("proc/7/comm", "kubelet\n");
        write(
            "proc/7/cmdline",
            "kubelet\0--image-credential-provider-config=/p.json\0--image-credential-provider-bin-dir\0/bin\0",
        );
        assert_eq!(provider_variables(root.path()), expected);
        write(PROXY_VARIABLES, &format!("no_proxy=\"a\"\n{expected}"));
        write("proc/7/cmdline", "kubelet\0");
        assert_eq!(provider_variables(root.path()), "");
        write("proc/7/comm", "other\n");
        assert_eq!(provider_variables(root.path()), expected);
    }

    #[test]
    fn only_proxy_variables_are_copied() {
        for (environment, expected) in [
            ("PATH=/bin\0NO_PROXY=a\0HTTPS_PROXY=\0", ""),
            (
                "HTTPS_PROXY=http://a:1\0https_proxy=http://b:1\0no_proxy=c, .d\0",
                "https_proxy=\"http://a:1\"\nno_proxy=\"c, .d\"\n",
            ),
            ("TOKEN=x\0http_proxy=http://me:p\"$\\@a:1", "http_proxy=\"http://me:p\\\"\\$\\\\@a:1\"\n"),
        ] {
            assert_eq!(variables(environment), expected);
        }
    }
}
