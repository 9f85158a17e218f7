//! Everything between a fresh Debian and a running demo.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, bail};

use crate::{packages, run};

/// The last nerdctl whose module and dependencies a module proxy is known to answer for.
const NERDCTL: &str = "2.1.2";
/// As a build without linker flags says it.
const CONTAINERD: &str = "2.4.2+unknown";
/// What containerd 2.x needs for user namespaces (1.2); Debian 12 has 1.1.
const RUNC: &str = "1.3.3";

const NYDUS: &str = "nydus-rs@2.2.0";
/// The clients of hubs and of S3, the loaders of models, and the fuzzer of the manager's API.
const OF_PYPI: &str = "huggingface_hub==2.8.0 modelscope-hub==0.5.1 boto3==1.45.8 awscli==1.46.3 s3cmd==2.4.0 s5cmd==0.3.3 safetensors==0.8.0 gguf==0.19.0 schemathesis==4.32.5";
/// Debian 12's rclone has no S3 server yet, and its skopeo writes zstd:chunked layers that do not have their diff id.
const OF_CONDA: [(&str, &str); 5] =
    [("crane", "0.21"), ("oras", "1"), ("seaweedfs", "4.18"), ("rclone", "1.73"), ("skopeo", "1.22")];

/// Installs and builds all that demo, bench and test need, except d7y itself.
///
/// # Errors
/// Not root, or an installation failed.
pub fn everything() -> Result<()> {
    packages::ensure(packages::BUILD)?;
    packages::ensure(packages::RIG)?;
    nerdctl();
    Ok(())
}

/// Sets up, builds the daemons and becomes `d7y-bench`.
pub fn then_bench(command: &str, args: &[String]) -> Result<ExitCode> {
    let wants_help = args.iter().any(|arg| arg == "--help" || arg == "-h");
    if !wants_help && !run::is_root() {
        bail!("cargo xtask {command} makes network namespaces and mounts: run it as root");
    }
    if !wants_help {
        everything()?;
        if let Err(error) = run::step("build the console", crate::console::build) {
            eprintln!("The manager will have no console: {error:#}");
        }
    }
    if args.first().is_some_and(|bench| bench == "doors") && !wants_help {
        packages::ensure(&["aria2", "curl", "mitmproxy", "nginx", "squid", "wrk"])?;
    }
    if args.iter().any(|arg| arg == "models" || arg == "--models") && !wants_help {
        packages::ensure(&["curl", "python3-venv"])?;
        python()?;
    }
    if args.first().is_some_and(|bench| bench == "image") && !wants_help {
        packages::ensure(&["curl", "openssl", "time", "util-linux-extra", "zstd"])?;
    }
    if args.first().is_some_and(|bench| bench == "manager") && !wants_help {
        databases();
    }
    if command == "matrix" && !wants_help {
        packages::ensure(&["python3"])?;
        nydus();
        of_conda();
    }
    run::step("build the daemons and the rig (release)", build)?;
    let mut bench = Command::new(run::target_dir().join("release/d7y-bench"));
    if command != "bench" {
        bench.arg(command);
    }
    bench.args(args).env("D7Y_TARGET_DIR", run::target_dir());
    let error = bench.exec();
    Err(error).context("cannot start d7y-bench")
}

/// Builds every daemon, and the rig that starts them, optimised.
fn build() -> Result<()> {
    let mut build = run::cargo();
    build.args(["build", "--release", "--locked", "--bins"]);
    for package in ["d7y-manager", "d7y-peer", "d7y-scheduler", "d7y-snapshotter", "d7y-bench", "d7y-cli"] {
        build.args(["-p", package]);
    }
    run::to_end(&mut build)
}

/// Programs that Debian does not have, built with Go from a module whose go.sum pins all that they need.
struct GoTool {
    name: &'static str,
    version: &'static str,
    module: &'static str,
    /// Packages of the module, called as their programs. Each says its version.
    packages: &'static [&'static str],
    linked: Linked,
    without: &'static str,
}

/// Builds nerdctl where Go is present. Without Go, or without its modules, the rig drives
/// containerd through its own API: said here, and again in what the demo prints.
pub fn nerdctl() {
    GoTool {
        name: "nerdctl",
        version: NERDCTL,
        module: "github.com/containerd/nerdctl/v2",
        packages: &["cmd/nerdctl"],
        linked: Linked::Nothing,
        without: "containerd is driven through its API instead",
    }
    .ensure();
}

/// Builds containerd 2.x with its shim and its ctr where Go is present; Debian 12 has 1.6.
pub fn containerd() {
    GoTool {
        name: "containerd",
        version: CONTAINERD,
        module: "github.com/containerd/containerd/v2",
        packages: &["cmd/containerd", "cmd/containerd-shim-runc-v2", "cmd/ctr"],
        linked: Linked::Nothing,
        without: "nothing is tried with containerd 2.x",
    }
    .ensure();
    GoTool {
        name: "runc",
        version: RUNC,
        module: "github.com/opencontainers",
        packages: &["runc"],
        linked: Linked::Seccomp,
        without: "containerd 2.x has the machine's own, and user namespaces are not tried",
    }
    .ensure();
}

