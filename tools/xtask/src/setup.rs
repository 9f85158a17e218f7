//! Everything between a fresh Debian and a running demo.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::go_tool::{GO_MODULES, GoTool, Linked, Priority};
use crate::{cache, console, packages, run};

/// nerdctl 2.4 tags and saves images through the transfer service, which Debian 12's containerd 1.6 lacks.
const NERDCTL: &str = "2.1.2";
/// As a build without linker flags says it.
const CONTAINERD: &str = "2.4.4+unknown";
/// What containerd 2.x needs for user namespaces (1.2); Debian 12 has 1.1.
const RUNC: &str = "1.6.1";

/// Debian 12 and conda-forge do not have buildkitd.
const BUILDKIT: &str = "github.com/moby/buildkit@v0.26.0";

const NYDUS: &str = "nydus-rs@2.2.0";
const DRAGONFLY_CLIENT: &str = "dragonfly-client@1.5.10";
/// A test suite for file systems. Debian and conda-forge do not have it.
const PJDFSTEST: &str = "pjdfstest@0.2.2";
/// The minor version of Python that runs the tools from PyPI.
const PYTHON: &str = include_str!("../../../.python-version").trim_ascii();
/// The clients of hubs and of S3, the loaders of models, the fuzzer of the manager's API, and the linters.
const OF_PYPI: &str = "huggingface_hub==2.10.0 modelscope-hub==0.7.3 boto3==1.45.16 awscli==1.46.3 s3cmd==2.4.0 s5cmd==0.3.3 safetensors==0.8.0 gguf==0.19.0 schemathesis==4.32.5 ruff==0.17.9 mypy==2.5.0";
/// Debian 12's rclone has no S3 server yet, and its skopeo writes zstd:chunked layers that do not have their diff id.
const OF_CONDA: [(&str, &str); 5] =
    [("crane", "0.21"), ("oras", "1"), ("seaweedfs", "4.18"), ("rclone", "1.73"), ("skopeo", "1.22")];

/// The programs of tests/kubernetes/cluster.sh, from conda-forge.
const KUBERNETES: [&str; 6] = [
    "kubernetes-server=1.34.3",
    "kubernetes-client=1.34.3",
    "kubernetes-helm=4.2.0",
    "etcd=3.4.16",
    "cni-plugins=1.3.0",
    "coredns=1.8.4",
];

/// cargo-deny is built from its crate, because conda-forge has only an older release.
pub const CARGO_DENY: &str = "0.22.3";
/// The linter of GitHub's workflows, from conda-forge.
const ACTIONLINT: &str = "1.7.12";

/// Links `target/tools` to the cached tools of exactly these versions. Hold the result while installing.
///
/// # Errors
/// The cache is not writable.
pub fn lock_tools() -> Result<File> {
    let pins = |module| std::fs::read(run::workspace().join(GO_MODULES).join(module).join("go.sum")).ok();
    let go = ["containerd", "nerdctl", "runc"].map(pins);
    cache::link_tools((NERDCTL, CONTAINERD, RUNC, NYDUS, PYTHON, OF_PYPI, OF_CONDA, CARGO_DENY, go))
}

/// Installs the programs that tests start. A tool that fails to install is reported, and its tests are skipped.
///
/// # Errors
/// Debian packages cannot be installed, or the cache is not writable.
pub fn for_tests(as_root: bool) -> Result<()> {
    let _lock = lock_tools()?;
    packages::ensure(&[packages::WEB, packages::LINTERS].concat())?;
    if as_root {
        packages::ensure(&[packages::RIG, packages::AS_ROOT, packages::KUBERNETES].concat())?;
        console::browser();
        nerdctl(Priority::Normal);
        containerd();
        if let Err(error) = containerd_1_7() {
            eprintln!("The tests that need containerd 1.7 will be skipped: {error:#}");
        }
        nydus();
        for_inside()?;
        if let Err(error) = guest() {
            eprintln!("The tests that need a QEMU guest will be skipped: {error:#}");
        }
    }
    databases();
    conformance();
    conda_package("actionlint", ACTIONLINT);
    if let Err(error) = kubernetes() {
        eprintln!("The tests that need Kubernetes or helm will be skipped: {error:#}");
    }
    if console::has_node() {
        let _ = run::step("build the console", console::build);
    }
    Ok(())
}

/// Installs the programs without which the tests of `--full` fail instead of being skipped.
///
/// # Errors
/// Debian 13's containerd cannot be downloaded, or the cache is not writable.
pub fn for_full_tests() -> Result<()> {
    let _lock = lock_tools()?;
    containerd_1_7()
}

