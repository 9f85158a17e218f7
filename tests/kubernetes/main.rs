//! The Helm chart: what it renders for given values, and its scenarios on a real cluster.

mod privileged;
mod values;

use std::path::PathBuf;

/// A program of the Kubernetes tools. Skips the test if it is missing.
fn tool(name: &str) -> Option<PathBuf> {
    let path = d7y_skip::tools().with_file_name("kubernetes").join("bin").join(name);
    if !path.exists() {
        d7y_skip::test(name);
    }
    path.exists().then_some(path)
}
