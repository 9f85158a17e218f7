//! Clusters with something wrong, one for each number, and what holds in all of them.

use std::time::Duration;

use d7y_types::rendezvous::mix;

use crate::incident::{Condition, Incident, What};
use crate::settings::{Reading, Report, Settings};
use crate::swarm::run;

const ILLNESSES: [Condition; 7] = [
    Condition::Dead,
    Condition::Stopped,
    Condition::Dripping,
    Condition::Lying,
    Condition::Withholding,
    Condition::Denying,
    Condition::CutOff,
];

/// Numbers that look like chance and are the same for the same scenario.
pub(crate) struct Draws(pub u64);

impl Draws {
    pub fn below(&mut self, end: u64) -> u64 {
        self.0 = mix(self.0);
        ((u128::from(self.0) * u128::from(end)) >> 64) as u64
    }

    pub fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    pub fn milliseconds(&mut self, below: Duration) -> Duration {
        Duration::from_millis(self.below(below.as_millis() as u64 + 1))
    }
}

/// From this number on the nodes of a scenario download the task.
pub const DOWNLOADS: u64 = 1_000_000;

/// The scenario of this number.
pub fn settings(number: u64) -> Settings {
    let mut draws = Draws(mix(number));
    let rate = draws.one_of(&[125e6, 125e6, 12.5e6]);
    let mut settings = Settings {
        nodes: draws.one_of(&[2, 3, 5, 8, 13, 24, 40]),
        seeds: draws.one_of(&[1, 1, 2]),
        pieces: 20 + draws.below(180) as u32,
        node_rate: rate,
        seed_rate: rate * draws.one_of(&[0.1, 1.0, 1.0, 4.0]),
        origin_rate: 12.5e6,
        ..Settings::gigabit(0)
    };
    let span = settings.bound() * 2;
    for _ in 0..draws.below(5) {
        let peer = match draws.below(3) {
            0 => format!("seed-{}", draws.below(settings.seeds as u64)),
            _ => format!("node-{}", draws.below(settings.nodes as u64)),
        };
        let (at, illness) = (draws.milliseconds(span), draws.one_of(&ILLNESSES));
        settings.incidents.push(Incident::of(at, &peer, illness));
        if draws.below(2) == 0 {
            let until = at + draws.milliseconds(Duration::from_secs(20));
            settings.incidents.push(Incident::of(until, &peer, Condition::Well));
        }
    }
    for late in 0..draws.below(4).min(settings.nodes as u64 - 1) {
        let name = format!("node-{late}");
        settings.incidents.push(Incident::of(Duration::ZERO, &name, Condition::Absent));
        settings.incidents.push(Incident::of(draws.milliseconds(span), &name, Condition::Well));
    }
    if draws.below(4) == 0 {
        settings.incidents.push(Incident { at: draws.milliseconds(span), what: What::SchedulerRestarts });
    }
    (settings.is_seeded, settings.reads) = (draws.below(4) > 0, draws.one_of(&[0, 0, 10, 40]));
    if number >= DOWNLOADS {
        (settings.reading, settings.reads) = (Reading::Download, settings.pieces);
    }
    settings.incidents.sort_by_key(|incident| incident.at);
    settings
}

/// Runs a scenario twice.
///
/// # Errors
/// What does not hold, with all that is needed to see it again.
pub fn check(number: u64) -> Result<Report, String> {
    let settings = settings(number);
    let report = std::panic::catch_unwind(|| run(&settings));
    let fault = match &report {
        Ok(report) if *report != run(&settings) => Some("it is another one the second time".to_owned()),
        Ok(report) => fault(&settings, report),
        Err(_) => Some("it does not end, or a core does what it never may".to_owned()),
    };
    let describe = |fault| {
        let Settings { nodes, seeds, pieces, node_rate, seed_rate, is_seeded, reads, .. } = &settings;
        let script: String = settings.incidents.iter().map(|incident| format!("\n  {incident}")).collect();
        format!(
            "scenario {number}: {fault}\n  {nodes} nodes ({node_rate:.0} B/s), {seeds} seeds ({seed_rate:.0} B/s), \
             {pieces} pieces, seeded: {is_seeded}, {reads} reads{script}\n  again: cargo run --release -p d7y-sim --example scenarios -- {number} 1"
        )
    };
    match (report, fault) {
        (Ok(report), None) => Ok(report),
        (_, fault) => Err(describe(fault.unwrap_or_default())),
    }
}

/// Until a node reads the origin although others should: the time in which it finds out that they hang, four times its patience,
/// its turn among many, and what it takes to dial them again.
fn longest_wait(settings: &Settings) -> Duration {
    settings.timeout * 5 + Duration::from_secs(25)
}

fn fault(settings: &Settings, report: &Report) -> Option<String> {
    let copies = report.origin_bytes as f64 / report.task_bytes as f64;
    let ill = settings.incidents.iter().filter(|incident| is_illness(incident)).count();
    let first = if settings.is_seeded { 0.0 } else { 1.0 };
    if copies > first + if ill == 0 { 0.0 } else { 1.15 + ill as f64 } {
        return Some(format!("the origin gave {copies:.2} copies for {ill} illnesses"));
    }
    if report.failed > 0 {
        return Some(format!("{} nodes failed, although the origin was well", report.failed));
    }
    if report.most_origin_bytes > report.task_bytes {
        return Some("a peer read more from the origin than a pull does".to_owned());
    }
    if report.standstill > longest_wait(settings) {
        return Some(format!("nothing came to anybody for {:?}", report.standstill));
    }
    if report.longest_read > longest_wait(settings) {
        return Some(format!("a container waited for {:?}", report.longest_read));
    }
    (report.most_queued > 64).then(|| format!("{} pieces waited at one parent", report.most_queued))
}

fn is_illness(incident: &Incident) -> bool {
    !matches!(
        &incident.what,
        What::Becomes { condition: Condition::Well | Condition::Absent, .. } | What::SchedulerRestarts
    )
}