fn containerd_1_7() -> Result<()> {
    packages::unpack_from("trixie", "containerd", &run::tools_dir().join("containerd-1.7"))
}

/// Installs what `d7y-bench COMMAND ARGS` needs besides the rig's Debian packages.
///
/// # Errors
/// Not root, or an installation failed.
pub fn for_rig(command: &str, args: &[String]) -> Result<()> {
    let _lock = lock_tools()?;
    nerdctl(Priority::Low);
    if args.iter().any(|arg| arg == "models" || arg == "--models") {
        packages::ensure(&["curl"])?;
        python()?;
    }
    match args.first().map(String::as_str) {
        Some("fast") => packages::ensure(&["curl", "isal", "nginx", "openssl", "zstd"])?,
        Some("report" | "rollout") => {
            packages::ensure(&["curl", "iptables", "isal", "nginx", "openssl", "python3-venv"])?;
            containerd();
            if args.iter().any(|arg| arg == "report" || arg == "--nydus") {
                nydus_as_baseline();
            }
        }
        Some("manager") => databases(),
        _ => {}
    }
    if command == "cloud"
        || args.first().is_some_and(|bench| ["cloud", "compare", "disks", "report"].contains(&bench.as_str()))
    {
        packages::ensure(&["aria2", "curl", "isal", "nginx", "python3"])?;
        containerd();
    }
    if args.first().is_some_and(|bench| ["compare", "report"].contains(&bench.as_str())) {
        nydus_as_baseline();
        dragonfly()?;
    }
    if ["histories", "inside", "matrix", "origins", "workloads"].contains(&command) {
        containerd();
    }
    if command == "origins" {
        packages::ensure(&["curl", "nginx"])?;
    }
    if command == "matrix" {
        packages::ensure(&["python3"])?;
        nydus();
        of_conda();
    }
    if command == "inside" {
        for_inside()?;
    }
    if command == "workloads" {
        for_workloads()?;
    }
    Ok(())
}

/// Installs the package managers and builders that the workloads run. Node.js, Go and Rust are the machine's own.
fn for_workloads() -> Result<()> {
    packages::ensure(&["ccache", "git", "make", "python3-pip", "python3-setuptools", "python3-wheel"])?;
    packages::unpack("docker.io", &run::tools_dir().join("docker"))?;
    docker()?;
    for (name, version) in [("pnpm", "10.33"), ("uv", "0.12")] {
        conda_package(name, version);
        ensure!(run::tools_dir().join(name).join("installed").exists(), run::Unavailable::new(name));
    }
    buildkit()
}

/// Builds buildkitd and buildctl inside their module, whose `go.sum` pins the dependencies.
fn buildkit() -> Result<()> {
    let place = run::tools_dir().join("buildkit/");
    if ["buildctl", "buildkitd"].iter().all(|program| place.join(program).exists()) {
        return Ok(());
    }
    let script = r#"go mod download "$1"
        cd "$(go env GOMODCACHE)/$1"
        go build -mod=readonly -trimpath -gcflags=all=-dwarf=false -ldflags '-s -w' -o "$2" ./cmd/buildctl ./cmd/buildkitd"#;
    let mut build = Command::new("sh");
    build.args(["-ec", script, "sh", BUILDKIT]).arg(place).env("CGO_ENABLED", "0");
    run::step("go build buildkit", || run::to_end(&mut build)).context(run::Unavailable::new("BuildKit"))
}

/// Installs Docker and the other programs that the comparison inside containers runs.
fn for_inside() -> Result<()> {
    packages::ensure(&["cpio", "git", "libacl1-dev", "python3", "restic", "rsync", "sqlite3"])?;
    if let Err(error) = docker() {
        eprintln!("The tests that need Docker's containerd image store will be skipped: {error:#}");
    }
    if !run::tools_dir().join("bin/pjdfstest").exists() {
        let mut install = run::cargo();
        install
            .args(["install", "--quiet", "--locked", "--debug", PJDFSTEST, "--root"])
            .arg(run::tools_dir());
        install.env("CARGO_PROFILE_DEV_DEBUG", "0").env_remove("CARGO_TARGET_DIR");
        let _ = run::step("cargo install pjdfstest", || run::to_end(&mut install));
    }
    Ok(())
}

/// Builds nerdctl where Go is present. Without Go, or without its modules, the rig drives
/// containerd through its CRI plugin and ctr: said here, and again in what the demo prints.
fn nerdctl(priority: Priority) {
    GoTool {
        name: "nerdctl",
        version: NERDCTL,
        module: "github.com/containerd/nerdctl/v2",
        packages: &["cmd/nerdctl"],
        linked: Linked::Nothing,
        without: "containerd is driven through its CRI plugin and ctr instead",
    }
    .ensure(priority);
}

