//! One command line for developers of d7y and for people who try it: `cargo xtask COMMAND`.
//!
//! It has few dependencies, all in pure Rust, because it runs before anything else is installed.

mod cache;
mod cgroup_test;
mod compile;
mod conformance;
mod console;
mod deny;
mod dist;
mod fuzz;
mod go_tool;
mod hubs;
mod lint;
mod nightly;
mod on_erofs;
mod packages;
mod progress;
mod rig;
mod run;
mod sbom;
mod setup;
mod test;
mod tidy;
mod upgrade;

use std::process::ExitCode;

use anyhow::{Result, bail};

const USAGE: &str = "\
cargo xtask COMMAND

  demo [OPTIONS]             start an ordinary image lazily on two nodes of a local cluster (root)
      --rate MBIT            each node's link, default 200
      --seed-rate MBIT       the seed peer's link, default 1000
      --image REF            a local OCI layout DIR:TAG, or a reference that skopeo can read
      --keep                 leave everything running until Ctrl-C, and print the console's address
      --models               instead, two nodes load a model from `d7y mount`
      --kubernetes           instead, install the chart on a two-node Kubernetes cluster, start pods, upgrade and uninstall (micromamba)
  test [PACKAGE [FILTER]]    run every check and test, or the tests of one package whose name contains FILTER
      --unprivileged         skip the tests that need root
      --full                 give the slow tests their full inputs, as nightly does
      --strict               fail on a skipped test, as CI does
      --jobs N               tests at a time, default 2 per core
      --timings              list the slowest tests
      --skip FILTER          leave out the tests whose name contains FILTER
      --shard I/N            run every Nth test, starting with the Ith; only shard 1 runs the checks
  fuzz [TARGET...]           feed mutated input to the parsers of tests/fuzz, one target per core
      --seconds N            for so long each, default 60
  bench NAME ...             measure: cloud, compare, disks, fast, idle, indexing, manager, models, report, rollout, running, scheduler or soak, each with --help (root)
  chaos [OPTIONS]            kill -9 each process at random moments while containers read and preheats run (root)
      --times N              each, default 20
      --fault F,...          instead of kill: stop, drip, partition, corrupt, lie, clock
      --seed S               repeat an earlier run's order and times
      --process NAME         this one alone
  histories [OPTIONS]        apply the same random operations and faults to a d7y node and an overlayfs node, and compare them (root, go)
      --minutes N            start new histories for so long; default one history
      --seed S               repeat an earlier history
      --replay STEPS         play the steps that a failure has printed
      --driver erofs|fuse    default each in turn
      --containerd 1|2       default each in turn
      --index published|none default each in turn
      --programs DIR         test the programs in DIR
  preheats [OPTIONS]         play random preheats, removals and faults, and check the peers' stores after each exit 0 (root)
      --minutes N            start new histories for so long; default one history
      --seed S               repeat an earlier history
  origins [OPTIONS]          download from random registries and web servers with containerd or curl and with d7y, and compare their load (root, go)
      --minutes N            start new cases for so long; default one case
      --seed S               repeat an earlier case
      --with BEHAVIOUR       only lost, emptied, late, silent, redirect, two-images or cancel
      --programs DIR         test the programs in DIR
  hubs [OPTIONS]             read models from random hubs and mirrors with hf and in each of d7y's ways, and compare the files (root)
      --minutes N            start new hubs for so long; default one hub
      --seed S               repeat an earlier hub
      --programs DIR         test the programs in DIR
  inside [OPTIONS]           run the same operations inside a container on d7y and on overlayfs, and compare them (root, go)
      --minutes N            start new comparisons for so long
      --driver erofs|fuse    use only this driver
  workloads [NAME...]        run installs, builds and Dockerfiles on d7y and on overlayfs, and compare the results (root, go, npm, micromamba)
      --driver erofs|fuse    use only this driver
      --seed S               generate other base images for the Dockerfiles
  matrix [OPTIONS]           each image format with both drivers against umoci and containerd, and random reads under faults (root, go, micromamba)
      --layers N             generated ones, default 300
      --real [NAME,...]      images of Debian packages, default all eight
      --formats F,...        these alone; --help names them
  upgrade-test [OPTIONS]     upgrade a live cluster from the last release, daemon by daemon, under running containers (root, git)
      --seed S               repeat the order of an earlier run
      --order DAEMON,...     upgrade these first: manager, scheduler, seed, node1-peer, node1-snapshotter, node2-peer, node2-snapshotter
      --old-programs DIR     use the programs in DIR instead of building the last release
      --kubernetes           instead, upgrade from that release's chart under running pods (micromamba)
  cgroup-test 6.1|6.12       run the chart and its memory limits on an emulated node with this Linux, cgroup v2 and the kubelet's systemd driver (root, micromamba)
      --programs DIR         test the programs in DIR instead of building them
  on-erofs COMMAND...        run a suite or benchmark with the EROFS driver, and with model mounts without FUSE passthrough; Kubernetes nodes, guests and rows that name a driver keep theirs (root)
  conformance [NAME...]      others' suites and clients at the mirror, the proxy and dfdaemon's socket (root, go, micromamba)
  nightly [PART|SUITE...]    run the long suites in parts of at most 30 minutes, the oldest first, and record each result with its commit (root)
      --list                 only show the parts, and the commit on which each has passed
      --minutes N            start only parts that are expected to end within N minutes
      --build                only install and compile what the parts need
  audit                      look for advisories about the crates of Cargo.lock, in the RustSec database (git)
  console                    build the manager's console, for the next build of d7y-manager (npm)
  dist [OPTIONS]             build the release artifacts and their checksums (npm, micromamba)
      --only KIND,...        tarball, symbols, deb, rpm, image, node-image, chart or sbom; default all
      --arch ARCH,...        amd64 or arm64; default this machine's
      --programs DIR         pack the programs in DIR instead of building them
      --extra-ca FILE        make the image also trust the certificates in this PEM file
      --any-glibc            for tests: accept programs that need a new glibc
      --quick                for tests: the same, and do not compress
      --output DIR           default target/dist
  dist-test ARCH             build the release for amd64 or arm64, and run it on glibc 2.28 and in emulated guests with Linux 6.12 and 6.1 (root, npm, micromamba)
      --programs DIR         test the programs in DIR instead of building them
  tidy                       check the order of crates and modules, file sizes, cycles, tests of guarantees, and the docs
  setup                      install what the demo and the tests need (root), and nothing else
