//! Hosts as directory trees.

use super::*;

type Files = &'static [(&'static str, &'static str)];

const SERVICES: Files = &[
    ("usr/bin/containerd", ""),
    ("usr/lib/systemd/system/containerd.service", ""),
    ("etc/systemd/system/kubelet.service", ""),
];
const IMPORTS: &str = "version = 3\nimports = [\"/x/config-v3.toml.d/*.toml\"]\n";

fn tree(files: &[Files]) -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, text) in files.concat() {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root
}

/// The layout in one line, or the reason why there is none.
fn detect(files: &[Files]) -> String {
    let root = tree(files);
    let line = match Layout::detect(root.path()) {
        Ok(Layout { distribution, config, drop_in, socket, unit, kubelet, .. }) => {
            format!(
                "{distribution} {unit} {} {} {kubelet:?}",
                drop_in.unwrap_or(config).display(),
                socket.display()
            )
        }
        Err(reason) => reason.to_string(),
    };
    line.replace(root.path().to_str().unwrap(), "")
}

#[test]
fn distributions_with_a_containerd_service() {
    let table: [(Files, &str, &str); 6] = [
        (&[], "containerd", "None"),
        (
            &[("var/lib/kubelet/config.yaml", "")],
            "kubeadm",
            r#"Some(Config("/var/lib/kubelet/config.yaml"))"#,
        ),
        (
            &[("kind/version", ""), ("var/lib/kubelet/config.yaml", "")],
            "kind",
            r#"Some(Config("/var/lib/kubelet/config.yaml"))"#,
        ),
        (
            &[("etc/eks/pause.tar", ""), ("etc/kubernetes/kubelet/config.json", "{}")],
            "eks",
            r#"Some(Config("/etc/kubernetes/kubelet/config.json"))"#,
        ),
        (
            &[("home/kubernetes/kubelet-config.yaml", "")],
            "gke",
            r#"Some(Config("/home/kubernetes/kubelet-config.yaml"))"#,
        ),
        (
            &[("opt/azure/containers/provision.sh", ""), ("etc/default/kubelet", "KUBELET_FLAGS=--v=2\n")],
            "aks",
            r#"Some(Flags("/etc/default/kubelet"))"#,
        ),
    ];
    for (files, name, kubelet) in table {
        let expected = format!(
            "{name} containerd /etc/containerd/config.toml /run/containerd/containerd.sock {kubelet}"
        );
        assert_eq!(detect(&[SERVICES, files]), expected);
    }
}

#[test]
fn distributions_that_embed_containerd() {
    let k3s: Files = &[
        ("etc/systemd/system/k3s-agent.service", ""),
        ("var/lib/rancher/k3s/agent/etc/containerd/config.toml", IMPORTS),
        ("var/lib/rancher/k3s/agent/etc/kubelet.conf.d/00-k3s-defaults.conf", ""),
    ];
    let expected = "k3s k3s-agent /var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.d/d7y.toml \
        /run/k3s/containerd/containerd.sock Some(DropIn(\"/var/lib/rancher/k3s/agent/etc/kubelet.conf.d/50-d7y.conf\"))";
    assert_eq!(detect(&[SERVICES, k3s]), expected);
    let rke2: Files = &[
        ("usr/local/lib/systemd/system/rke2-server.service", ""),
        ("usr/local/lib/systemd/system/rke2-agent.service", ""),
        ("etc/systemd/system/multi-user.target.wants/rke2-agent.service", ""),
        ("var/lib/rancher/rke2/agent/etc/containerd/config.toml", IMPORTS),
    ];
    assert!(
        detect(&[rke2]).starts_with("rke2 rke2-agent /var/lib/rancher/rke2/agent/etc/containerd/config-v3")
    );
    let k0s: Files = &[("etc/systemd/system/k0sworker.service", ""), ("var/lib/k0s/bin/containerd", "")];
    let generated = detect(&[k0s, &[("etc/k0s/containerd.toml", "# k0s_managed=true\n")]]);
    assert!(generated.starts_with("k0s k0sworker /etc/k0s/containerd.d/d7y.toml /run/k0s/containerd.sock"));
    assert!(detect(&[k0s]).starts_with("k0s k0sworker /etc/k0s/containerd.toml "));
}

