//! `cargo xtask chaos`: each process in turn is killed, or worse, while containers read and preheats run.
//!
//! On each of two nodes a [`walk::Walker`] starts one container after the other, which reads an image of which most is
//! missing there, and [`reads::Reader`]s read the same files beside it; one more container stays from the beginning to
//! the end, and is read past the page cache. A [`preheat::Preheater`] asks the manager for one preheat after the other.
//! The peers' stores hold a part of the images, so that the next one is always missing. The main thread kills (or
//! what else [`Fault`] names), starts again, and looks whether all is well by itself: a fresh container on each node, and a preheat from its order to its
//! end.
//!
//! `--slow-disks --fault kill,full` puts the peers' stores on the disks of `cargo xtask bench disks`, and fills them.

mod fault;
mod log;
mod preheat;
mod reads;
mod report;
mod site;
pub mod soak;
mod stock;
mod walk;

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use d7y_rig::client::{Client, Ctr, Started};
use d7y_rig::daemon::Daemon;
use d7y_rig::dice::Dice;
use d7y_rig::jobs::Jobs;
use d7y_rig::lab::{Lab, random_bytes};
use d7y_rig::places::Places;
use d7y_rig::progress::step;
use d7y_rig::results::Results;
pub use fault::Fault;
use log::{Log, ViolationKind};
use preheat::Preheater;
use reads::Reader;
use report::{Incident, Report};
pub use site::Process;
use site::{Site, Victim};
pub use stock::Sizes;
use stock::Stock;
use walk::Walker;

/// The longest time from a converged cluster to the next fault.
const BEFORE: Duration = Duration::from_secs(2);

/// Between two reads of the container that stays.
const REST: Duration = Duration::from_millis(10);

/// The end of walks, reads and jobs that are under way; a read that hangs ends at its own deadline before that.
const ENDED: Duration = Duration::from_secs(150);

/// Kill each process at random moments, or worse, while containers read and preheats run
#[derive(clap::Args, Debug)]
pub struct Options {
    /// How often each fault befalls each process
    #[arg(long, alias = "kills", default_value_t = 20)]
    times: u32,
    /// Repeats the order and the times of an earlier run's faults
    #[arg(long)]
    seed: Option<u64>,
    /// What befalls them
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill")]
    fault: Vec<Fault>,
    /// Whom it befalls; all without it
    #[arg(long, value_enum, value_delimiter = ',')]
    process: Vec<Process>,
    /// Put each peer's store on a disk with a tenth of its link's rate, and limit the peer's memory
    #[arg(long, required_if_eq("fault", "full"))]
    slow_disks: bool,
}

/// What befalls whom, how often, and what is expected.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Each fault befalls each process so often.
    pub times: u32,
    pub faults: Vec<Fault>,
    pub processes: Vec<Process>,
    pub seed: u64,
    /// How soon all has to be well after that.
    pub converge: Duration,
    pub sizes: Sizes,
    pub has_slow_disks: bool,
}

impl Plan {
    /// What can befall whom.
    fn pairs(&self) -> Vec<(Fault, Process)> {
        let all =
            self.faults.iter().flat_map(|fault| self.processes.iter().map(|process| (*fault, *process)));
        all.filter(|(fault, process)| fault.befalls(*process)).collect()
    }
}

/// Runs it, and prints what it came to.
///
/// # Errors
/// A read failed or was wrong, something did not converge, or a process does not come up.
pub fn run(options: &Options) -> Result<()> {
    let lab = Lab::open(Places::find()?)?;
    let processes = if options.process.is_empty() { Process::ALL.to_vec() } else { options.process.clone() };
    let seed = options.seed.unwrap_or(u64::from(u32::from_le_bytes(random_bytes()?)));
    println!("--seed {seed} repeats the order and the times of these faults.");
    let plan = Plan {
        times: options.times,
        faults: options.fault.clone(),
        processes,
        seed,
        converge: Duration::from_secs(30),
        sizes: Sizes { walks: 8, preheats: 8, probes: 8, files: 64 },
        has_slow_disks: options.slow_disks,
    };
    let results = Results::new("chaos", &lab.places)?;
    let report = lab.keep_logs(play(&lab, &plan))?;
    results.save(&report.rows)?;
    println!("\n{report}\nKept in {}", results.path().display());
    if !report.is_sound() {
        return lab.keep_logs(Err(anyhow::anyhow!("what must not happen has happened")));
    }
    Ok(())
}

