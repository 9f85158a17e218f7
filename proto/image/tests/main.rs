//! All integration tests in one executable, so that the fixtures are compiled once.

mod bootstrap;
mod build;
mod convert;
mod fixture;
mod formats;
mod kernel;
mod layer;
mod memory;
mod mount;
mod segments;
mod tar;
mod trees;
mod umoci;
mod workers;

/// Cargo does not discover the files of this directory, so one that is missing above would silently not run.
#[test]
fn every_test_file_is_a_module() -> std::io::Result<()> {
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests"))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let Some(module) = name.strip_suffix(".rs").filter(|module| *module != "main") else { continue };
        assert!(include_str!("main.rs").contains(&format!("\nmod {module};")), "add {name} to main.rs");
    }
    Ok(())
}
