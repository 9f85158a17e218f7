//! The gate's decisions: `scripts` has one timed script for each rule, and `histories` runs seeded ones in a modelled `site`.

#![cfg(test)]

mod histories;
mod scripts;
mod site;