/// Sets everything up, has it fall ill by the plan, and waits for the end of all that runs.
///
/// # Errors
/// Something does not come up; what goes wrong after that is in the report.
pub fn play(lab: &Lab, plan: &Plan) -> Result<Report> {
    let mut site = step("registry, manager, scheduler, seed, two nodes", || Site::set(lab, plan))?;
    if plan.faults.contains(&Fault::Clock) {
        step("a clock for each daemon", || site.give_own_clocks(lab))?;
    }
    let stock = step("images", || Stock::push(lab, &site.cluster.registry, plan.sizes))?;
    let jobs = Jobs::of(site.manager()?);
    let mut chaos = Chaos { lab, site, stock, jobs, log: Arc::default(), dice: Dice::new(plan.seed) };
    let residents = step("a container on each node that stays", || chaos.residents())?;
    let before = chaos.received()?;
    let workers = chaos.begin(&residents, plan);
    let incidents = chaos.strike_all(plan);
    chaos.log.stop();
    join(&chaos.log, workers);
    let incidents = incidents?;
    let received = chaos.received()?.iter().zip(before).map(|(after, before)| after - before).collect();
    let (violations, more_violations) = chaos.log.violations();
    let rows = Report::rows(&chaos.with_pauses(incidents), &violations);
    let waits = chaos.waits();
    Ok(Report { rows, counts: chaos.log.counts(), violations, more_violations, received, waits })
}

struct Chaos<'a> {
    lab: &'a Lab,
    site: Site,
    stock: Stock,
    jobs: Jobs,
    log: Arc<Log>,
    dice: Dice,
}

