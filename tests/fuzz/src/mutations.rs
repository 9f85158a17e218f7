//! The short form of fuzzing that runs with the other tests: seeded mutations of each target's seeds, without libFuzzer.

use std::panic::catch_unwind;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::targets::TARGETS;

const INPUTS_PER_TARGET: u64 = 300;
/// Values at which lengths, counts and offsets tend to break.
const EDGES: [u8; 6] = [0, 1, 0x7f, 0x80, 0xfe, 0xff];

#[test]
fn targets_survive_mutated_seeds() {
    for target in TARGETS {
        let seeds = (target.seeds)();
        for number in 0..INPUTS_PER_TARGET {
            let mut random = StdRng::seed_from_u64(number);
            let mut input = seeds[random.random_range(0..seeds.len())].clone();
            for _ in 0..random.random_range(1..=4) {
                mutate(&mut input, &mut random);
            }
            let run = target.run;
            assert!(catch_unwind(|| run(&input)).is_ok(), "target {} fails on input {number}", target.name);
        }
    }
}

fn mutate(input: &mut Vec<u8>, random: &mut StdRng) {
    if input.is_empty() {
        return input.push(random.random());
    }
    let start = random.random_range(0..input.len());
    let end = (start + random.random_range(1..=8)).min(input.len());
    match random.random_range(0..8) {
        0..=2 => input[start] ^= 1 << random.random_range(0..8),
        3 | 4 => input[start..end].fill(EDGES[random.random_range(0..EDGES.len())]),
        5 => drop(input.drain(start..end)),
        6 => drop(input.splice(start..start, input[start..end].to_vec())),
        _ => input.truncate(start),
    }
}
