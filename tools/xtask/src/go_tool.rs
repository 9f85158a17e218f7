//! Builds a tool from a Go module.

use std::path::Path;
use std::process::Command;

use crate::run;

/// The Go modules that tools are built from, each with a `go.sum` that pins its dependencies.
pub const GO_MODULES: &str = "tests/support/rig/go";

/// Programs that Debian does not have, built with Go from a module whose go.sum pins all that they need.
pub struct GoTool {
    pub name: &'static str,
    pub version: &'static str,
    pub module: &'static str,
    /// Packages of the module, called as their programs. Each says its version.
    pub packages: &'static [&'static str],
    pub linked: Linked,
    pub without: &'static str,
}

/// How a tool's build competes with others for the processor.
#[derive(Clone, Copy)]
pub enum Priority {
    Normal,
    /// The build mostly gets the time that others leave.
    Low,
}

/// What of C a program needs.
pub enum Linked {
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
    pub fn ensure(&self, priority: Priority) {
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
        eprintln!("This builds {name} {version} with Go, into {}.", place.display());
        let mut build = match priority {
            Priority::Normal => self.build(&place),
            Priority::Low => run::aside(&self.build(&place)),
        };
        if run::step(&format!("go build {name}"), || run::to_end(&mut build)).is_err() {
            eprintln!("{name} could not be built: {without}.");
        }
    }

    pub fn build(&self, place: &Path) -> Command {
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
        .current_dir(run::workspace().join(GO_MODULES).join(self.name))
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