/// Builds containerd 2.x with its shim and its ctr where Go is present; Debian 12 has 1.6.
fn containerd() {
    GoTool {
        name: "containerd",
        version: CONTAINERD,
        module: "github.com/containerd/containerd/v2",
        packages: &["cmd/containerd", "cmd/containerd-shim-runc-v2", "cmd/ctr"],
        linked: Linked::Nothing,
        without: "nothing is tried with containerd 2.x",
    }
    .ensure(Priority::Normal);
    GoTool {
        name: "runc",
        version: RUNC,
        module: "github.com/opencontainers",
        packages: &["runc"],
        linked: Linked::Seccomp,
        without: "containerd 2.x has the machine's own, and user namespaces are not tried",
    }
    .ensure(Priority::Normal);
}

/// Installs hf and the other programs from `PyPI`. The caller holds [`lock_tools`].
///
/// # Errors
/// The installation fails.
pub fn python() -> Result<()> {
    // The environment's scripts name it by its path, which must outlive this checkout.
    let python = std::fs::canonicalize(run::tools_dir())?.join("python");
    if std::fs::read_to_string(python.join("installed")).is_ok_and(|installed| installed == OF_PYPI) {
        return Ok(());
    }
    let mut interpreter = PathBuf::from(format!("python{PYTHON}"));
    if !run::in_path(&format!("python{PYTHON}")) {
        interpreter = conda_environment("python", &[format!("python={PYTHON}")])?.join("bin/python");
    }
    run::step("pip install", || {
        run::to_end(Command::new(interpreter).args(["-m", "venv"]).arg(&python))?;
        let install = ["install", "--quiet", "--no-compile", "--cert", "/etc/ssl/certs/ca-certificates.crt"];
        run::to_end(Command::new(python.join("bin/pip")).args(install).args(OF_PYPI.split(' ')))?;
        Ok(std::fs::write(python.join("installed"), OF_PYPI)?)
    })
}

/// Installs clients from PyPI, and S3 servers, crane, oras and skopeo from conda-forge where micromamba is present. Tests that lack one are counted as
/// skipped.
pub fn conformance() {
    let _ = python();
    // Not installed: the machine may have a Docker of its own.
    let _ = packages::unpack("docker.io", &run::tools_dir().join("docker"));
    let _ = packages::unpack("prometheus", &run::tools_dir().join("prometheus"));
    let _ = packages::ensure(packages::FOR_SLAPD)
        .and_then(|()| packages::unpack("slapd", &run::tools_dir().join("slapd")));
    of_conda();
}

fn of_conda() {
    for (name, version) in OF_CONDA {
        conda_package(name, version);
    }
}

/// Installs a package of conda-forge into `target/tools/NAME`, if micromamba is present.
pub fn conda_package(name: &str, version: &str) {
    let prefix = run::tools_dir().join(name);
    // micromamba's own files also exist after an interrupted installation.
    let installed = prefix.join("installed");
    if installed.exists() || !run::in_path("micromamba") {
        return;
    }
    let _ = std::fs::remove_dir_all(&prefix);
    let _ = run::step(&format!("micromamba create {name}"), || {
        let mut create = Command::new("micromamba");
        create.args(["create", "--quiet", "--yes", "--channel", "conda-forge", &format!("{name}={version}")]);
        run::to_end(create.arg("--prefix").arg(std::fs::canonicalize(run::tools_dir())?.join(name)))?;
        Ok(std::fs::write(&installed, version)?)
    });
}

/// Installs Kubernetes and helm, and returns `target/kubernetes`, which links to them.
///
/// # Errors
/// Those of [`conda_environment`].
pub fn kubernetes() -> Result<PathBuf> {
    let link = run::target_dir().join("kubernetes");
    cache::replace_with_link(&link, &conda_environment("kubernetes", &KUBERNETES.map(str::to_owned))?)?;
    Ok(link)
}

/// Installs packages of conda-forge into a cache directory of their own, and returns it.
///
/// # Errors
/// micromamba is missing or fails, or the cache is not writable.
pub fn conda_environment(group: &str, packages: &[String]) -> Result<PathBuf> {
    let (prefix, _lock) = cache::tool_group(group, packages)?;
    let installed = prefix.join("installed");
    if !installed.exists() {
        let list = packages.join(" ");
        ensure!(run::in_path("micromamba"), "install micromamba, which is needed to get {list}");
        std::fs::remove_dir_all(&prefix)?;
        let mut create = Command::new("micromamba");
        create.args(["create", "--quiet", "--yes", "--channel", "conda-forge", "--prefix"]).arg(&prefix);
        run::step(&format!("micromamba create {list}"), || run::to_end(create.args(packages)))
            .context(run::Unavailable::new(&list))?;
        std::fs::write(installed, list)?;
    }
    Ok(prefix)
}