";

fn main() -> ExitCode {
    match dispatch(std::env::args().skip(1).collect()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            if error.is::<run::Unavailable>() {
                ExitCode::from(run::COULD_NOT_RUN)
            } else {
                ExitCode::FAILURE
            }
        }
    }
}

fn dispatch(args: Vec<String>) -> Result<ExitCode> {
    let Some((command, rest)) = args.split_first() else {
        eprint!("{USAGE}");
        return Ok(ExitCode::FAILURE);
    };
    match command.as_str() {
        "demo" if rest.iter().any(|arg| arg == "--kubernetes") => rig::kubernetes_demo(rest),
        "demo" | "bench" | "chaos" | "histories" | "inside" | "matrix" | "origins" | "preheats"
        | "workloads" => rig::run(command, rest),
        "fuzz" => fuzz::run(&fuzz::Plan::parse(rest)?),
        "test" => test::run(&test::Plan::parse(rest)?),
        "hubs" => hubs::run(rest),
        "conformance" => conformance::run(rest),
        "upgrade-test" => upgrade::run(rest),
        "cgroup-test" => cgroup_test::run(rest).map(|()| ExitCode::SUCCESS),
        "on-erofs" => on_erofs::run(rest),
        "nightly" => nightly::run(rest),
        "audit" => deny::audit().map(|()| ExitCode::SUCCESS),
        "console" => console::build().map(|()| ExitCode::SUCCESS),
        "dist" => dist::run(rest).map(|()| ExitCode::SUCCESS),
        "dist-test" => dist::trial::run(rest).map(|()| ExitCode::SUCCESS),
        "tidy" => tidy::run(),
        "setup" => packages::ensure(packages::BUILD)
            .and_then(|()| setup::for_tests(true))
            .map(|()| ExitCode::SUCCESS),
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(ExitCode::SUCCESS)
        }
        other => bail!("no command {other:?}\n\n{USAGE}"),
    }
}
