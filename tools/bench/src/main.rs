//! `d7y-bench`: the demo and the benches. `cargo xtask demo` and `cargo xtask bench` prepare the
//! machine and start it.

use std::process::ExitCode;

use clap::Parser;
use d7y_bench::bench::{
    cloud, compare, disks, fast, idle, indexing, manager, models, report, rollout, running, scheduler,
};
use d7y_bench::demo;
use d7y_rig::interrupt;
use d7y_rig::lab::Lab;
use d7y_rig::places::Places;
use d7y_suites::inside::workloads;
use d7y_suites::{chaos, histories, inside, matrix, origins, preheats, upgrade};

#[derive(Parser, Debug)]
#[command(about = "Starts d7y clusters on this machine and measures them")]
enum Command {
    Demo(demo::Options),
    Chaos(chaos::Options),
    Cloud(cloud::Options),
    Compare(compare::Options),
    Disks(disks::Options),
    Fast(fast::Options),
    Histories(histories::Options),
    Idle(idle::Options),
    Indexing(indexing::Options),
    Inside(inside::Options),
    Manager(manager::Options),
    Matrix(matrix::Options),
    Models(models::Options),
    Origins(origins::Options),
    Preheats(preheats::Options),
    Report(report::Options),
    Rollout(rollout::Options),
    Running(running::Options),
    Scheduler(scheduler::Options),
    Soak(chaos::soak::Options),
    UpgradeTest(upgrade::Options),
    Workloads(workloads::Options),
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Demo(demo::Options { models: true, rate, seed_rate, .. }) => models::run(&models::Options {
            tensor_mib: 16,
            nodes: 2,
            tensors: 16,
            rate,
            seed_rate,
            rounds: 0,
            congestion: None,
        }),
        Command::Demo(options) => demo::run(&options),
        Command::Chaos(options) => chaos::run(&options),
        Command::Cloud(options) => Places::find().and_then(|places| cloud::run(&places, &options)).map(drop),
        Command::Compare(options) => {
            Places::find().and_then(|places| compare::run(&places, &options)).map(drop)
        }
        Command::Disks(options) => Places::find().and_then(|places| disks::run(places, &options)).map(drop),
        Command::Fast(options) => fast::run(&options).map(drop),
        Command::Histories(options) => Places::find().and_then(|places| histories::run(places, &options)),
        Command::Idle(options) => idle::run(&options).map(drop),
        Command::Indexing(options) => indexing::run(&options),
        Command::Inside(options) => Places::find().and_then(|places| inside::run(&places, &options)),
        Command::Manager(options) => manager::run(&options),
        Command::Matrix(options) => matrix::run(&options),
        Command::Models(options) => models::run(&options),
        Command::Origins(options) => Places::find().and_then(|places| origins::run(places, &options)),
        Command::Preheats(options) => preheats::run(&options),
        Command::Report(options) => report::run(&options),
        Command::Rollout(options) => rollout::run(&options),
        Command::Running(options) => running::run(&options),
        Command::Scheduler(options) => scheduler::run(&options),
        Command::Soak(options) => chaos::soak::run(&options),
        Command::UpgradeTest(options) => upgrade::run(&options),
        Command::Workloads(options) => {
            Places::find().and_then(Lab::open).and_then(|lab| lab.keep_logs(workloads::run(&lab, &options)))
        }
    };
    interrupt::wait_if_interrupted();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}