/// Unpacks Debian 13's Docker Engine and its client. Debian 12's has no containerd image store.
fn docker() -> Result<()> {
    packages::unpack_from("trixie", "docker.io docker-cli", &run::tools_dir().join("docker-26"))
}

/// Installs QEMU and unpacks a kernel for its guests. Installing the kernel would add it to this machine's boot menu.
fn guest() -> Result<()> {
    packages::ensure(packages::GUEST)?;
    packages::unpack_dependency("linux-image-6.12-cloud-amd64", &run::tools_dir().join("guest-kernel"))
}

/// Gets the servers of PostgreSQL and MariaDB without their services. Tests that lack one are counted as skipped.
fn databases() {
    // The last two bring the libraries of PostgreSQL's server.
    let _ = packages::ensure(&["mariadb-server-core", "libpq5", "libxml2"]);
    if !Path::new("/usr/share/postgresql/15/postgres.bki").exists() {
        let _ = packages::unpack("postgresql-15", &run::tools_dir().join("postgresql"));
    }
}

/// Builds Nydus's own builder and daemon from their crate, unoptimised: in less than half the time.
fn nydus() {
    install_nydus(&run::tools_dir(), &["--debug"]);
}

/// Builds an optimised Nydus and its snapshotter, for the benchmarks.
fn nydus_as_baseline() {
    install_nydus(&run::tools_dir().join("nydus"), &[]);
    GoTool {
        name: "nydus-snapshotter",
        // Only its makefile sets the version.
        version: "unknown",
        module: "github.com/containerd/nydus-snapshotter",
        packages: &["cmd/containerd-nydus-grpc"],
        linked: Linked::Nothing,
        without: "Nydus cannot be measured",
    }
    .ensure(Priority::Normal);
}

/// Builds Dragonfly's scheduler, dfdaemon and dfget into `target/tools/dragonfly/bin`, for the benchmarks.
fn dragonfly() -> Result<()> {
    let root = run::tools_dir().join("dragonfly");
    if !root.join("bin/dfdaemon").exists() {
        // Its database has generated bindings, and its API imports the standard protobuf types.
        packages::ensure(&["libclang-dev", "libprotobuf-dev"])?;
        // Compiling its own copy of RocksDB would take half an hour.
        conda_package("rocksdb", "10.10");
        let libraries = run::tools_dir().join("rocksdb/lib");
        ensure!(libraries.exists(), run::Unavailable::new("RocksDB"));
        let mut install = run::cargo();
        install.env("ROCKSDB_LIB_DIR", libraries);
        install.args([
            "install",
            "--quiet",
            "--locked",
            DRAGONFLY_CLIENT,
            "--bin",
            "dfdaemon",
            "--bin",
            "dfget",
        ]);
        install.arg("--root").arg(&root).env_remove("CARGO_TARGET_DIR");
        run::step("cargo install dragonfly-client", || run::to_end(&mut install))?;
    }
    if !root.join("bin/scheduler").exists() {
        let scheduler = GoTool {
            name: "dragonfly",
            version: "2.5.1",
            module: "d7y.io/dragonfly/v2",
            packages: &["cmd/scheduler"],
            linked: Linked::Nothing,
            without: "Dragonfly cannot be measured",
        };
        run::step("go build dragonfly", || run::to_end(&mut scheduler.build(&root.join("bin"))))?;
    }
    Ok(())
}

/// Uses the machine's OpenSSL.
fn install_nydus(root: &Path, flags: &[&str]) {
    if !root.join("bin/nydusd").exists() {
        let mut install = run::cargo();
        install.args(["install", "--quiet", "--locked", NYDUS, "--bin", "nydus-image", "--bin", "nydusd"]);
        install.args(flags).arg("--root").arg(root).envs([
            ("OPENSSL_NO_VENDOR", "1"),
            ("CARGO_PROFILE_DEV_DEBUG", "0"),
            ("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false"),
            ("CARGO_PROFILE_DEV_OVERFLOW_CHECKS", "false"),
        ]);
        let _ = run::step("cargo install nydus-rs", || run::to_end(install.env_remove("CARGO_TARGET_DIR")));
    }
}