impl Chaos<'_> {
    fn residents(&self) -> Result<Vec<Started>> {
        let start = |node: &d7y_rig::cluster::D7yNode| {
            let name = format!("{}-resident", node.node.host.name);
            let started = Ctr.start(&node.node, &self.stock.resident.wanted, &name)?;
            started.first_output(ENDED)?;
            anyhow::Ok(started)
        };
        self.site.nodes.iter().map(start).collect()
    }

    /// Everything that goes on while processes are killed, each on a thread of its own.
    fn begin(&mut self, residents: &[Started], plan: &Plan) -> Vec<(String, JoinHandle<()>)> {
        let mut workers = Vec::new();
        let mut dice = || Dice::new(u64::from(self.dice.below(u32::MAX)));
        for (number, (node, resident)) in self.site.nodes.iter().zip(residents).enumerate() {
            let (images, log, name) = (self.stock.walks.clone(), self.log.clone(), &node.node.host.name);
            // The second node is half a turn ahead: neither finds at the other all that it needs.
            let first = number * images.len() / 2;
            let walker = Walker { node: node.node.clone(), images, log, dice: dice(), first };
            workers.push((format!("{name}'s containers"), std::thread::spawn(move || walker.run())));
            let (root, files) = (resident.rootfs.clone(), self.stock.resident.files);
            let reader = Reader { root, files, log: self.log.clone(), dice: dice(), rest: REST };
            workers.push((format!("{name}'s reader"), std::thread::spawn(move || reader.on_and_on())));
        }
        let (jobs, images, log) = (self.jobs.clone(), self.stock.preheats.clone(), self.log.clone());
        let preheater =
            Preheater { jobs, images, log, dice: dice(), fills_disks: plan.faults.contains(&Fault::Full) };
        workers.push(("preheats".to_owned(), std::thread::spawn(move || preheater.run())));
        workers
    }

    /// Each fault once for each process, in a random order; then again.
    fn strike_all(&mut self, plan: &Plan) -> Result<Vec<Incident>> {
        let mut incidents = Vec::new();
        for round in 1..=plan.times {
            let mut order = plan.pairs();
            self.dice.shuffle(&mut order);
            for (fault, process) in order {
                std::thread::sleep(self.dice.pause(BEFORE));
                let victim = Victim::choose(process, &mut self.dice);
                let incident = self.strike(plan, fault, victim, incidents.len())?;
                eprintln!(
                    "{round}/{}: {process:<16} {fault:<9} for {:>4} ms, well after {:>5.2} s",
                    plan.times,
                    incident.lasted.as_millis(),
                    incident.converged.as_secs_f64()
                );
                incidents.push(incident);
            }
        }
        Ok(incidents)
    }

    fn strike(&mut self, plan: &Plan, fault: Fault, victim: Victim, number: usize) -> Result<Incident> {
        let at = Instant::now();
        self.site.strike(fault, victim, &mut self.dice)?;
        std::thread::sleep(self.dice.pause(fault.longest()));
        let began = Instant::now();
        self.site.repair(self.lab, fault, victim)?;
        let process = victim.process;
        if let Err(error) = self.converge(began + plan.converge, number) {
            let what = format!("{process} was {fault}, {:?} after that: {error:#}", plan.converge);
            self.log.violation(ViolationKind::Late, what);
        }
        let (lasted, converged) = (began - at, began.elapsed());
        Ok(Incident { fault, process, at, lasted, converged, pause: Duration::ZERO })
    }

    /// Waits until a fresh container has started on each node, and a preheat has ended.
    fn converge(&self, deadline: Instant, number: usize) -> Result<()> {
        let (probes, preheats) = (&self.stock.probes, &self.stock.preheats);
        let image = &probes[number % probes.len()];
        // Half a turn away from the one that is under way.
        let preheat = &preheats[(number + preheats.len() / 2) % preheats.len()];
        let name = format!("probe-{number}");
        let log = &self.log;
        std::thread::scope(|scope| {
            let probes = self.site.nodes.each_ref().map(|node| {
                let (node, name) = (&node.node, &name);
                scope.spawn(move || walk::probe(node, image, name, deadline, log))
            });
            let preheated = self.jobs.preheat(&preheat.wanted.reference, deadline);
            for probe in probes {
                probe.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            }
            preheated
        })?;
        self.site.wait_parked(deadline)?;
        if Instant::now() > deadline {
            bail!("all is well, and too late");
        }
        Ok(())
    }

    fn received(&self) -> Result<Vec<u64>> {
        self.site.nodes.iter().map(|node| node.node.host.received_bytes()).collect()
    }

    /// Where reads were for a second or longer, as the nodes' daemons tell it.
    fn waits(&self) -> Vec<String> {
        let nodes = self.site.nodes.iter();
        let daemons = nodes.flat_map(|node| [&node.snapshotter.daemon, &node.peer.service.daemon]);
        let told = |daemon: &Daemon| {
            let log = std::fs::read_to_string(daemon.log()).unwrap_or_default();
            let lines = log.lines().filter(|line| line.contains("a read waited long"));
            lines.map(|line| format!("{}: {line}", daemon.name())).collect::<Vec<_>>()
        };
        daemons.flat_map(told).collect()
    }

    /// Once all reads have ended.
    fn with_pauses(&self, mut incidents: Vec<Incident>) -> Vec<Incident> {
        for incident in &mut incidents {
            incident.pause = self.log.longest_read(incident.at, incident.until());
        }
        incidents
    }
}

fn join(log: &Log, workers: Vec<(String, JoinHandle<()>)>) {
    let deadline = Instant::now() + ENDED;
    for (name, worker) in workers {
        while !worker.is_finished() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
        match worker.is_finished() {
            true if worker.join().is_ok() => {}
            true => log.violation(ViolationKind::Late, format!("{name}: a thread panicked")),
            // It is left behind: with the lab its files go.
            false => log.violation(ViolationKind::Late, format!("{name} do not end")),
        }
    }
}