#[test]
fn running_processes_name_their_own_files() {
    let files: Files = &[
        ("proc/7/comm", "containerd\n"),
        ("proc/7/cmdline", "containerd\0--config\0/opt/c.toml\0"),
        ("opt/c.toml", "[grpc]\naddress = \"/run/c.sock\"\n"),
        ("proc/8/comm", "kubelet\n"),
        (
            "proc/8/cmdline",
            "kubelet\0--config-dir=/d\0--config=/k.yaml\0--container-runtime-endpoint=unix:///var/run/c.sock\0",
        ),
    ];
    assert_eq!(
        detect(&[SERVICES, files]),
        r#"kubeadm containerd /opt/c.toml /run/c.sock Some(Config("/k.yaml"))"#
    );
}

#[test]
fn the_service_wins_over_another_containerd_process() {
    for (service, other) in [(7, 8), (8, 7)] {
        let root = tree(&[SERVICES]);
        for (pid, unit) in [(service, "containerd"), (other, "builder")] {
            let process = root.path().join(format!("proc/{pid}"));
            fs::create_dir_all(&process).unwrap();
            fs::write(process.join("comm"), "containerd\n").unwrap();
            fs::write(process.join("cmdline"), format!("containerd\0--config=/{unit}.toml\0")).unwrap();
            fs::write(process.join("cgroup"), format!("0::/system.slice/{unit}.service\n")).unwrap();
        }
        assert_eq!(Layout::detect(root.path()).unwrap().config, root.path().join("containerd.toml"));
    }
}

#[test]
fn unknown_hosts_get_a_reason() {
    let crio: Files =
        &[("var/lib/kubelet/config.yaml", "containerRuntimeEndpoint: unix:///run/crio/crio.sock\n")];
    let old_k3s: Files = &[
        ("etc/systemd/system/k3s.service", ""),
        ("var/lib/rancher/k3s/agent/etc/containerd/config.toml", "version = 2\n"),
    ];
    let table: [(&[Files], &str); 4] = [
        (&[], "no containerd service"),
        (&[SERVICES, crio], "the kubelet uses unix:///run/crio/crio.sock"),
        (&[SERVICES, &[("etc/os-release", "NAME=B\nID=bottlerocket\n")]], "bottlerocket does not allow"),
        (&[old_k3s], "imports no containerd drop-ins"),
    ];
    for (files, reason) in table {
        assert!(detect(files).contains(reason), "{}", detect(files));
    }
}

#[test]
fn kubelet_references_to_the_image_service_are_found() {
    const SET: &str = "imageServiceEndpoint: unix:///run/d7y/images.sock\n";
    const COMM: (&str, &str) = ("proc/7/comm", "kubelet\n");
    const RUNNING: (&str, &str) = ("proc/7/cmdline", "kubelet\0--config=/k.yaml\0--config-dir\0/k.d\0");
    let table: [(Files, Option<&str>); 7] = [
        (&[], None),
        (
            &[COMM, ("proc/7/cmdline", "kubelet\0--image-service-endpoint=unix:///run/d7y/images.sock\0")],
            Some("its flag --image-service-endpoint"),
        ),
        (&[COMM, RUNNING, ("k.yaml", SET)], Some("/k.yaml")),
        (&[COMM, RUNNING, ("k.d/9.conf", SET)], Some("/k.d/9.conf")),
        (&[COMM, RUNNING, ("k.yaml", "# imageServiceEndpoint: unix:///run/d7y/images.sock\n")], None),
        (&[COMM, RUNNING, ("var/lib/kubelet/config.yaml", SET)], None),
        (&[("var/lib/k0s/kubelet-config.yaml", SET)], Some("/var/lib/k0s/kubelet-config.yaml")),
    ];
    for (files, expected) in table {
        let root = tree(&[files]);
        let found = kubelet_reference(root.path(), Path::new("/run/d7y/images.sock"));
        let found = found.map(|found| found.replace(root.path().to_str().unwrap(), ""));
        assert_eq!(found.as_deref(), expected, "{files:?}");
    }
}