fn python() -> Result<()> {
    let python = run::tools_dir().join("python");
    if std::fs::read_to_string(python.join("installed")).is_ok_and(|installed| installed == OF_PYPI) {
        return Ok(());
    }
    run::step("pip install", || {
        run::to_end(Command::new("/usr/bin/python3").args(["-m", "venv"]).arg(&python))?;
        let install = ["install", "--quiet", "--no-compile", "--cert", "/etc/ssl/certs/ca-certificates.crt"];
        run::to_end(Command::new(python.join("bin/pip")).args(install).args(OF_PYPI.split(' ')))?;
        Ok(std::fs::write(python.join("installed"), OF_PYPI)?)
    })
}

/// Installs clients from PyPI, and S3 servers, crane, oras and skopeo from conda-forge where micromamba is present. Tests that lack one are counted as
/// skipped.
pub fn judges() {
    let _ = python();
    // Not installed: the machine may have a Docker of its own.
    let _ = packages::unpack("docker.io", &run::tools_dir().join("docker"));
    let _ = packages::ensure(packages::FOR_SLAPD)
        .and_then(|()| packages::unpack("slapd", &run::tools_dir().join("slapd")));
    of_conda();
}

fn of_conda() {
    for (name, version) in OF_CONDA {
        let (prefix, package) = (run::tools_dir().join(name), format!("{name}={version}"));
        if !prefix.join("bin").exists() && run::in_path("micromamba") {
            let create = ["create", "--quiet", "--yes", "--channel", "conda-forge", &package, "--prefix"];
            let _ = run::step("micromamba create", || {
                run::to_end(Command::new("micromamba").args(create).arg(&prefix))
            });
        }
    }
}

/// Gets the servers of PostgreSQL and MariaDB without their services. Tests that lack one are counted as skipped.
pub fn databases() {
    // The last two bring the libraries of PostgreSQL's server.
    let _ = packages::ensure(&["mariadb-server-core", "libpq5", "libxml2"]);
    if !Path::new("/usr/share/postgresql/15/postgres.bki").exists() {
        let _ = packages::unpack("postgresql-15", &run::tools_dir().join("postgresql"));
    }
}

/// Builds Nydus's own builder and daemon from their crate, unoptimised and with the machine's OpenSSL: in less than half the time.
pub fn nydus() {
    if !run::tools_dir().join("bin/nydusd").exists() {
        let mut install = run::cargo();
        install
            .args([
                "install",
                "--quiet",
                "--locked",
                "--debug",
                NYDUS,
                "--bin",
                "nydus-image",
                "--bin",
                "nydusd",
            ])
            .arg("--root")
            .arg(run::tools_dir());
        install.envs([
            ("OPENSSL_NO_VENDOR", "1"),
            ("CARGO_PROFILE_DEV_DEBUG", "0"),
            ("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false"),
            ("CARGO_PROFILE_DEV_OVERFLOW_CHECKS", "false"),
        ]);
        let _ = run::step("cargo install nydus-rs", || run::to_end(install.env_remove("CARGO_TARGET_DIR")));
    }
}

/// What of C a program needs.
enum Linked {
    Nothing,
    /// The system call filters that nerdctl gives every container: without them runc starts none.
    Seccomp,
}

impl Linked {
    fn cgo_and_tags(&self) -> (&'static str, &'static str) {
        match self {
            Self::Nothing => ("0", ""),
            Self::Seccomp => ("1", "seccomp"),
        }
    }

    /// A word of `--version` that a build without it does not say.
    fn said(&self) -> Option<&'static str> {
        match self {
            Self::Nothing => None,
            Self::Seccomp => Some("libseccomp:"),
        }
    }
}

impl GoTool {
    fn ensure(&self) {
        let Self { name, version, without, packages, linked, .. } = self;
        let place = run::tools_dir();
        let programs = packages.iter().map(|package| package.trim_start_matches("cmd/"));
        let words: Vec<&str> = std::iter::once(*version).chain(linked.said()).collect();
        if programs.into_iter().all(|program| says(&place.join(program), &words)) {
            return;
        }
        if !run::in_path("go") {
            eprintln!("Go is not here, so there will be no {name} {version}: {without}.");
            return;
        }
        eprintln!("This builds {name} {version} with Go, into {} (about a minute).", place.display());
        if run::step(&format!("go build {name}"), || run::to_end(&mut self.build(&place))).is_err() {
            eprintln!("{name} could not be built: {without}.");
        }
    }

    fn build(&self, place: &Path) -> Command {
        let (cgo, tags) = self.linked.cgo_and_tags();
        let mut go = Command::new("go");
        // A path that ends with a slash is a directory, whatever the number of programs.
        go.args([
            "build",
            "-mod=readonly",
            "-trimpath",
            "-gcflags=all=-dwarf=false",
            "-tags",
            tags,
            "-ldflags",
            "-s -w",
            "-o",
        ])
        .arg(place.join(""))
        .args(self.packages.iter().map(|package| format!("{}/{package}", self.module)))
        .current_dir(run::workspace().join("tools/bench/go").join(self.name))
        .env("CGO_ENABLED", cgo)
        // The compiler's own collector, which by default saves memory.
        .env("GOGC", "400");
        go
    }
}

/// Whether the tool is there and its `--version` has all these words.
pub fn says(binary: &Path, words: &[&str]) -> bool {
    Command::new(binary).arg("--version").output().is_ok_and(|output| {
        let said = String::from_utf8_lossy(&output.stdout);
        words.iter().all(|word| said.split_whitespace().any(|other| other == *word))
    })
}
