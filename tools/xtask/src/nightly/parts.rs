//! The nightly parts. A part's name is `SUITE` or `SUITE-DETAIL`.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::build::Build;
use crate::{cgroup_test, conformance, fuzz};

/// The longest that a part may take on two cores.
pub const LONGEST: Duration = Duration::from_mins(30);

/// Selects the scenarios of `tests/kubernetes` that CI leaves out.
const SCENARIOS: &str = "kubernetes privileged::nightly::";
const TEST_SHARDS: usize = 4;
/// Two scenarios run at a time, each for at most 15 minutes, so a shard may have four.
const SCENARIO_SHARDS: usize = 6;
/// Each is fuzzed for five minutes, one per core.
const FUZZ_TARGETS_PER_PART: usize = 8;
/// These suites use the default driver, so each of their parts runs again with EROFS. `origins` checks only the peer's requests.
const ONE_DRIVER: [&str; 3] = ["chaos", "cloud", "upgrade"];
/// The values of `matrix --formats`. The slowest take over 15 minutes, so each is a part.
const FORMATS: [&str; 14] = [
    "gzip",
    "zstd",
    "tar",
    "published",
    "nydus-lz4",
    "nydus-zstd",
    "estargz",
    "estargz-shared",
    "estargz-external",
    "chunked",
    "podman",
    "erofs",
    "own-nydus",
    "own-estargz",
];

/// One command of this program.
#[derive(Debug, Clone)]
pub struct Part {
    name: String,
    build: Build,
    estimate: Duration,
    args: Vec<String>,
}

/// Returns the parts that have one of these names or belong to a suite of that name. Without names, returns all.
///
/// # Errors
/// A name selects no part.
pub fn select(names: &[&str]) -> Result<Vec<Part>> {
    let mut parts = all();
    for name in names {
        let is_known = parts.iter().any(|part| part.matches(name));
        ensure!(is_known, "there is no part or suite {name:?}; see cargo xtask nightly --list");
    }
    parts.retain(|part| names.is_empty() || names.iter().any(|name| part.matches(name)));
    Ok(parts)
}

fn all() -> Vec<Part> {
    let chaos = Build::Rig("chaos");
    let mut parts = vec![
        Part::new("audit", Build::Audit, 1, "audit"),
        Part::new("demo", Build::Rig("demo"), 5, "demo"),
        Part::new("chaos-kill", chaos.clone(), 10, "chaos --times 20"),
        Part::new(
            "chaos-faults",
            chaos.clone(),
            15,
            "chaos --times 5 --fault stop,drip,partition,corrupt,lie",
        ),
        Part::new("chaos-clock", chaos, 5, "chaos --times 3 --fault clock"),
        Part::new("cloud", Build::Rig("cloud"), 5, "bench cloud --rounds 1"),
        Part::new("workloads", Build::Rig("workloads"), 15, "workloads"),
        // The last comparison may start just before the minutes are over.
        Part::new("inside", Build::Rig("inside"), 22, "inside --minutes 20"),
        Part::new("origins", Build::Rig("origins"), 23, "origins --minutes 20"),
        Part::new("hubs", Build::Hubs, 23, "hubs --minutes 20"),
    ];
    parts.push(Part::new("upgrade-hosts", Build::Upgrade, 5, "upgrade-test"));
    let on_erofs = parts.iter().filter(|part| ONE_DRIVER.contains(&part.suite())).map(Part::on_erofs);
    parts.extend(Vec::from_iter(on_erofs));
    parts.extend((1..=3).map(|number| {
        Part::new(&format!("histories-{number}"), Build::Rig("histories"), 22, "histories --minutes 20")
    }));
    parts.push(Part::new("histories-preheats", Build::Rig("preheats"), 25, "preheats --minutes 20"));
    parts.push(Part::new("upgrade-chart", Build::Upgrade, 15, "upgrade-test --kubernetes"));
    parts.extend(
        cgroup_test::KERNELS.map(|kernel| {
            Part::new(&format!("cgroup-{kernel}"), Build::Cgroup, 20, "cgroup-test").with(kernel)
        }),
    );
    parts.extend((1..=TEST_SHARDS).map(|shard| {
        let command = format!("test --full --strict --shard {shard}/{TEST_SHARDS} --skip");
        Part::new(&format!("tests-{shard}"), Build::Tests, 20, &command).with(SCENARIOS)
    }));
    parts.extend((1..=SCENARIO_SHARDS).map(|shard| {
        let command = format!("test --full --strict --shard {shard}/{SCENARIO_SHARDS} d7y-tests");
        Part::new(&format!("kubernetes-{shard}"), Build::Tests, 25, &command).with(SCENARIOS)
    }));
    parts.extend(conformance::GROUPS.iter().map(|group| {
        let command = format!("conformance {}", group.tests().join(" "));
        Part::new(&format!("conformance-{}", group.name()), Build::Conformance(group.name()), 10, &command)
    }));
    parts.extend(FORMATS.map(|format| {
        Part::new(&format!("matrix-{format}"), Build::Rig("matrix"), 20, "matrix --formats").with(format)
    }));
    parts.extend(fuzz::TARGETS.chunks(FUZZ_TARGETS_PER_PART).zip(1..).map(|(targets, number)| {
        let command = format!("fuzz --seconds 300 {}", targets.join(" "));
        Part::new(&format!("fuzz-{number}"), Build::Fuzz, 21, &command)
    }));
    parts.extend(["amd64", "arm64"].map(|architecture| {
        Part::new(&format!("dist-{architecture}"), Build::Dist(architecture), 25, "dist-test")
            .with(architecture)
    }));
    parts
}

impl Part {
    /// `minutes` is an estimate for two cores, without the build. The words of `command` are separated by spaces.
    pub fn new(name: &str, build: Build, minutes: u64, command: &str) -> Self {
        let args = command.split(' ').map(str::to_owned).collect();
        Self { name: name.to_owned(), build, estimate: Duration::from_mins(minutes), args }
    }

    /// Appends one argument, which may contain spaces.
    pub fn with(mut self, argument: &str) -> Self {
        self.args.push(argument.to_owned());
        self
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn build(&self) -> &Build {
        &self.build
    }

    pub fn estimate(&self) -> Duration {
        self.estimate
    }

    pub fn args(&self) -> &[String] {
        &self.args
    }

    /// The arguments as they are typed in a shell.
    pub fn command(&self) -> String {
        let quoted = |arg: &String| if arg.contains(' ') { format!("'{arg}'") } else { arg.clone() };
        self.args.iter().map(quoted).collect::<Vec<_>>().join(" ")
    }

    fn on_erofs(&self) -> Self {
        let args = [&["on-erofs".to_owned()], &self.args[..]].concat();
        Self { name: format!("{}-erofs", self.name), args, ..self.clone() }
    }

    fn suite(&self) -> &str {
        self.name.split_once('-').map_or(self.name.as_str(), |(suite, _)| suite)
    }

    fn matches(&self, name: &str) -> bool {
        self.name == name || self.suite() == name
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{run, test};

    fn read(path: &str) -> String {
        std::fs::read_to_string(run::workspace().join(path)).unwrap()
    }

    #[test]
    fn names_select_parts_and_suites() {
        let selected = select(&["matrix-estargz", "chaos", "chaos-kill"]).unwrap();
        let names = Vec::from_iter(selected.iter().map(Part::name));
        let on_erofs = ["chaos-kill-erofs", "chaos-faults-erofs", "chaos-clock-erofs"];
        assert_eq!(
            names,
            [&["chaos-kill", "chaos-faults", "chaos-clock"], &on_erofs[..], &["matrix-estargz"]].concat()
        );
        assert_eq!(selected[3].command(), "on-erofs chaos --times 20");
        assert!(select(&["chaos", "chao"]).is_err());
        let all = select(&[]).unwrap();
        assert_eq!(BTreeSet::from_iter(all.iter().map(Part::name)).len(), all.len());
        assert!(all.iter().all(|part| part.estimate <= LONGEST));
    }

    #[test]
    fn each_test_is_in_exactly_one_part() {
        let parts = select(&["tests", "kubernetes"]).unwrap();
        let plans = Vec::from_iter(parts.iter().map(|part| test::Plan::parse(&part.args[1..]).unwrap()));
        let modules = [SCENARIOS, "kubernetes privileged::", "e2e privileged::nightly::", "d7y_peer "];
        let mut tests = Vec::from_iter((0..50).map(|number| format!("{}t{number}", modules[number % 4])));
        let mut ran = Vec::from_iter(plans.iter().flat_map(|plan| plan.select(tests.clone(), String::clone)));
        tests.sort();
        ran.sort();
        assert_eq!(ran, tests);
    }

    #[test]
    fn no_shard_has_more_than_four_scenarios() {
        let source = read("tests/kubernetes/privileged.rs");
        let scenarios = source.split_once("mod nightly {").unwrap().1.matches("#[test]").count();
        assert!(
            (1..=4 * SCENARIO_SHARDS).contains(&scenarios),
            "{scenarios} scenarios: raise SCENARIO_SHARDS"
        );
    }

    #[test]
    fn formats_are_those_of_the_matrix() {
        let source = read("tests/long/suites/src/matrix/formats.rs");
        let variants = source.split_once("pub enum ImageFormat {").unwrap().1.split_once('}').unwrap().0;
        let variants = variants.lines().map(str::trim).filter(|line| !line.starts_with("//"));
        let variants = variants.filter_map(|line| Some(line.strip_suffix(',')?.to_lowercase()));
        assert_eq!(Vec::from_iter(variants), FORMATS.map(|format| format.replace('-', "")));
    }

    #[test]
    fn workflow_runs_every_suite() {
        let workflow = read(".github/workflows/nightly.yml");
        let listed = workflow.split_once("suite: [").unwrap().1.split_once(']').unwrap().0;
        let all = all();
        assert_eq!(BTreeSet::from_iter(listed.split(", ")), BTreeSet::from_iter(all.iter().map(Part::suite)));
    }
}
